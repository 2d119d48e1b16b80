//! The binary format of snapshots. A part of a snapshot has some keys with their usage, or some leases.

use bincode::config::{Configuration, Limit};
use bincode::{Decode, Encode};

use super::{COUNT_MAX, DecodeError, at_most, validate_lease};
use crate::algorithm::usage::Used;
use crate::lease::Record;
use crate::limit::Describe;

/// The longest part accepted, in bytes: enough for [`KEYS_MAX`] keys with the counters of a thousand nodes.
pub const PART_BYTES_MAX: usize = 16 << 20;
/// The most keys in a part, so that its shard is locked only for a moment.
pub const KEYS_MAX: usize = 512;

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Part {
    /// When it was taken, in nanoseconds since the Unix epoch.
    pub wall: u64,
    /// The name and incarnation of each process that counters may refer to. The first one wrote the snapshot.
    pub replicas: Vec<(String, u64)>,
    /// The rules of its keys.
    pub rules: Vec<Describe>,
    /// The keys.
    pub keys: Vec<SavedKey>,
}

/// One key of a part.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct SavedKey {
    /// Hash of limit and key.
    pub key: [u8; 16],
    /// The index of its rule in [`Part::rules`].
    pub rule: u16,
    /// Its usage.
    pub used: Used,
    /// Counters of other processes: index in [`Part::replicas`], granted, refunded. Not written by this version.
    pub counts: Vec<(u16, u64, u64)>,
    /// Tokens that not all peers knew to be granted. Not written by this version.
    pub unheard: u64,
}

/// One lease of a part. Leases follow the encoded [`Part`], which names their rules.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedLease {
    /// The id of its key's entry.
    pub key: [u8; 16],
    /// The index of its rule in [`Part::rules`].
    pub rule: u16,
    /// The lease.
    pub record: Record,
    /// For how many more nanoseconds it was to be remembered.
    pub kept: u64,
}

const PART: Configuration<bincode::config::LittleEndian, bincode::config::Varint, Limit<PART_BYTES_MAX>> =
    bincode::config::standard().with_limit::<PART_BYTES_MAX>();

/// Encodes a part.
#[must_use]
pub fn encode_part(part: &Part) -> Vec<u8> {
    let mut out = Vec::new();
    super::append(part, &mut out);
    out
}

/// Encodes a part with leases.
#[must_use]
pub fn encode_leases(part: &Part, leases: &[SavedLease]) -> Vec<u8> {
    let mut out = encode_part(part);
    super::append(&leases, &mut out);
    out
}

/// Decodes a part, without its leases.
///
/// # Errors
/// As [`decode_with_leases`].
pub fn decode_part(bytes: &[u8]) -> Result<Part, DecodeError> {
    decode_with_leases(bytes).map(|(part, _)| part)
}

/// Decodes a part and its leases.
///
/// # Errors
/// [`DecodeError`]; no input panics or allocates more than a small multiple of [`PART_BYTES_MAX`].
pub fn decode_with_leases(bytes: &[u8]) -> Result<(Part, Vec<SavedLease>), DecodeError> {
    if bytes.is_empty() || bytes.len() > PART_BYTES_MAX {
        return Err(DecodeError::Length(bytes.len(), PART_BYTES_MAX));
    }
    let (part, used): (Part, usize) =
        bincode::decode_from_slice(bytes, PART).map_err(|e| DecodeError::Malformed(e.to_string()))?;
    let rest = &bytes[used..];
    let leases = match bincode::decode_from_slice::<Vec<SavedLease>, _>(rest, PART) {
        _ if rest.is_empty() => Vec::new(),
        Ok((leases, used)) if used == rest.len() && !leases.is_empty() => leases,
        _ => return Err(DecodeError::Trailing(rest.len())),
    };
    at_most("leases", leases.len(), KEYS_MAX)?;
    leases.iter().try_for_each(|lease| validate_lease(&lease.record, lease.kept))?;
    at_most("keys", part.keys.len(), KEYS_MAX)?;
    for key in &part.keys {
        if key.counts.iter().any(|(_, granted, refunded)| *granted.max(refunded) > COUNT_MAX) {
            return Err(DecodeError::Value("counts"));
        }
        if key.unheard > COUNT_MAX {
            return Err(DecodeError::Value("unheard"));
        }
        if matches!(key.used, Used::Window(_, used, previous) if used.max(previous) > COUNT_MAX) {
            return Err(DecodeError::Value("used"));
        }
    }
    Ok((part, leases))
}
