//! The messages with which nodes exchange records. They may be lost, repeated or reordered.

use std::ops::Range;

use bincode::{Decode, Encode};

use super::Records;
use super::record::{BATCH_BYTES, Record};

/// Where a pull continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct PullCursor {
    bucket: u32,
    /// The name of the last record of `bucket` that was sent.
    after: Box<[u8]>,
}

impl PullCursor {
    /// The cursor before the first record of a bucket.
    pub fn at(bucket: usize) -> Self {
        Self { bucket: bucket as u32, after: Box::default() }
    }
}

/// Says to which pull a request belongs. The response repeats that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Label {
    pub pull: u64,
    pub lane: u8,
    /// In a response: whether the sender may lack some of the cluster's records itself.
    pub is_starting: bool,
}

/// A message about records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Message {
    /// Changes that were made at the sender: those of all records but limits, and those of limits.
    Changes(Vec<Record>, Vec<Record>),
    /// The sender's digest of all records. The response is a part without records.
    Compare(u64, Label),
    /// A request for the part at the cursor, with the digests of the sender's buckets. Buckets beyond that list are not
    /// sent.
    Pull(PullCursor, Vec<u64>, Label),
    /// Records of buckets that differ, and where to continue. `None` ends the pull.
    Part(Vec<Record>, Option<PullCursor>, Label),
}

impl Message {
    pub fn changes(records: &[Record]) -> Self {
        let (limits, others) = records.iter().cloned().partition(Record::is_limit);
        Self::Changes(others, limits)
    }

    /// The request for the part of these `buckets` at `cursor`.
    pub fn pull(records: &Records, buckets: Range<usize>, cursor: PullCursor, label: Label) -> Self {
        let mut digests = vec![0; buckets.start];
        digests.extend(records.buckets[buckets].iter().map(|bucket| bucket.read().digest()));
        Self::Pull(cursor, digests, label)
    }

    /// The response to [`Self::Pull`].
    pub fn part(records: &Records, cursor: &PullCursor, digests: &[u64], label: Label) -> Self {
        let mut part = Vec::new();
        let mut size = 0;
        for (index, (bucket, digest)) in (0..).zip(records.buckets.iter().zip(digests)).skip(cursor.bucket as usize) {
            let bucket = bucket.read();
            if bucket.digest() == *digest {
                continue;
            }
            for record in bucket.after(if index == cursor.bucket { &cursor.after } else { &[] }) {
                size += record.size();
                if size >= BATCH_BYTES {
                    let next = PullCursor { bucket: index, after: record.name.clone() };
                    part.push(record);
                    return Self::Part(part, Some(next), label);
                }
                part.push(record);
            }
        }
        Self::Part(part, None, label)
    }
}
