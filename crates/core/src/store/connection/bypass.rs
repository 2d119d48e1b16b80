//! Whether a node *bypasses* the store: it decides requests by itself, although the store should always decide.
//!
//! The store may lack those grants, and would grant their tokens again at a node that still reaches it. So a node tells
//! its peers while it bypasses the store. They then grant only what their slices allow too.

use crate::model::time::{Instant, Nanos};

/// A bypass lasts for this long after the last failure, so that the store has got what the node owes.
const SYNCED_WITHIN: Nanos = Nanos::SECOND;

/// The bypasses of this node and of its peers.
#[derive(Debug, Default)]
pub(super) struct Bypass {
    /// Whether a request has failed since the last tick.
    has_failed: bool,
    /// When this node's bypass ends.
    until: Option<Instant>,
    /// Whether a live peer bypasses the store.
    pub is_at_peer: bool,
}

impl Bypass {
    pub const fn is_own(&self) -> bool {
        self.has_failed || self.until.is_some()
    }

    /// Notes that the node decides a request which the store may not get. Returns whether that begins a bypass.
    pub const fn note_failure(&mut self) -> bool {
        let is_new = !self.is_own();
        self.has_failed = true;
        is_new
    }

    /// Ends the bypass if the store `is_up`, and has had time to catch up.
    pub fn tick(&mut self, is_up: bool, now: Instant) {
        if std::mem::take(&mut self.has_failed) || self.until.is_some() && !is_up {
            self.until = Some(now.plus(SYNCED_WITHIN));
        }
        self.until.take_if(|until| now >= *until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bypass_begins_with_a_failure_and_ends_a_second_after_the_store_is_back() {
        let mut bypass = Bypass::default();
        let after_tick = |bypass: &mut Bypass, is_up, millis| {
            bypass.tick(is_up, Instant::START.plus(Nanos::from_millis(millis)));
            bypass.is_own()
        };
        assert!(!after_tick(&mut bypass, false, 0), "a starting node has granted nothing");

        assert_eq!([bypass.note_failure(), bypass.note_failure()], [true, false]);
        assert!(after_tick(&mut bypass, true, 50) && after_tick(&mut bypass, false, 5000));
        assert!(after_tick(&mut bypass, true, 5999) && !after_tick(&mut bypass, true, 6000));
    }
}
