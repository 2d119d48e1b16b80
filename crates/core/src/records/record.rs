//! One record, and its binary format for peers and for the disk.

use std::hash::Hasher as _;

use bincode::{Decode, Encode};
use siphasher::sip::SipHasher13;

/// The longest name and the longest value of a record, in bytes.
const PART_BYTES_MAX: usize = 2048;
/// The most bytes that one call of [`decode`] may allocate.
const DECODED_BYTES_MAX: usize = 16 << 20;
/// The last millisecond of the year 9999. No clock shows a later time.
const TIME_MAX: u64 = 253_402_300_799_999;

/// Why records can't be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid settings or bans: {0}")]
pub struct RecordError(pub(super) String);

/// Encodes a value with bincode.
#[must_use]
pub fn encode(value: &impl Encode) -> Vec<u8> {
    bincode::encode_to_vec(value, bincode::config::standard()).expect("encoding into memory has no way to fail")
}

/// Decodes a value. Bytes after it are ignored, so that a later version can add members.
///
/// # Errors
/// [`RecordError`].
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, RecordError> {
    let decoded = bincode::decode_from_slice(bytes, bincode::config::standard().with_limit::<DECODED_BYTES_MAX>());
    decoded.map(|(value, _)| value).map_err(|error| RecordError(error.to_string()))
}

/// What a record is about. A node keeps and passes on records of kinds that it doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The settings of a key.
    Settings,
    /// The ban of a key under a configured limit.
    Ban,
    /// The ban of a key under a limit that requests define.
    InlineBan,
}

/// What a record belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject<'a> {
    /// The kind of the record.
    pub kind: Kind,
    /// The limit's name.
    pub limit: &'a str,
    /// The key.
    pub key: &'a str,
}

impl<'a> Subject<'a> {
    /// The name of its record. Names are ordered by kind, limit and key.
    pub(super) fn name(self) -> Box<[u8]> {
        [&[self.kind as u8], self.limit.as_bytes(), &[0], self.key.as_bytes()].concat().into()
    }

    pub(super) fn of(name: &'a [u8]) -> Option<Self> {
        let (kind, rest) = name.split_first()?;
        let kind = *[Kind::Settings, Kind::Ban, Kind::InlineBan].get(usize::from(*kind))?;
        let (limit, key) = std::str::from_utf8(rest).ok()?.split_once('\0')?;
        Some(Self { kind, limit, key })
    }
}

/// What a record says. Times are milliseconds since the Unix epoch, and `None` means never.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Value {
    /// The time of the change, or the version that it replaced plus one if that is more. The higher version wins.
    pub(super) version: u64,
    /// When it ceases to apply. 0 for a deletion.
    pub ends: Option<u64>,
    /// When nodes forget it. Until then it keeps older versions from coming back.
    pub(super) kept_until: Option<u64>,
    /// Depends on the kind.
    pub content: Vec<u8>,
}

impl Value {
    pub(super) fn applies_at(&self, millis: u64) -> bool {
        self.ends.is_none_or(|ends| ends > millis)
    }

    pub(super) fn is_kept_at(&self, millis: u64) -> bool {
        self.kept_until.is_none_or(|until| until > millis)
    }
}

/// A name and an encoded [`Value`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Record {
    pub(super) name: Box<[u8]>,
    pub(super) value: Box<[u8]>,
}

impl Record {
    /// What it belongs to. `None` for an unknown kind.
    #[must_use]
    pub fn subject(&self) -> Option<Subject<'_>> {
        Subject::of(&self.name)
    }

    /// Its value.
    ///
    /// # Errors
    /// [`RecordError`] if no correct node makes such a record.
    pub fn value(&self) -> Result<Value, RecordError> {
        if self.name.len().max(self.value.len()) > PART_BYTES_MAX {
            return Err(RecordError(format!("a record has more than {PART_BYTES_MAX} bytes")));
        }
        let value: Value = decode(&self.value)?;
        let is_in_range = Some(value.version).max(value.ends).max(value.kept_until) <= Some(TIME_MAX);
        if is_in_range { Ok(value) } else { Err(RecordError("a time is out of range".to_owned())) }
    }

    /// Its encoded size, about.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.name.len() + self.value.len() + 2
    }
}

/// A hash that is the same at all nodes.
pub(super) fn hash(name: &[u8], value: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(name);
    hasher.write(value);
    hasher.finish()
}
