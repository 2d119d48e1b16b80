//! The sequence of heartbeats to a central store. The daemon and the simulator both follow it.

use super::Store;
use crate::model::time::{Nanos, Now};
use crate::store::{BEAT_EVERY, PROBE_EVERY, Presences};

/// After this many late replies in a row, a starting node no longer waits for the store before it grants.
const LATE_MAX: u32 = 3;

/// The heartbeats on one connection.
#[derive(Debug, Default)]
pub struct Heartbeats {
    /// How many have failed in a row.
    lost: u32,
    /// Whether the store was up when the last one was sent.
    was_up: bool,
}

impl Heartbeats {
    /// Must precede each heartbeat.
    pub fn begin(&mut self, store: Store<'_>) {
        self.was_up = store.status().is_up;
    }

    /// Takes a reply. Returns true if the store counts as up again because of it.
    pub fn handle_reply(&mut self, store: Store<'_>, reply: Presences, now: Now) -> bool {
        self.lost = 0;
        store.note_heartbeat(reply, now)
    }

    /// Notes a heartbeat that has failed, or whose reply `is_late`. Returns how many were lost in a row. The caller must
    /// also call [`Store::note_failure`].
    pub fn note_lost(&mut self, store: Store<'_>, is_late: bool, now: Now) -> u32 {
        self.lost += 1;
        // a single late reply is no failure, because the first request also loads the scripts
        if !is_late || self.lost >= LATE_MAX {
            store.stop_holding_back(now);
        }
        self.lost
    }

    /// The time until the next heartbeat. If the store has just come back, the other nodes must soon learn that this node
    /// asks it.
    #[must_use]
    pub fn pause(&self, store: Store<'_>) -> Nanos {
        if self.was_up && store.status().is_up { BEAT_EVERY } else { PROBE_EVERY }
    }
}
