//! The frames of a log file. A frame has a length of 4 bytes, that length with all bits inverted, a checksum of 8 bytes,
//! and the content.

use std::io::{self, Read, Write};

use ring::digest::{SHA256, digest};

/// The longest frame, in bytes.
const FRAME_BYTES_MAX: usize = 16 << 20;
/// The bytes of a frame before its content.
pub(super) const HEAD_BYTES: usize = 16;

fn checksum(content: &[u8]) -> Vec<u8> {
    digest(&SHA256, content).as_ref()[..8].to_vec()
}

pub(super) fn write_frame(file: &mut impl Write, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    file.write_all(&[&length.to_le_bytes()[..], &(!length).to_le_bytes(), &checksum(content), content].concat())
}

pub(super) fn read_up_to(file: &mut impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(most as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The content of the next frame, or `None` at the end of the file. After an error of the kind `InvalidData`, the next
/// frame can be read. The kind `UnexpectedEof` means that the file ends within the frame.
pub(super) fn read_frame(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let cut = || {
        io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the file ends within a change, as after a crash while it was written",
        )
    };
    let head = read_up_to(file, HEAD_BYTES)?;
    if head.is_empty() {
        return Ok(None);
    }
    let (length, rest) = head.split_first_chunk().ok_or_else(cut)?;
    let (inverted, sum) = rest.split_first_chunk().ok_or_else(cut)?;
    if u32::from_le_bytes(*length) != !u32::from_le_bytes(*inverted) {
        return Err(io::Error::other("the length of a change is damaged"));
    }
    let length = u32::from_le_bytes(*length) as usize;
    let content = read_up_to(file, length.min(FRAME_BYTES_MAX))?;
    match content.len() == length {
        true if checksum(&content) == sum => Ok(Some(content)),
        true => Err(io::Error::new(io::ErrorKind::InvalidData, "a change has a wrong checksum")),
        false => Err(cut()),
    }
}
