//! One record, and its binary format for peers and for the disk.

use std::hash::Hasher as _;

use bincode::{Decode, Encode};
use siphasher::sip::SipHasher13;

/// The longest name and the longest value of a record, in bytes. The value of a limit may be longer by the limit's
/// text.
const PART_BYTES_MAX: usize = 2048;
/// The longest text of a limit, in bytes.
pub const LIMIT_BYTES_MAX: usize = 64 << 10;
/// A batch of records for a message or for the disk is closed when it has this many bytes.
pub(super) const BATCH_BYTES: usize = 512 << 10;
/// For how many milliseconds the removal of a limit or of a key's settings is remembered: 400 days, which is longer than
/// a yearly period. A node that returns with its data directory after a longer time brings the removed records back.
pub(super) const REMOVAL_REMEMBERED: u64 = 400 * 86_400_000;
/// The most bytes that one call of [`decode`] may allocate.
const DECODED_BYTES_MAX: usize = 16 << 20;
/// The last millisecond of the year 9999. No clock shows a later time.
pub(super) const TIME_MAX: u64 = 253_402_300_799_999;

/// Why records can't be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid limits, settings or bans: {0}")]
pub struct RecordError(pub(super) String);

/// Encodes a value with bincode.
#[must_use]
pub fn encode(value: &impl Encode) -> Vec<u8> {
    bincode::encode_to_vec(value, bincode::config::standard()).expect("encoding into memory has no way to fail")
}

/// Decodes a value. Bytes after the value are ignored, so that a later version can add fields.
///
/// # Errors
/// [`RecordError`].
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, RecordError> {
    decode_first(bytes).map(|(value, _)| value)
}

/// Decodes a value, and returns it with the bytes after it.
pub(super) fn decode_first<T: Decode<()>>(bytes: &[u8]) -> Result<(T, &[u8]), RecordError> {
    let decoded = bincode::decode_from_slice(bytes, bincode::config::standard().with_limit::<DECODED_BYTES_MAX>());
    decoded.map(|(value, read)| (value, &bytes[read..])).map_err(|error| RecordError(error.to_string()))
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
    /// A limit that a caller has set. Its key is empty.
    Limit,
    /// The top-up of a key under a metered limit.
    TopUp,
    /// A limit that is switched off. Its key names the limit's origin.
    Off,
    /// The ban of a network under a configured limit. Its key is the network, like `203.0.113.0/24`.
    NetworkBan,
    /// The last automatic ban of a key, under a limit whose bans grow.
    BanStep,
    /// The last import of usage under a limit. Its key is the number of the cluster.
    Import,
    /// The mark of a limit whose keys are secret. Its key is empty.
    SecretMark,
    /// A batch of provisional grants that is billed. Its limit is empty, and its key is the id of the batch.
    BilledBatch,
    /// A configured rate that a caller's limit has replaced. Its key is that rate.
    ReplacedRate,
    /// The change of a key's plan or rate that waits for its time.
    Scheduled,
    /// The changes of a key's plan in one period. Its key names the period and the key.
    PlanChanges,
    /// A step of an import that adds usage. Its key names the import and the step.
    Addition,
    /// The end of the latest row that has expired under a limit. Its key names the length of the row.
    ExpiredRows,
}

impl Kind {
    /// All kinds, by their numbers.
    const ALL: [Self; 16] = [
        Self::Settings,
        Self::Ban,
        Self::InlineBan,
        Self::Limit,
        Self::TopUp,
        Self::Off,
        Self::NetworkBan,
        Self::BanStep,
        Self::Import,
        Self::SecretMark,
        Self::BilledBatch,
        Self::ReplacedRate,
        Self::Scheduled,
        Self::PlanChanges,
        Self::Addition,
        Self::ExpiredRows,
    ];

    /// Whether a node makes such records by itself, to remember what it has done.
    #[must_use]
    pub const fn is_note(self) -> bool {
        matches!(self, Self::BanStep | Self::Import | Self::SecretMark | Self::BilledBatch | Self::ReplacedRate)
            || matches!(self, Self::PlanChanges | Self::Addition | Self::ExpiredRows)
    }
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
    /// The name of the subject's record. Names sort by kind, limit and key, and records sort by their names.
    pub(super) fn name(self) -> Box<[u8]> {
        [&[self.kind as u8], self.limit.as_bytes(), &[0], self.key.as_bytes()].concat().into()
    }

    pub(super) fn of(name: &'a [u8]) -> Option<Self> {
        let (kind, rest) = name.split_first()?;
        let kind = *Kind::ALL.get(usize::from(*kind))?;
        let (limit, key) = std::str::from_utf8(rest).ok()?.split_once('\0')?;
        Some(Self { kind, limit, key })
    }
}

