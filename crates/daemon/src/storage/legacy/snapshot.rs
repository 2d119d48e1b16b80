//! A snapshot of format 1. After its first line come a line of JSON, parts with their lengths, a zero, and the SHA-256 of
//! everything before.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _};

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::storage::unusable::Cause;

/// The longest head, in bytes.
const HEAD_BYTES_MAX: u64 = 4096;

pub(super) fn read_head(file: &mut BufReader<File>) -> Result<Vec<u8>, Cause> {
    let mut line = Vec::new();
    file.take(HEAD_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok(line)
}

/// Passes the parts to `take`, if the file has no damage.
pub(super) fn read_parts(
    mut file: BufReader<File>,
    mut take: impl FnMut(Vec<u8>) -> Result<(), String>,
) -> Result<(), Cause> {
    let start = file.stream_position()? as usize;
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;

    let damaged = || Cause::Damaged("it ends too early, or its checksum is wrong".to_owned());
    let (content, sum) = bytes.split_last_chunk::<SHA256_OUTPUT_LEN>().ok_or_else(damaged)?;
    let mut rest = content.get(start..).filter(|_| digest(&SHA256, content).as_ref() == sum).ok_or_else(damaged)?;

    while rest != [0; 4] {
        let (length, after_length) = rest.split_first_chunk().ok_or_else(damaged)?;
        let (part, after_part) =
            after_length.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(damaged)?;
        take(part.to_vec()).map_err(Cause::Damaged)?;
        rest = after_part;
    }
    Ok(())
}
