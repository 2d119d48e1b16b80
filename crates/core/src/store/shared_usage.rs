//! The usage in a key's value in Memcached.
//!
//! It has the used tokens and their time. A node reads it under the rule that the key has now. If it was written under
//! another rate, nobody knows when the rate has changed. The key then gets the better of the two refills.

use bincode::{Decode, Encode};

use super::StoreLapse;
use crate::model::algorithm::{CLOCK_TOLERANCE, Gauge, WindowSpan};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};

/// The tokens that a key has used under one rule. All times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SharedUsage {
    /// The time of the last change.
    wall: u64,
    /// The used tokens at that time, in millionths. For a sliding window, those of each part, the newest first.
    used: Vec<i64>,
    /// For how many more milliseconds the window of an expiring counter ran then. For a bucket, the
    /// milliseconds until its lapse.
    window_left: u64,
    /// The tokens and the period of the rate at the last change.
    rate: (u64, u64),
    /// When all tokens are back. That is sooner than under that rate if a lower rate has left a bucket in debt.
    full_at: u64,
    /// The time of the last reset.
    pub(crate) reset_at: u64,
    /// See [`super::SharedCount::kept_until`].
    pub(super) kept_until: u64,
}

impl SharedUsage {
    pub(super) fn is_valid(&self) -> bool {
        self.used.iter().all(|used| *used >= 0)
    }

    /// The time at which to decide. It does not go back if the last writer's clock was slightly ahead, because that
    /// would refill a bucket twice.
    pub(crate) fn time(&self, now: Now) -> Now {
        let ahead = Nanos(self.wall).since(Nanos(now.wall));
        if ahead <= CLOCK_TOLERANCE { Now { wall: now.wall + ahead.0, ..now } } else { now }
    }

    /// Whether the count was last changed under the rate of `rule`.
    pub(crate) fn has_rate_of(&self, rule: &Rule) -> bool {
        self.rate == rate_of(rule)
    }

    /// The gauge of the whole limit under `rule`.
    pub(crate) fn gauge(&self, rule: &Rule, now: Now) -> Gauge {
        let whole = rule.whole();
        let may_lapse = !self.has_rate_of(rule) || !rule.algorithm().windowed();
        if may_lapse && self.full_at <= now.wall {
            return Gauge::full(rule, whole, now);
        }

        let then = Now { at: Instant::after_start(Nanos::ZERO), wall: self.wall.min(now.wall) };
        let parts = self.used.iter().copied().map(Amount::from_millionths);
        let used: Amount = parts.clone().sum();
        let mut gauge = Gauge::full(rule, whole, then);
        if self.window_left > 0 {
            gauge.set_span(WindowSpan::ending_in(self.window_left, then));
        } else if used > Amount::SLACK {
            gauge.set_span(WindowSpan::default().begun(rule, then));
        }
        if matches!(gauge, Gauge::Sliding(_)) {
            for (number, used) in (0..=gauge.uses().0).rev().zip(parts) {
                if let Some(part) = gauge.used_in(number) {
                    *part = used;
                }
            }
        } else {
            gauge.set(rule, whole, then, whole - used);
        }

        if rule.algorithm().windowed() {
            gauge.roll(rule, now);
            return gauge;
        }

        // a bucket runs on the node's own clock, which began after `then`
        let mut level = gauge.level(rule, whole, Now { at: then.at.plus(Nanos(now.wall - then.wall)), ..now });
        if !self.has_rate_of(rule) {
            let left = (self.full_at - now.wall) as f64 / (self.full_at - then.wall) as f64;
            level = level.max(whole - Amount::from_millionths((used.millionths() as f64 * left) as i64));
        } else if self.lapses_in(now) == Some(Nanos::ZERO) {
            level = level.max(whole - rule.fill().refilled(whole, self.full_in(now)));
        }
        gauge.set(rule, whole, now, level);
        gauge
    }

    /// The time until all tokens are back.
    pub(super) const fn full_in(&self, now: Now) -> Nanos {
        Nanos(self.full_at.saturating_sub(now.wall))
    }

    /// The time until the lapse that a bucket had at its last change.
    fn lapses_in(&self, now: Now) -> Option<Nanos> {
        let at = Nanos(self.wall).plus(Nanos::from_millis(self.window_left));
        (self.window_left > 0).then(|| at.since(Nanos(now.wall)))
    }

    /// The lapse of a bucket that has this `gauge` now. It gets one if a lower rate has left it in debt.
    pub(crate) fn lapse(&self, gauge: &Gauge, rule: &Rule, now: Now) -> StoreLapse {
        let whole = rule.whole();
        let missing = whole - gauge.level(rule, whole, now);
        let full_in = self.full_in(now);

        let earlier = self.lapses_in(now).filter(|after| *after > Nanos::ZERO && self.has_rate_of(rule));
        let has_lapse = earlier.is_some() || !whole.covers(missing);
        let tokens = if has_lapse { missing - rule.fill().refilled(whole, full_in) } else { Amount::ZERO };
        StoreLapse { after: earlier.unwrap_or(full_in), tokens }
    }

    /// Takes the state of `gauge`, which is full in that time. A bucket may have a lapse before, after `lapses_in`.
    pub(crate) fn set(&mut self, mut gauge: Gauge, rule: &Rule, full_in: Nanos, lapses_in: Nanos, now: Now) {
        let whole = rule.whole();
        gauge.roll(rule, now);
        let total = [whole - gauge.level(rule, whole, now)];
        let parts = if matches!(gauge, Gauge::Sliding(_)) { gauge.uses().1 } else { &total };
        self.used = parts.iter().map(|used| used.millionths().max(0)).collect();
        self.wall = now.wall;
        self.window_left = gauge.span_left(now).max(lapses_in).as_millis_ceil();
        self.rate = rate_of(rule);
        self.full_at = now.wall.saturating_add(full_in.0);
        self.kept_until = self.kept_until.max(self.full_at).max(now.wall.saturating_add(rule.window_at(now.wall).0));
    }
}

fn rate_of(rule: &Rule) -> (u64, u64) {
    (rule.rate().tokens(), rule.rate().period().0)
}
