//! Reads a log file: a first line, a frame with its head, and the frames of its changes.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Seek as _, SeekFrom};
use std::path::Path;

use super::frames::{FRAME_BYTES_MAX, HEAD_BYTES, is_torn, read_frame, read_up_to};
use super::open_file;
use super::unusable::Cause;

/// The longest end of a file that can be what a crash has left of a write.
const TORN_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// A log whose head has been read.
pub(super) struct LogReader {
    file: BufReader<File>,
    /// The end of the last whole frame.
    offset: u64,
    /// The content of the first frame.
    pub(super) head: Vec<u8>,
}

/// The end of a log that has no damage.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    /// The end of the last whole frame.
    pub(super) offset: u64,
    /// Whether the start of a further write follows, which a crash has interrupted.
    pub(super) is_torn: bool,
}

impl LogReader {
    /// Returns `None` if there is no file.
    pub(super) fn open(path: &Path, first_line: &[u8]) -> Result<Option<Self>, Cause> {
        let mut file = match open_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => BufReader::new(file.map_err(|error| unreadable(&error))?),
        };

        let line = read_up_to(&mut file, first_line.len()).map_err(|error| unreadable(&error))?;
        if !first_line.starts_with(&line) {
            return Err(Cause::UnknownFormat);
        }

        let mut reader = Self { file, offset: line.len() as u64, head: Vec::new() };
        match reader.next_frame() {
            Ok(Some(head)) => Ok(Some(Self { head, ..reader })),
            Ok(None) => Err(Cause::Empty),
            Err(error) if error.raw_os_error().is_some() => Err(unreadable(&error)),
            Err(_) if reader.is_at_torn_end()? => Err(Cause::Empty),
            Err(error) => Err(Cause::Damaged(error.to_string())),
        }
    }

    /// Passes each change to `take`, whose error counts as damage. Goes on after a damaged change.
    pub(super) fn read_changes(mut self, mut take: impl FnMut(&[u8]) -> Result<(), String>) -> Result<End, Cause> {
        let mut damage = None;
        loop {
            match self.next_frame() {
                Ok(Some(change)) => damage = damage.or(take(&change).err()),
                Ok(None) => break,
                Err(error) if error.raw_os_error().is_some() => return Err(unreadable(&error)),
                Err(_) if damage.is_none() && self.is_at_torn_end()? => {
                    return Ok(End { offset: self.offset, is_torn: true });
                }
                Err(error) if error.kind() == ErrorKind::InvalidData => damage = Some(error.to_string()),
                Err(error) => return Err(Cause::PartlyDamaged(error.to_string())),
            }
        }
        damage.map_or(Ok(End { offset: self.offset, is_torn: false }), |why| Err(Cause::PartlyDamaged(why)))
    }

    fn next_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        let frame = read_frame(&mut self.file)?;
        self.offset += frame.as_ref().map_or(0, |content| HEAD_BYTES + content.len()) as u64;
        Ok(frame)
    }

    /// Whether nothing but an interrupted write follows the last whole frame. The position in the file stays.
    fn is_at_torn_end(&mut self) -> Result<bool, Cause> {
        let mut read_rest = || -> io::Result<Vec<u8>> {
            let position = self.file.stream_position()?;
            self.file.seek(SeekFrom::Start(self.offset))?;
            let rest = read_up_to(&mut self.file, TORN_BYTES_MAX + 1)?;
            self.file.seek(SeekFrom::Start(position))?;
            Ok(rest)
        };
        let rest = read_rest().map_err(|error| unreadable(&error))?;
        Ok(rest.len() <= TORN_BYTES_MAX && is_torn(&rest))
    }
}

fn unreadable(error: &io::Error) -> Cause {
    Cause::Unreadable(error.to_string())
}
