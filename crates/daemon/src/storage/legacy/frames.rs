//! The frames of a log of format 1. A frame has a length of 4 bytes, a checksum of 8, and the content.

use std::io::{self, Read};

use ring::digest::{Context, SHA256, digest};

use crate::storage::files::read_up_to;

/// The longest frame, in bytes.
pub(super) const FRAME_BYTES_MAX: usize = 16 << 20;
/// The bytes of a frame before its content.
const HEAD_BYTES: usize = 12;
/// So many zeros at the end of a file are space that a crash has left unwritten. No content ends like that.
const UNWRITTEN_ZEROS: usize = 16;

fn checksum(content: &[u8]) -> Vec<u8> {
    digest(&SHA256, content).as_ref()[..8].to_vec()
}

/// The content of the next frame, or `None` at the end of the file. After an error of the kind `InvalidData`, the next
/// frame can be read.
pub(super) fn read_frame(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let cut = || io::Error::other("a change has a wrong length");
    let head = read_up_to(file, HEAD_BYTES)?;
    if head.is_empty() {
        return Ok(None);
    }
    let (length, sum) = head.split_first_chunk().ok_or_else(cut)?;
    let length = u32::from_le_bytes(*length) as usize;
    let content = read_up_to(file, length.min(FRAME_BYTES_MAX))?;
    match content.len() == length {
        true if checksum(&content) == sum => Ok(Some(content)),
        true => Err(io::Error::new(io::ErrorKind::InvalidData, "a change has a wrong checksum")),
        false => Err(cut()),
    }
}

/// Whether the `rest` of a file is what a crash leaves of a write: the start of a frame, and perhaps unwritten space.
pub(super) fn is_torn(rest: &[u8]) -> bool {
    let zeros = rest.iter().rev().take_while(|byte| **byte == 0).count();
    let written = if zeros >= UNWRITTEN_ZEROS { &rest[..rest.len() - zeros] } else { rest };
    let Some((length, after_length)) = written.split_first_chunk() else { return true };
    let Some((sum, content)) = after_length.split_at_checked(HEAD_BYTES - length.len()) else { return true };

    let length = u32::from_le_bytes(*length) as usize;
    let is_incomplete = content.len() < length && length <= FRAME_BYTES_MAX;
    is_incomplete && !begins_with_content(content, sum)
}

/// Whether some start of `bytes` has the checksum `sum`. The frame is whole then, and only its length is damaged.
fn begins_with_content(bytes: &[u8], sum: &[u8]) -> bool {
    let mut context = Context::new(&SHA256);
    bytes.iter().any(|byte| {
        context.update(&[*byte]);
        context.clone().finish().as_ref().starts_with(sum)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: &[u8] = b"\x03\0\0\0\xba\x78\x16\xbf\x8f\x01\xcf\xeaabc";

    #[test]
    fn a_frame_has_the_released_format() {
        assert_eq!(read_frame(&mut { FRAME }).unwrap().unwrap(), b"abc");
    }

    #[test]
    fn a_frame_that_is_cut_is_torn_and_one_with_a_flipped_bit_is_not() {
        for (length, zeros) in (0..FRAME.len()).flat_map(|length| [(length, 0), (length, 40), (length, 4096)]) {
            assert!(is_torn(&[&FRAME[..length], &vec![0; zeros]].concat()), "{length}, {zeros}");
        }

        for byte in 0..FRAME.len() {
            let mut damaged = FRAME.to_vec();
            damaged[byte] ^= 0x40;
            assert!(!is_torn(&damaged), "{byte}");
        }
    }
}
