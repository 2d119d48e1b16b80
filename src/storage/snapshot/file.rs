//! Reads and writes the snapshot file. It consists of a line with the format version, a line of JSON that identifies
//! the node, slices with their lengths, a zero, and the SHA-256 of everything before.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;

use ring::digest::{Context, Digest, SHA256, SHA256_OUTPUT_LEN};
use spillgate_core::internals::wire::saved::PART_BYTES_MAX;

use super::head::Identity;
use crate::storage::aside::{FOREIGN, UNREADABLE};
use crate::storage::open_file;
use crate::storage::unusable::Cause;

/// The format version of new snapshots.
pub const VERSION: u32 = 1;
const MAGIC: &str = "spillgate snapshot ";
/// The maximum length of each of the first two lines, in bytes.
const LINE_BYTES_MAX: u64 = 4096;

/// Why a file can't be used as this node's snapshot.
#[derive(Debug)]
pub(super) enum Unusable {
    Absent,
    Unreadable(io::Error),
    Torn(String),
    Newer,
    Foreign(Cause),
}

impl Unusable {
    /// The cause, and the suffix under which the file is kept. `None` if there is no file.
    pub(super) fn into_cause(self) -> Option<(Cause, &'static str)> {
        Some(match self {
            Self::Absent => return None,
            Self::Unreadable(error) => (Cause::Unreadable(error.to_string()), UNREADABLE),
            Self::Torn(why) => (Cause::Damaged(why), "torn"),
            Self::Newer => (Cause::UnknownFormat, "newer"),
            Self::Foreign(cause) => (cause, FOREIGN),
        })
    }
}

impl From<io::Error> for Unusable {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Absent,
            io::ErrorKind::UnexpectedEof => Self::Torn("it ends too early".to_owned()),
            io::ErrorKind::InvalidData => Self::Torn(error.to_string()),
            _ => Self::Unreadable(error),
        }
    }
}

/// Computes the checksum of all bytes that are read or written.
struct Checksummed<T> {
    inner: T,
    sum: Context,
}

impl<T> Checksummed<T> {
    fn new(inner: T) -> Self {
        Self { inner, sum: Context::new(&SHA256) }
    }

    fn sum(&self) -> Digest {
        self.sum.clone().finish()
    }
}

impl<R: Read> Read for Checksummed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.sum.update(&buffer[..read]);
        Ok(read)
    }
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

type Reader = Checksummed<BufReader<File>>;

