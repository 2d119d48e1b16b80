//! The frames of a log. A frame has its content's length in 4 bytes, a CRC-32 of that length and the content, and the content.

use std::io::{self, Read, Write};

use crate::storage::files::read_up_to;

/// The longest content of a frame, in bytes.
const CONTENT_BYTES_MAX: usize = 16 << 20;
/// The bytes of a frame before its content.
pub(super) const HEAD_BYTES: usize = 8;

/// What follows in a file.
pub(super) enum Next {
    Frame(Vec<u8>),
    /// A frame with a wrong checksum, and with so many bytes of content.
    Damaged(usize),
    /// The end of the file, or a frame that does not fit into it.
    End,
}

fn checksum(length: [u8; 4], content: &[u8]) -> [u8; 4] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&length);
    sum.update(content);
    sum.finalize().to_le_bytes()
}

/// Writes a frame, and returns its size.
pub(super) fn write_frame(file: &mut impl Write, content: &[u8]) -> io::Result<u64> {
    if content.len() > CONTENT_BYTES_MAX {
        return Err(io::Error::other(format!("a change has {} bytes, which is too many", content.len())));
    }

    let length = (content.len() as u32).to_le_bytes();
    file.write_all([length, checksum(length, content)].as_flattened())?;
    file.write_all(content)?;
    Ok((HEAD_BYTES + content.len()) as u64)
}

pub(super) fn read_frame(file: &mut impl Read) -> io::Result<Next> {
    let head = read_up_to(file, HEAD_BYTES)?;
    let (&[length, sum], []) = head.as_chunks() else { return Ok(Next::End) };

    let content = read_up_to(file, (u32::from_le_bytes(length) as usize).min(CONTENT_BYTES_MAX))?;
    Ok(match content.len() == u32::from_le_bytes(length) as usize {
        true if checksum(length, &content) == sum => Next::Frame(content),
        true => Next::Damaged(content.len()),
        false => Next::End,
    })
}

/// The first frame of a log. It has a fixed size, and is the only one that is overwritten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage) struct LogStatus {
    /// The length of the file at a recent sync. Whatever is wrong before it is damage, and no interrupted write.
    pub synced: u64,
    /// Whether the directory has had all three files of a backup.
    pub has_siblings: bool,
    pub unsaved: Option<Unsaved>,
}

/// Usage that a node could not write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsaved {
    /// The wall-clock time at which the file last had all usage.
    pub since: u64,
    /// The wall-clock time of the latest usage that it lacks.
    pub until: u64,
    /// The number of the cluster that has counted that usage. 0 for a single node.
    pub cluster: u64,
}

impl LogStatus {
    pub(super) fn to_frame(self) -> Vec<u8> {
        let Unsaved { since, until, cluster } = self.unsaved.unwrap_or_default();
        let numbers = [self.synced, self.has_siblings.into(), since, until, cluster].map(u64::to_le_bytes);

        let mut frame = Vec::new();
        write_frame(&mut frame, numbers.as_flattened()).expect("a short frame fits into memory");
        frame
    }

    /// `None` if the frame is damaged. The file's position is after the frame in any case.
    pub(super) fn read(file: &mut impl Read) -> io::Result<Option<Self>> {
        let frame = read_up_to(file, Self::default().to_frame().len())?;
        let Next::Frame(content) = read_frame(&mut &*frame)? else { return Ok(None) };
        let numbers = Vec::from_iter(content.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let [synced, has_siblings, since, until, cluster] = numbers[..] else { return Ok(None) };

        let unsaved = (until > 0).then_some(Unsaved { since, until, cluster });
        Ok(Some(Self { synced, has_siblings: has_siblings > 0, unsaved }))
    }
}
