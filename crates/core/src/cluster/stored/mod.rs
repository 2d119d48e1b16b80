//! The format in which a node stores its table: the parts of a snapshot, and those of the log of usage.
//!
//! [`schema`] has all messages. The caller puts the encoded parts into files, and protects them with checksums.

mod convert;
mod handover;
pub mod legacy;
mod numbers;
pub mod schema;

use prost::Message;

pub use self::handover::Handover;
pub(crate) use self::numbers::{Numbers, Rules};
pub use self::schema::{SnapshotPart, UsagePart};
use super::wire::{
    COUNT_MAX, Cancellation, DecodeError, MOVES_KEPT, RUNS_MAX, at_most, is_cell, validate_cancellations,
    validate_digest, validate_lease, validate_source, within,
};
use crate::crdt::{ANCESTORS_MAX, Progress};
use crate::model::limit::KEY_BYTES_MAX;

/// The longest part accepted, in bytes: enough for [`KEYS_MAX`] keys with the counters of a thousand nodes.
pub const PART_BYTES_MAX: usize = 16 << 20;
/// The most keys that are saved under one lock. The number is small, so that a shard is locked only for a moment.
pub const KEYS_MAX: usize = 512;

impl SnapshotPart {
    /// Decodes and validates a part.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let part: Self = decode(bytes)?;
        validate_shared(&part.rules, &part.runs, &part.leases)?;
        at_most("ancestors", part.lineage.as_ref().map_or(0, |lineage| lineage.ancestors.len()), ANCESTORS_MAX)?;

        for key in &part.keys {
            let windows = key.levels.iter().filter_map(|level| level.window);
            within("used", windows.map(|window| window.current.max(window.previous)).max() <= Some(COUNT_MAX))?;
            let lapses = key.levels.iter().filter_map(|level| level.lapse);
            within("a lapse", lapses.map(|lapse| lapse.millionths.max(lapse.after)).max() <= Some(COUNT_MAX))?;
            let mut unsent = key.unsent.iter().flat_map(|counts| &counts.cells);
            within("counts", unsent.all(|unsent| is_cell(&unsent.cell.into())))?;
        }
        Ok(part)
    }

    /// Encodes the part.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

impl UsagePart {
    /// Decodes and validates a part.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let part: Self = decode(bytes)?;
        validate_shared(&part.rules, &part.runs, &part.leases)?;
        part.keys.iter().try_for_each(validate_usage)?;

        let progress = part.digest.iter().flat_map(|digest| &digest.progress);
        validate_digest(&Vec::from_iter(progress.map(Progress::from)))?;
        Ok(part)
    }

    /// Encodes the part.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, DecodeError> {
    if bytes.len() > PART_BYTES_MAX {
        return Err(DecodeError::Length(bytes.len(), PART_BYTES_MAX));
    }
    T::decode(bytes).map_err(|error| DecodeError::Malformed(error.to_string()))
}

/// Checks what both kinds of parts have.
fn validate_shared(rules: &[schema::Rule], runs: &[schema::Run], leases: &[schema::Lease]) -> Result<(), DecodeError> {
    rules.iter().filter_map(|rule| rule.source.as_ref()).try_for_each(|source| validate_source(&source.into()))?;

    at_most("runs", runs.len(), RUNS_MAX)?;
    within("a run", runs.iter().all(|run| run.number <= COUNT_MAX))?;

    leases.iter().try_for_each(|lease| validate_lease(&lease.record(), lease.kept))
}

fn validate_usage(key: &schema::Usage) -> Result<(), DecodeError> {
    within("a key's text", key.text.len() <= KEY_BYTES_MAX)?;
    validate_cancellations(&Vec::from_iter(key.cancellations.iter().map(Cancellation::from)))?;
    at_most("moves", key.moves.len(), MOVES_KEPT)?;
    within("a period", key.moves.iter().all(|one| one.part <= COUNT_MAX))?;

    for stay in key.ended.iter().chain([&key.running]) {
        within("a period", stay.part <= COUNT_MAX)?;
        within("a count", stay.excess <= COUNT_MAX && stay.cells.iter().all(|cell| is_cell(&(*cell).into())))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_of_a_later_version_is_skipped() {
        let part = UsagePart { wall: 9, removed: vec![7.into()], ..UsagePart::default() };
        // the tag 100, with the number 1
        let later = [part.to_bytes(), vec![0xa0, 0x06, 1]].concat();

        assert_eq!(UsagePart::from_bytes(&later), Ok(part));
    }

    #[test]
    fn a_length_beyond_the_part_is_an_error() {
        // a key of 2^62 bytes
        let bytes = [0x32, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x40];

        assert!(matches!(SnapshotPart::from_bytes(&bytes), Err(DecodeError::Malformed(_))));
    }
}
