//! Reads a log of any format.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Seek as _};
use std::path::Path;

use serde::de::DeserializeOwned;

use super::frames::{HEAD_BYTES, LogStatus, Next, read_frame};
use crate::storage::files::Kind;
use crate::storage::legacy::LegacyLog;
use crate::storage::unusable::Cause;

/// The longest first line, in bytes.
const LINE_BYTES_MAX: u64 = 64;

/// A log whose head has been read.
pub(in crate::storage) struct Reader {
    /// The head, as JSON.
    head: Vec<u8>,
    /// `None` if it is damaged, or if the file has format 1.
    pub status: Option<LogStatus>,
    changes: Changes,
}

enum Changes {
    Current(BufReader<File>),
    Legacy(LegacyLog),
}

/// The end of a log that has no damage, and today's format.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct End {
    pub(super) status: LogStatus,
    /// The end of the last whole frame.
    pub bytes: u64,
    /// The file's length. It is greater if a crash has interrupted a write.
    pub(super) length: u64,
}

impl Reader {
    /// Reads the file up to its head. Returns `None` if there is no file.
    pub fn open(directory: &Path, kind: Kind) -> Result<Option<Self>, Cause> {
        let mut file = match open_file(&kind.path(directory)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => BufReader::new(file?),
        };

        let mut line = Vec::new();
        file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        match kind.format_in(&line) {
            Some(1) => {
                let (head, changes) = LegacyLog::open(kind, file)?;
                Ok(Some(Self { head, status: None, changes: Changes::Legacy(changes) }))
            }
            Some(2) => {
                let status = LogStatus::read(&mut file)?;
                let Next::Frame(head) = read_frame(&mut file)? else { return Err(damaged_head()) };
                Ok(Some(Self { head, status, changes: Changes::Current(file) }))
            }
            Some(_) => Err(Cause::UnknownFormat),
            None if kind.first_line().as_bytes().starts_with(&line) => Err(Cause::Empty),
            None => Err(Cause::Damaged("its first line is wrong".to_owned())),
        }
    }

    pub fn head<T: DeserializeOwned>(&self) -> Result<T, Cause> {
        serde_json::from_slice(&self.head).map_err(|error| Cause::Damaged(format!("its head: {error}")))
    }

    /// Passes each change to `take`, whose error counts as damage. Goes on after a damaged change. Returns `None` if the
    /// file has an earlier format, so that nothing can be appended.
    pub fn read(self, mut take: impl FnMut(Vec<u8>) -> Result<(), String>) -> Result<Option<End>, Cause> {
        let mut file = match self.changes {
            Changes::Current(file) => file,
            Changes::Legacy(log) => return log.read(&mut take).map(|()| None),
        };
        let synced = self.status.as_ref().map_or(u64::MAX, |status| status.synced);
        let mut damage = self.status.is_none().then(|| "its head has a wrong checksum".to_owned());
        let mut offset = file.stream_position()?;

        loop {
            let bytes = match read_frame(&mut file)? {
                Next::Frame(change) => {
                    let bytes = change.len();
                    damage = damage.or(take(change).err());
                    bytes
                }
                Next::Damaged(bytes) if offset < synced => {
                    damage.get_or_insert_with(|| "a change has a wrong checksum".to_owned());
                    bytes
                }
                Next::Damaged(_) | Next::End => break,
            };
            offset += (HEAD_BYTES + bytes) as u64;
        }

        let length = file.get_ref().metadata()?.len();
        match (damage, self.status) {
            (None, Some(status)) if offset >= synced => Ok(Some(End { status, bytes: offset, length })),
            (None, _) if length < synced => {
                Err(Cause::PartlyDamaged(format!("it ends too early, after {length} of {synced} bytes")))
            }
            (damage, _) => {
                Err(Cause::PartlyDamaged(damage.unwrap_or_else(|| "a change has a wrong length".to_owned())))
            }
        }
    }
}

fn damaged_head() -> Cause {
    Cause::Damaged("it ends too early, or its head has a wrong checksum".to_owned())
}

/// Opens a regular file for reading. Opening a pipe could wait forever.
fn open_file(path: &Path) -> io::Result<File> {
    if fs::metadata(path)?.is_file() { File::open(path) } else { Err(io::Error::other("it is not a file")) }
}
