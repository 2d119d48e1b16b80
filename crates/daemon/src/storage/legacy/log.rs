//! A log of format 1. After its first line come a frame with its head, and the frames of its changes.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Seek as _, SeekFrom};

use super::frames::{FRAME_BYTES_MAX, is_torn, read_frame};
use crate::storage::files::read_up_to;
use crate::storage::unusable::Cause;

/// The longest end of a file that can be what a crash has left of a write.
const TORN_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

pub(super) fn read_head(file: &mut BufReader<File>) -> Result<Vec<u8>, Cause> {
    let start = file.stream_position()?;
    match read_frame(file) {
        Ok(Some(head)) => Ok(head),
        Ok(None) => Err(Cause::Empty),
        Err(error) if error.raw_os_error().is_some() => Err(error.into()),
        Err(_) if is_torn_from(file, start)? => Err(Cause::Empty),
        Err(error) => Err(Cause::Damaged(error.to_string())),
    }
}

/// Passes each change to `take`, whose error counts as damage. Goes on after a damaged change.
pub(super) fn read_changes(
    mut file: BufReader<File>,
    mut take: impl FnMut(Vec<u8>) -> Result<(), String>,
) -> Result<(), Cause> {
    let mut damage = None;
    loop {
        let start = file.stream_position()?;
        match read_frame(&mut file) {
            Ok(Some(change)) => damage = damage.or(take(change).err()),
            Ok(None) => return damage.map_or(Ok(()), |why| Err(Cause::PartlyDamaged(why))),
            Err(error) if error.raw_os_error().is_some() => return Err(error.into()),
            Err(_) if damage.is_none() && is_torn_from(&mut file, start)? => return Ok(()),
            Err(error) if error.kind() == ErrorKind::InvalidData => damage = Some(error.to_string()),
            Err(error) => return Err(Cause::PartlyDamaged(error.to_string())),
        }
    }
}

/// Whether nothing but an interrupted write follows `start`. The position in the file stays.
fn is_torn_from(file: &mut BufReader<File>, start: u64) -> io::Result<bool> {
    let position = file.stream_position()?;
    file.seek(SeekFrom::Start(start))?;
    let rest = read_up_to(file, TORN_BYTES_MAX + 1)?;
    file.seek(SeekFrom::Start(position))?;
    Ok(rest.len() <= TORN_BYTES_MAX && is_torn(&rest))
}
