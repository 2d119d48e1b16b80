//! Reads the parts of format 1, which are bincode, and returns them as today's messages. Nothing writes that format.
//!
//! The results are not validated, so they must go through their encoding and `from_bytes`.

mod snapshot;
mod usage;

use bincode::Decode;

pub use self::snapshot::snapshot_part;
pub use self::usage::usage_part;
use super::{PART_BYTES_MAX, schema};
use crate::cluster::wire::DecodeError;
use crate::crdt::lease_state::LeaseState;

#[derive(Decode)]
struct Lease {
    hash: [u8; 16],
    rule: u16,
    record: LeaseState,
    kept: u64,
}

fn upgrade_leases(leases: &[Lease]) -> Vec<schema::Lease> {
    let upgrade = |lease: &Lease| schema::Lease::new(id(lease.hash), lease.rule.into(), &lease.record, lease.kept);
    leases.iter().map(upgrade).collect()
}

fn id(bytes: [u8; 16]) -> schema::Id {
    u128::from_le_bytes(bytes).into()
}

/// Decodes a value, and returns it with the bytes after it.
fn decode_first<T: Decode<()>>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let decoded = bincode::decode_from_slice(bytes, bincode::config::standard().with_limit::<PART_BYTES_MAX>());
    decoded.map(|(value, read)| (value, &bytes[read..])).map_err(|error| DecodeError::Malformed(error.to_string()))
}

fn decode_exactly<T: Decode<()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    match decode_first(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(DecodeError::Trailing(rest.len())),
    }
}
