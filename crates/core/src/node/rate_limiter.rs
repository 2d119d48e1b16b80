//! One limit in one process: a [`Node`] without peers, which needs no driver.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::cluster::view::ReplicaId;
use crate::model::decision::{Check, CheckError, Decision, LimitRef};
use crate::model::limit::rate::Rate;
use crate::model::limit::{Algorithm, Limit, LimitError, Limits, RuleSpec};
use crate::model::pace::Pace;
use crate::model::time::{Nanos, Now};
use crate::node::{Attempt, Node, NodeConfig, Outbox};

const LIMIT: &str = "default";
const MAX_KEYS_DEFAULT: usize = 1_000_000;
const SHARDS_MAX: usize = 64;
/// Only the interval of the ticks matters without peers.
const PACE: Pace =
    Pace { interval: Nanos::from_millis(10), stale_after: Nanos::SECOND, forget_after: Nanos::from_secs(60) };

/// A rate limiter for one process. Each key, such as a user or an address, has its own tokens.
///
/// Threads can share it. The [crate's page](crate) has an example.
#[derive(Debug)]
pub struct RateLimiter {
    node: Node,
    /// The time of the last tick, in nanoseconds.
    last_tick: AtomicU64,
}

impl RateLimiter {
    /// Makes a limiter for up to a million keys. It is a token bucket, or a calendar window for a rate such as
    /// `1000/month`.
    ///
    /// Its hash function has no secret. If strangers choose the keys, use [`Self::with_rule`], so that they can't slow
    /// the table down with keys that collide.
    ///
    /// # Errors
    /// [`LimitError`].
    pub fn new(rate: Rate) -> Result<Self, LimitError> {
        Self::with_rule(RuleSpec::new(Algorithm::default_for(rate), rate), MAX_KEYS_DEFAULT, [0; 16])
    }

    /// Makes a limiter with any algorithm and burst. `hash_key` should be random.
    ///
    /// Beyond `max_keys`, it forgets the keys that have the most tokens left.
    ///
    /// # Errors
    /// [`LimitError`].
    pub fn with_rule(rule: RuleSpec, max_keys: usize, hash_key: [u8; 16]) -> Result<Self, LimitError> {
        let limits = Limits::new([Limit::new(LIMIT, rule, &[])?])?;
        let replica = ReplicaId { node: "local".into(), incarnation: 1 };
        let config = NodeConfig { replica, hash_key, max_keys, shards_max: SHARDS_MAX, clustered: false, pace: PACE };
        Ok(Self { node: Node::new(config, limits), last_tick: AtomicU64::new(0) })
    }

    /// Takes `cost` tokens of `key`, if it has them. A cost of 0 only reads what is left.
    ///
    /// `now` is the time since any fixed instant. For windows that follow the calendar, that is the Unix epoch. A time
    /// that goes back gives no tokens.
    ///
    /// # Errors
    /// [`CheckError`] if the key is empty or too long, or the cost is out of range.
    pub fn check(&self, key: &str, cost: u64, now: Duration) -> Result<Decision, CheckError> {
        let last_tick = Nanos(self.last_tick.load(Relaxed));
        let time = Nanos::from(now).max(last_tick);
        let is_tick_due = time.since(last_tick) >= PACE.interval;
        if is_tick_due && self.last_tick.compare_exchange(last_tick.0, time.0, Relaxed, Relaxed).is_ok() {
            // this drops idle keys
            self.node.tick(Now::at(time), &mut NoPeers);
        }
        let check = Check { limit: LimitRef::Named(LIMIT), key, cost, priority: "normal" };
        self.node.check(&check, Now::at(time), Attempt::First)
    }
}

/// The outbox of a node that has no peers, and at which no request waits.
struct NoPeers;

impl Outbox for NoPeers {
    fn send(&mut self, _: &ReplicaId, _: Vec<u8>) {}

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A monotonic clock, and the Unix time.
    const STARTS: [Duration; 2] = [Duration::ZERO, Duration::from_secs(1_800_000_000)];

    #[test]
    fn each_algorithm_grants_its_rate_after_a_long_pause_and_nothing_when_the_time_goes_back() {
        for algorithm in Algorithm::ALL {
            for start in STARTS {
                let limiter =
                    RateLimiter::with_rule(RuleSpec::new(algorithm, "5/s".parse().unwrap()), 10, [1; 16]).unwrap();
                let granted = |second| {
                    let now = start + Duration::from_secs(second);
                    (0..8).filter(|_| limiter.check("k", 1, now).unwrap().allowed).count()
                };
                assert_eq!([0, 0, 3600, 60, 3602].map(granted), [5, 0, 5, 0, 5], "{algorithm:?} from {start:?}");
            }
        }
    }

    #[test]
    fn checks_drop_the_keys_that_are_idle() {
        for start in STARTS {
            let limiter = RateLimiter::new("5/s".parse().unwrap()).unwrap();
            limiter.check("idle", 1, start).unwrap();
            for tenth in 0..1200 {
                limiter.check("busy", 1, start + Duration::from_millis(100 * tenth)).unwrap();
            }
            let keys: usize = limiter.node.table().each_shard().map(|shard| shard.len()).sum();
            assert_eq!(keys, 1, "from {start:?}");
        }
    }
}
