//! Limits how often membership begins an exchange in a large cluster.
//!
//! Chitchat begins three in each round, and each lists all nodes. Its interval can't change while it runs, so this node
//! leaves exchanges out instead.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::watchdog::POLL_INTERVAL;

/// The time between two exchanges, for each peer. So the bytes per second don't depend on the number of peers. A node with
/// up to four peers skips no exchange. Among 50 nodes, one exchange a second is a quarter of an idle node's work.
const GAP_PER_PEER: Duration = Duration::from_millis(18);
/// The longest time between two exchanges. With a longer one, chitchat would take most nodes for dead.
const GAP_MAX: Duration = Duration::from_secs(1);
/// The longest time between two exchanges while an update spreads. It then reaches a hundred nodes within two seconds.
const BUSY_GAP_MAX: Duration = Duration::from_millis(160);
/// How long an update is assumed to take until all nodes have it, and how long a new connection delays updates.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// Decides when an exchange may begin.
#[derive(Default)]
pub(crate) struct Pacing(Mutex<Times>);

#[derive(Default)]
struct Times {
    /// When each event last happened.
    updated: Option<Instant>,
    connected: Option<Instant>,
    /// When the next exchange may begin. Exchanges begin in rounds, so this may be up to a round ago.
    next: Option<Instant>,
}

impl Pacing {
    /// Notes that a node has come or gone, or has published something.
    pub(crate) fn note_update(&self, now: Instant) {
        self.0.lock().updated = Some(now);
    }

    /// Notes a new connection. While many nodes start, the CPU is needed for their handshakes, so updates don't
    /// speed the exchanges up.
    pub(crate) fn note_connection(&self, now: Instant) {
        self.0.lock().connected = Some(now);
    }

    /// Returns whether a node with that many peers may begin an exchange now.
    pub(crate) fn may_begin(&self, peers: usize, now: Instant) -> bool {
        let Times { updated, connected, next } = &mut *self.0.lock();
        let is_recent = |at: &Option<Instant>| at.is_some_and(|at| now - at < BUSY_FOR);
        let longest = if is_recent(updated) && !is_recent(connected) { BUSY_GAP_MAX } else { GAP_MAX };
        let gap = (GAP_PER_PEER * peers as u32).min(longest);
        let round_began = now.checked_sub(POLL_INTERVAL).unwrap_or(now);
        let due = next.map_or(round_began, |next| next.max(round_began));
        if due <= now {
            *next = Some(due + gap);
        }
        due <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_node_begins_fewer_exchanges_in_a_larger_cluster() {
        let begun_in_two_seconds = |peers, has_updates, has_connected| {
            let (pacing, start) = (Pacing::default(), Instant::now());
            if has_updates {
                pacing.note_update(start);
            }
            if has_connected {
                pacing.note_connection(start);
            }
            (0..24).filter(|n| pacing.may_begin(peers, start + POLL_INTERVAL * (n / 3))).count()
        };
        assert_eq!([4, 10, 50, 100].map(|peers| begun_in_two_seconds(peers, false, false)), [24, 12, 3, 3]);
        assert_eq!([4, 100].map(|peers| begun_in_two_seconds(peers, true, false)), [24, 13]);
        assert_eq!([4, 100].map(|peers| begun_in_two_seconds(peers, true, true)), [24, 3]);
    }
}
