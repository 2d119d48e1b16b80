//! What follows from a request that has failed: whether Redis counts as down, and what operators are told.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use spillgate_core::internals::store::Load;
use tokio::time::Instant;

use super::{Outcome, RedisError, Session};

/// An error is reported once Redis has given it to this many requests.
const REPEATED: u32 = 3;
/// An error is forgotten after this time without one.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// The recent failures of requests.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// When a timeout was last counted against Redis.
    timed_out: Option<Instant>,
    last_error: Option<(RedisError, Instant)>,
    /// How many errors have come since the last long pause between two.
    errors: u32,
}

impl Failures {
    /// The error that Redis keeps giving to requests, although it replies to heartbeats.
    pub fn repeated_error(&self) -> Option<&RedisError> {
        if self.errors >= REPEATED { self.recent_error() } else { None }
    }

    /// Forgets the errors, because they belong to an outage. That is reported by itself.
    pub fn note_outage(&mut self) {
        self.last_error = None;
    }

    fn recent_error(&self) -> Option<&RedisError> {
        self.last_error.as_ref().filter(|(_, at)| at.elapsed() < REMEMBERED_FOR).map(|(error, _)| error)
    }

    /// Returns whether the error has just become a repeated one.
    fn note_error(&mut self, error: &RedisError) -> bool {
        self.errors = if self.recent_error().is_some() { self.errors.saturating_add(1) } else { 1 };
        self.last_error = Some((error.clone(), Instant::now()));
        self.errors == REPEATED
    }
}

impl Session {
    /// Notes that a request, a heartbeat or an attempt to connect has failed, and logs what is new about that.
    pub(super) fn note_failure(&self, error: &RedisError) {
        let text = error.to_string();
        let before = self.redis.last_error.lock().replace(text.clone());
        if self.store().note_failure() {
            tracing::warn!(error = text, "Redis fails: not asked until it answers again");
        } else if !self.store().status().is_up && before.as_ref() != Some(&text) {
            tracing::warn!(error = text, "Redis is not available");
        }
    }

    /// The load for a request that has just `sent` so many queries. One large request does not make it full, so that it sees
    /// a reset at once.
    pub(super) fn load(&self, sent: usize) -> Load {
        match Load::of(self.redis.under_way.load(Relaxed), self.redis.target.queries_in_time() + sent) {
            // Redis is slower than assumed, for example because many nodes send it a flood
            Load::Queued if self.redis.patience.is_slow() => Load::Full,
            load => load,
        }
    }

    /// Notes that the request which was `sent` at that instant has got no reply in time.
    pub(super) fn note_timeout(&self, sent: Instant) {
        self.redis.outcomes.count(Outcome::Timeout);

        // One short pause delays all requests under way. That is a single failure, however many they are.
        let mut failures = self.redis.failures.lock();
        if failures.timed_out.is_none_or(|last| last <= sent) {
            failures.timed_out = Some(Instant::now());
            drop(failures);
            self.note_failure(&RedisError::Timeout(self.redis.target.timeout));
        }
    }

    /// Notes the error that Redis has given to a request. `has_several_keys` is true if its call can be split.
    pub(super) fn note_error(&self, error: &RedisError, has_several_keys: bool) {
        if has_several_keys && matches!(error, RedisError::CrossSlot(_)) {
            return self.redis.has_slots.store(true, Relaxed);
        }

        self.redis.outcomes.count(Outcome::Error);
        if !matches!(error, RedisError::Unreachable(_)) && self.redis.failures.lock().note_error(error) {
            tracing::warn!(error = error.to_string(), "Redis rejects requests: this node decides those by itself");
        }

        // Redis still decides for all other keys
        if !matches!(error, RedisError::Foreign(_)) {
            self.note_failure(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_error_is_reported_from_its_third_time_until_a_minute_without_it() {
        let mut failures = Failures::default();
        for _ in 0..2 {
            assert_eq!([(); 4].map(|()| failures.note_error(&RedisError::Reply)), [false, false, true, false]);
            assert_eq!(failures.repeated_error(), Some(&RedisError::Reply));

            tokio::time::advance(REMEMBERED_FOR).await;
            assert_eq!(failures.repeated_error(), None);
        }
    }
}
