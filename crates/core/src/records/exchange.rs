//! The messages with which nodes exchange records. They may be lost, repeated or reordered.
//!
//! A node sends each of its changes as [`Message::Changes`]. To find what it has missed, it pulls from one peer at a
//! time: it sends [`Message::Compare`], and then a [`Message::Pull`] for each [`Message::Part`] that names a next one.
//! So a peer sends only the buckets that differ, and no faster than they are taken in.

use std::ops::Bound;

use bincode::{Decode, Encode};

use super::{BUCKETS, Record, Records};

/// A part is closed when its records have this many bytes.
pub const PART_BYTES: usize = 512 << 10;

/// Where a pull continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cursor {
    bucket: u32,
    /// The name of the last record that was sent of that bucket.
    after: Box<[u8]>,
}

/// A message about records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Message {
    /// Changes that were made at the sender.
    Changes(Vec<Record>),
    /// The sender's digest of all records. The response is a part without records.
    Compare(u64),
    /// Asks for a part. Has the digest of each of the sender's buckets.
    Pull(Cursor, Vec<u64>),
    /// Records of buckets that differ, and where to continue. `None` ends the pull.
    Part(Vec<Record>, Option<Cursor>),
}

impl Records {
    /// The response to [`Message::Compare`].
    #[must_use]
    pub fn compare(&self, digest: u64) -> Message {
        Message::Part(Vec::new(), (digest != self.digest()).then(Cursor::default))
    }

    /// The request for the part at `cursor`.
    #[must_use]
    pub fn pull(&self, cursor: Cursor) -> Message {
        Message::Pull(cursor, self.buckets.iter().map(|bucket| bucket.read().digest).collect())
    }

    /// The response to [`Message::Pull`].
    #[must_use]
    pub fn part(&self, cursor: &Cursor, digests: &[u64]) -> Message {
        let (mut records, mut size) = (Vec::new(), 0);
        for place in cursor.bucket as usize..BUCKETS {
            let bucket = self.buckets[place].read();
            if digests.get(place) == Some(&bucket.digest) {
                continue;
            }
            let after = if place == cursor.bucket as usize { &*cursor.after } else { &[] };
            for (name, value) in bucket.records.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded)) {
                let record = Record { name: name.clone(), value: value.clone() };
                size += record.size();
                records.push(record);
                if size >= PART_BYTES {
                    return Message::Part(records, Some(Cursor { bucket: place as u32, after: name.clone() }));
                }
            }
        }
        Message::Part(records, None)
    }
}