/// A complete snapshot of this node.
#[derive(Debug)]
pub(super) struct Found {
    reader: Reader,
    pub(super) identity: Identity,
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

/// Opens the snapshot at `path`, and reads it once completely to check it.
pub(super) fn open(path: &Path, own: &Identity, bytes_max: u64) -> Result<Found, Unusable> {
    let bytes = fs::metadata(path)?.len();
    if bytes > bytes_max {
        return Err(Unusable::Torn(format!("it has {bytes} bytes, at most {bytes_max} are written")));
    }
    let (mut reader, identity) = begin(path)?;
    // checks the whole file before the identity, because a damaged file may contain any identity
    while next_slice(&mut reader)?.is_some() {}
    let sum = reader.sum();
    let mut stored = [0; SHA256_OUTPUT_LEN];
    reader.read_exact(&mut stored)?;
    if sum.as_ref() != stored {
        return Err(Unusable::Torn("its checksum is wrong".to_owned()));
    }
    if reader.read(&mut [0])? > 0 {
        return Err(Unusable::Torn("it continues after its end".to_owned()));
    }
    identity.check_usable_by(own).map_err(Unusable::Foreign)?;
    Ok(Found { reader: begin(path)?.0, identity })
}

impl Found {
    /// Passes each slice to `take`, and returns the sums of the numbers that `take` returns.
    pub(super) fn hand_out(
        mut self,
        mut take: impl FnMut(&[u8]) -> Result<(usize, usize), String>,
    ) -> Result<(usize, usize), Unusable> {
        let mut keys = 0;
        let mut dropped = 0;
        while let Some(slice) = next_slice(&mut self.reader)? {
            let (slice_keys, slice_dropped) = take(&slice).map_err(Unusable::Torn)?;
            keys += slice_keys;
            dropped += slice_dropped;
        }
        Ok((keys, dropped))
    }
}

/// See [`super::peek`]. The rest of the file may be damaged. This does no harm: the new incarnation only has to be
/// larger than the one in the file, and a wrong key has not hashed anything.
pub(super) fn peek(path: &Path, cluster: Option<&str>) -> Option<Identity> {
    begin(path).ok().map(|(_, identity)| identity).filter(|identity| identity.is_for(cluster))
}

/// Reads the first two lines.
fn begin(path: &Path) -> Result<(Reader, Identity), Unusable> {
    let mut reader = Checksummed::new(BufReader::new(open_file(path)?));
    let line = line(&mut reader)?;
    let no_snapshot = || Unusable::Torn("it does not begin like a snapshot".to_owned());
    let version: u32 =
        line.strip_prefix(MAGIC).ok_or_else(no_snapshot)?.trim_end().parse().map_err(|_| no_snapshot())?;
    if version > VERSION {
        return Err(Unusable::Newer);
    }
    let identity = self::line(&mut reader)?;
    let identity = serde_json::from_str(&identity).map_err(|e| Unusable::Torn(format!("its head is not JSON: {e}")))?;
    Ok((reader, identity))
}

fn line(reader: &mut Reader) -> Result<String, Unusable> {
    let mut bytes = Vec::new();
    // Reads single bytes, so that the checksum covers only the line. The lines are short.
    let mut byte = [0];
    while bytes.last() != Some(&b'\n') {
        if bytes.len() as u64 >= LINE_BYTES_MAX {
            return Err(Unusable::Torn(format!("it has a first line of more than {LINE_BYTES_MAX} bytes")));
        }
        reader.read_exact(&mut byte)?;
        bytes.push(byte[0]);
    }
    String::from_utf8(bytes).map_err(|_| Unusable::Torn("its head is not text".to_owned()))
}

/// Returns the next slice, or `None` after the last one.
fn next_slice(reader: &mut Reader) -> Result<Option<Vec<u8>>, Unusable> {
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    match u32::from_le_bytes(length) as usize {
        0 => Ok(None),
        length if length > PART_BYTES_MAX => Err(Unusable::Torn(format!("it has a slice of {length} bytes"))),
        length => {
            let mut slice = Vec::new();
            // the buffer grows with the bytes in the file, not with the stated length
            if reader.take(length as u64).read_to_end(&mut slice)? < length {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            Ok(Some(slice))
        }
    }
}

/// Writes a snapshot to `file`. Returns its size, and whether it contains all slices.
pub(super) fn write_slices(
    file: &mut File,
    identity: &Identity,
    slices: impl Iterator<Item = Vec<u8>>,
    bytes_max: u64,
) -> io::Result<(u64, bool)> {
    let mut writer = Checksummed::new(BufWriter::new(&mut *file));
    writeln!(writer, "{MAGIC}{VERSION}")?;
    writeln!(writer, "{}", serde_json::to_string(identity)?)?;

    let mut bytes = 2 * LINE_BYTES_MAX;
    let mut whole = true;
    for slice in slices {
        bytes += 4 + slice.len() as u64;
        if bytes > bytes_max {
            whole = false;
            break;
        }
        let length = u32::try_from(slice.len()).map_err(io::Error::other)?;
        writer.write_all(&length.to_le_bytes())?;
        writer.write_all(&slice)?;
    }

    writer.write_all(&0u32.to_le_bytes())?;
    let sum = writer.sum();
    writer.write_all(sum.as_ref())?;
    writer.flush()?;
    drop(writer);
    Ok((file.metadata()?.len(), whole))
}
