//! The binary format of snapshots. A part of a snapshot has some keys with their usage.

use bincode::config::{Configuration, Limit};
use bincode::{Decode, Encode};

use super::{COUNT_MAX, DecodeError, at_most};
use crate::algorithm::usage::Used;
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

const PART: Configuration<bincode::config::LittleEndian, bincode::config::Varint, Limit<PART_BYTES_MAX>> =
    bincode::config::standard().with_limit::<PART_BYTES_MAX>();

/// Encodes a part.
#[must_use]
pub fn encode_part(part: &Part) -> Vec<u8> {
    let mut out = Vec::new();
    super::append(part, &mut out);
    out
}

/// Decodes a part.
///
/// # Errors
/// [`DecodeError`]; no input panics or allocates more than a small multiple of [`PART_BYTES_MAX`].
pub fn decode_part(bytes: &[u8]) -> Result<Part, DecodeError> {
    if bytes.is_empty() || bytes.len() > PART_BYTES_MAX {
        return Err(DecodeError::Length(bytes.len(), PART_BYTES_MAX));
    }
    let (part, used): (Part, usize) =
        bincode::decode_from_slice(bytes, PART).map_err(|e| DecodeError::Malformed(e.to_string()))?;
    if used != bytes.len() {
        return Err(DecodeError::Trailing(bytes.len() - used));
    }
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
    Ok(part)
}