/// What a record says. Times are milliseconds since the Unix epoch, and `None` means never.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Value {
    /// The time of the change, or the replaced version plus one, whichever is greater. The higher version wins.
    pub(super) version: u64,
    /// When the record ceases to apply. 0 for a deletion.
    pub ends: Option<u64>,
    /// When nodes forget the record. Until then, the record keeps older versions from coming back.
    pub(super) kept_until: Option<u64>,
    /// The encoded payload, whose format depends on the record's kind.
    pub content: Vec<u8>,
}

/// Who has set a ban. While a limit is switched off, only the bans of administrators stay in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// An administrator.
    Administrator = 0,
    /// A limit's `ban`, or an application.
    Program = 1,
}

impl Value {
    /// When the change was made. It is a little later if the replaced record came from a clock that is ahead.
    #[must_use]
    pub const fn made_at(&self) -> u64 {
        self.version
    }

    /// Who has set this ban. `None` if the record does not say.
    #[must_use]
    pub fn ban_author(&self) -> Option<Author> {
        [Author::Administrator, Author::Program].into_iter().find(|author| self.content == [*author as u8])
    }

    /// Whether the record is in force at that time.
    #[must_use]
    pub fn applies_at(&self, millis: u64) -> bool {
        self.ends.is_none_or(|ends| ends > millis)
    }

    /// Returns when the record last changed what applies to its subject, as of the time `millis`.
    ///
    /// That is the record's end if it has expired by then, and otherwise the time at which it was made.
    pub(crate) fn changed_at(&self, millis: u64) -> u64 {
        self.version.max(self.ends.filter(|ends| *ends <= millis).unwrap_or(0))
    }

    pub(super) fn is_kept_at(&self, millis: u64) -> bool {
        self.kept_until.is_none_or(|until| until > millis)
    }

    /// The times at which the record ends and is forgotten. A deletion has never applied, so it has no end.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = u64> {
        self.ends.filter(|ends| *ends > 0).into_iter().chain(self.kept_until)
    }
}

/// A name and an encoded [`Value`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Record {
    pub(super) name: Box<[u8]>,
    pub(super) value: Box<[u8]>,
}

impl Record {
    /// What the record belongs to. `None` for an unknown kind.
    #[must_use]
    pub fn subject(&self) -> Option<Subject<'_>> {
        Subject::of(&self.name)
    }

    /// Whether the record sets or deletes a limit.
    #[must_use]
    pub fn is_limit(&self) -> bool {
        is_limit(&self.name)
    }

    /// Whether the record switches a limit off or on.
    #[must_use]
    pub fn is_switch(&self) -> bool {
        self.is_of_kind(Kind::Off)
    }

    pub(super) fn is_of_kind(&self, kind: Kind) -> bool {
        self.name.first() == Some(&(kind as u8))
    }

    /// Decodes and validates the record's value.
    ///
    /// # Errors
    /// [`RecordError`] if no correct node makes such a record.
    pub fn value(&self) -> Result<Value, RecordError> {
        let most = PART_BYTES_MAX + if self.is_limit() { LIMIT_BYTES_MAX } else { 0 };
        if self.name.len().max(self.value.len()) > most {
            return Err(RecordError(format!("a record has more than {most} bytes")));
        }
        let value: Value = decode(&self.value)?;
        if self.name.is_empty() {
            return Err(RecordError("a record has no name".to_owned()));
        }
        let latest = Some(value.version).max(value.ends).max(value.kept_until);
        let is_kept_until_its_end = value.kept_until.is_none_or(|until| !value.applies_at(until));
        let is_in_range = latest <= Some(TIME_MAX) && is_kept_until_its_end;
        if is_in_range { Ok(value) } else { Err(RecordError("a time is out of range".to_owned())) }
    }

    /// The approximate size of the encoded record, in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.name.len() + self.value.len() + 2
    }
}

pub(super) fn is_limit(name: &[u8]) -> bool {
    name.first() == Some(&(Kind::Limit as u8))
}

/// Splits records into batches that fit into a message.
pub fn batches(mut records: &[Record]) -> impl Iterator<Item = &[Record]> {
    std::iter::from_fn(move || {
        if records.is_empty() {
            return None;
        }
        let mut length = 0;
        let mut size = 0;
        while length < records.len() && size < BATCH_BYTES {
            size += records[length].size();
            length += 1;
        }
        records.split_off(..length)
    })
}

/// A hash that is the same at all nodes.
pub(super) fn hash(name: &[u8], value: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(name);
    hasher.write(value);
    hasher.finish()
}
