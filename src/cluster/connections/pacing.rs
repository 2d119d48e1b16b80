//! Limits how often membership begins an exchange in a large cluster.
//!
//! Chitchat begins three in each round, and each lists all nodes. Its interval can't change while it runs, so this node
//! leaves exchanges out instead.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A node with at most this many peers skips no exchange.
pub(crate) const FEW_PEERS: usize = 4;
/// The time between two exchanges while an update spreads. It is a little less than a round.
const BUSY_GAP: Duration = Duration::from_millis(90);
/// How long an update is assumed to take until all nodes have it.
const BUSY_FOR: Duration = Duration::from_secs(3);
/// The time between two exchanges at rest, for each peer. So the bytes per second don't depend on the number of peers.
const GAP_PER_PEER: Duration = Duration::from_millis(10);
/// The longest time between two exchanges. With a longer one, chitchat would take most nodes for dead.
const GAP_MAX: Duration = Duration::from_secs(1);

/// The time of the last update, and the time at which the last exchange began.
#[derive(Default)]
pub(crate) struct Pacing(Mutex<(Option<Instant>, Option<Instant>)>);

impl Pacing {
    /// Notes that a node has come or gone, or has published something.
    pub(crate) fn note_update(&self, now: Instant) {
        self.0.lock().0 = Some(now);
    }

    /// Returns whether a node with that many peers may begin an exchange now.
    pub(crate) fn may_begin(&self, peers: usize, now: Instant) -> bool {
        let (news, begun) = &mut *self.0.lock();
        let is_busy = news.is_some_and(|at| now - at < BUSY_FOR);
        let gap = if is_busy { BUSY_GAP } else { (GAP_PER_PEER * peers as u32).clamp(BUSY_GAP, GAP_MAX) };
        let may_begin = peers <= FEW_PEERS || begun.is_none_or(|at| now - at >= gap);
        if may_begin {
            *begun = Some(now);
        }
        may_begin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_at_rest_begins_fewer_exchanges_in_a_larger_cluster() {
        let begun_in_a_second = |peers, has_news| {
            let (pacing, start) = (Pacing::default(), Instant::now());
            if has_news {
                pacing.note_update(start);
            }
            (0..30).filter(|n| pacing.may_begin(peers, start + Duration::from_millis(n / 3 * 100))).count()
        };
        assert_eq!([4, 10, 50, 100].map(|peers| begun_in_a_second(peers, false)), [30, 10, 2, 1]);
        assert_eq!([4, 100].map(|peers| begun_in_a_second(peers, true)), [30, 10]);
    }
}
