//! Lets nodes take turns at a hot key.
//!
//! With compare-and-swap alone, a node that is near the server wins every race against one that is farther away. So a
//! node that keeps losing appends a *claim* to the value, which always succeeds. Only the node with the first claim
//! writes, and it removes that claim. A claim is the time at which it ends, so a node that dies blocks nobody for long.

use std::time::Duration;

use spillgate_core::internals::store::ValueError;
use spillgate_core::time::{Nanos, Now};

/// How long a claim lasts at least and at most.
const LIFE_MIN: Nanos = Nanos::from_millis(50);
const LIFE_MAX: Nanos = Nanos::from_millis(400);
/// The round trips of one turn. A turn has to write again if another node has added its claim meanwhile.
const TRIPS_PER_TURN: u64 = 5;

/// The end of a claim, in nanoseconds since the Unix epoch.
pub(super) type Claim = [u8; 8];

/// A new claim that outlasts the turns of the claims `before` it. Its last digits are random, so that it differs from
/// those of other nodes.
pub(super) fn new(before: usize, trip: Duration, now: Now) -> Claim {
    let life = Nanos::from(trip).times(TRIPS_PER_TURN * (before as u64 + 2)).clamp(LIFE_MIN, LIFE_MAX);
    (now.wall + life.0 + u64::from(rand::random::<u16>())).to_be_bytes()
}

/// The claims after a count that have not ended, in order. Those from a clock that is far ahead are left out.
pub(super) fn read(bytes: &[u8], now: Now) -> Result<Vec<Claim>, ValueError> {
    let (claims, []) = bytes.as_chunks() else { return Err(ValueError::Foreign) };
    let valid = now.wall..now.wall + LIFE_MAX.0 + LIFE_MIN.0;
    Ok(claims.iter().copied().filter(|claim| valid.contains(&u64::from_be_bytes(*claim))).collect())
}
