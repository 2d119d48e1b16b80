//! A circuit breaker, which says whether the node should ask the store.

/// After this many failures in a row, the node stops asking the store until enough heartbeats have succeeded.
const FAILURES_MAX: u32 = 3;
/// The number of heartbeats in a row that must succeed before the node asks the store again.
///
/// They take about 300 ms. In that time, every node tells the store what it has granted without it. Otherwise, the
/// first node that asks would get tokens that others have spent.
const HEARTBEATS_LEAST: u32 = 6;
/// If the node has not finished syncing its changes to the store, it waits for at most this many heartbeats, which
/// take about 2 s.
const HEARTBEATS_MOST: u32 = 40;

/// How well the store has responded.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    is_up: bool,
    /// The failures in a row.
    failures: u32,
    /// The heartbeats that have succeeded in a row.
    heartbeats: u32,
}

impl Breaker {
    /// Whether the node should ask the store.
    pub const fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether the store responds to heartbeats, so that the node can tell it what was granted without it.
    pub const fn is_reachable(&self) -> bool {
        self.heartbeats > 0
    }

    /// Whether the store is down, and responds to no heartbeats either.
    pub const fn is_away(&self) -> bool {
        !self.is_up && !self.is_reachable()
    }

    /// Notes that the store has responded to a request.
    pub const fn note_response(&mut self) {
        self.failures = 0;
    }

    /// Notes that a request or a heartbeat has failed.
    pub const fn note_failure(&mut self) {
        self.heartbeats = 0;
        self.failures = self.failures.saturating_add(1);
        self.is_up &= self.failures < FAILURES_MAX;
    }

    /// Stops the requests until enough heartbeats have succeeded, because the next server may be another one.
    pub const fn begin_again(&mut self) {
        self.is_up = false;
        self.heartbeats = 0;
    }

    /// Notes that a heartbeat has succeeded. `has_synced` says whether the node has told the store what it did
    /// without it.
    pub const fn note_heartbeat(&mut self, has_synced: bool) {
        self.heartbeats = self.heartbeats.saturating_add(1);
        let needed = if has_synced { HEARTBEATS_LEAST } else { HEARTBEATS_MOST };
        if !self.is_up && self.heartbeats >= needed {
            self.is_up = true;
            self.failures = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(breaker: &mut Breaker, times: u32) {
        (0..times).for_each(|_| breaker.note_heartbeat(true));
    }

    #[test]
    fn the_breaker_opens_after_failures_and_closes_after_heartbeats() {
        let breaker = &mut Breaker::default();
        assert!(!breaker.is_up(), "not before it has been seen");
        beat(breaker, HEARTBEATS_LEAST - 1);
        assert!(!breaker.is_up() && breaker.is_reachable());
        beat(breaker, 1);
        assert!(breaker.is_up());

        for _ in 1..FAILURES_MAX {
            breaker.note_failure();
            assert!(breaker.is_up());
        }

        breaker.note_response();
        for _ in 0..FAILURES_MAX {
            assert!(breaker.is_up(), "a success in between resets the count");
            breaker.note_failure();
        }
        assert!(!breaker.is_up());
        breaker.note_response();
        assert!(!breaker.is_up(), "a late response does not close it");

        beat(breaker, HEARTBEATS_LEAST - 1);
        breaker.note_failure();
        assert!(!breaker.is_reachable());
        beat(breaker, HEARTBEATS_LEAST - 1);
        assert!(!breaker.is_up(), "in a row");
        beat(breaker, 1);
        assert!(breaker.is_up());
    }
}
