//! The usage of a limit in forms that can leave the process: for snapshots, and for a node that joins.
//!
//! A bucket's gauge holds an instant of the monotonic clock, which means nothing to another process. These forms have
//! no such instant.

use bincode::{Decode, Encode};

use super::{Bucket, Expiring, Gauge, WindowSpan};
use crate::model::amount::Amount;
use crate::model::limit::{Algorithm, Rule};
use crate::model::time::{Nanos, Now};

/// The exact state of a gauge for a whole limit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Reading {
    /// The tokens that are left.
    pub level: Amount,
    /// For a window, the number of its current part. For a bucket, the milliseconds until its lapse.
    pub part: u64,
    /// For a window, the tokens used in the current part and in the earlier parts, the newest first. For a bucket with a
    /// lapse, zero and the tokens that will lapse.
    pub uses: Vec<Amount>,
}

impl Reading {
    /// Reads a gauge for the whole limit.
    #[must_use]
    pub fn of(gauge: &Gauge, rule: &Rule, now: Now) -> Self {
        let (part, uses) = gauge.uses();
        Self { level: gauge.level(rule, rule.whole(), now), part, uses: uses.to_vec() }
    }

    /// A gauge in this state.
    #[must_use]
    pub fn gauge(&self, rule: &Rule, now: Now) -> Gauge {
        if !rule.algorithm().windowed() {
            return Gauge::Bucket(Bucket::new(self.level.min(rule.whole()), now.at));
        }
        if rule.algorithm() == Algorithm::ExpiringCounter {
            return Gauge::Expiring(Expiring::new(
                WindowSpan(self.part),
                self.uses.first().copied().unwrap_or_default(),
            ));
        }
        let mut gauge = Gauge::full(rule, rule.whole(), Now { wall: rule.part_start(self.part), ..now });
        let (_, uses) = gauge.uses_mut();
        for (used, read) in uses.iter_mut().zip(&self.uses) {
            *used = *read;
        }
        gauge
    }
}

/// The usage of one key in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Used {
    /// For a bucket, the nanoseconds until it is full again. A time also preserves fractions of a token, which a number
    /// of tokens would not.
    Bucket(u64),
    /// For a window, its used tokens. The same for a bucket whose time does not fit, because it is over 584 years.
    Window {
        /// The window's number. For an expiring counter, this is its [`WindowSpan`].
        number: u64,
        /// The tokens used in that window.
        current: u64,
        /// The tokens used in the window before it.
        previous: u64,
    },
}

/// The usage of a limit whose `gauge` shows `level`.
#[must_use]
pub fn used(gauge: &Gauge, rule: &Rule, now: Now, level: Amount) -> Used {
    let missing = (rule.whole() - level).max(Amount::ZERO);
    let period = rule.window().0;
    let number = now.wall / period;
    match gauge {
        Gauge::Bucket(_) => match rule.fill().time_for(rule.whole(), missing) {
            Nanos::MAX => Used::Window { number: 0, current: missing.ceil(), previous: 0 },
            full_in => Used::Bucket(full_in.0),
        },
        Gauge::Fixed(_) => Used::Window { number: rule.part_at(now.wall), current: missing.ceil(), previous: 0 },
        Gauge::Expiring(m) => Used::Window { number: m.span.0, current: missing.ceil(), previous: 0 },
        Gauge::Sliding(m) => {
            let first = (number * period).div_ceil(rule.part());
            let present = m.used_from(rule, now, first).min(missing);
            Used::Window { number, current: present.ceil(), previous: (missing - present).ceil() }
        }
    }
}

/// A gauge for a whole limit with this usage. `None` if the usage belongs to another kind of algorithm.
#[must_use]
pub fn gauge_for(rule: &Rule, now: Now, used: Used) -> Option<Gauge> {
    let whole = rule.whole();
    let mut gauge = Gauge::full(rule, whole, now);
    match (&mut gauge, used) {
        (Gauge::Bucket(m), Used::Bucket(full_in)) => {
            *m = Bucket::new(whole - rule.fill().refilled(whole, Nanos(full_in)), now.at);
        }
        (Gauge::Bucket(m), Used::Window { current, .. }) => *m = Bucket::new(whole - Amount::tokens(current), now.at),
        (Gauge::Fixed(m), Used::Window { number, current, previous }) => m.restore(rule, number, current, previous),
        (Gauge::Sliding(m), Used::Window { number, current, previous }) => m.restore(rule, number, current, previous),
        (Gauge::Expiring(m), Used::Window { number, current, .. }) => {
            *m = Expiring::new(WindowSpan(number).at(rule, now), Amount::tokens(current));
        }
        _ => return None,
    }
    Some(gauge)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::limit::{Origin, RuleSpec};
    use crate::model::time::Instant;

    const NOON: u64 = 20_000 * 86_400_000_000_000 + 43_200_000_000_000;

    proptest! {
        /// After a restart, a node has as many tokens as it would have had without the restart, or fewer in a sliding
        /// window. The start of the monotonic clock does not matter.
        #[test]
        fn a_restart_adds_no_tokens(
            which in 0..Algorithm::ALL.len(), spent in 0..3000u64, down in 0..200_000_000_000_000u64, up in 0..86_400_000_000_000u64,
        ) {
            let algorithm = Algorithm::ALL[which];
            let mut spec = RuleSpec::new(algorithm, "1000/d".parse().expect("a rate"));
            spec.burst = (!algorithm.windowed()).then_some(1000);
            let rule = Rule::new("r", Origin::Configured, spec).expect("a rule");
            let whole = rule.whole();
            let before = Now { at: Instant::after_start(Nanos(up)), wall: NOON };
            let mut gauge = Gauge::full(&rule, whole, before);
            gauge.spend(&rule, whole, before, whole, Amount::tokens(spent));
            let kept = match used(&gauge, &rule, before, gauge.level(&rule, whole, before)) {
                Used::Bucket(full_in) => Used::Bucket(full_in.saturating_sub(down)),
                window => window,
            };
            // the new process has another monotonic clock
            let after = Now { at: Instant::after_start(Nanos(7)), wall: NOON + down };
            let restored = gauge_for(&rule, after, kept).expect("the same algorithm").level(&rule, whole, after);
            let lasting = gauge.level(&rule, whole, Now { at: Instant::after_start(Nanos(up + down)), wall: NOON + down });
            let (restored, lasting) = (restored.millionths(), lasting.millionths());
            prop_assert!(restored <= lasting + 1, "the restart added tokens: {restored}, not {lasting}");
            prop_assert!(algorithm == Algorithm::SlidingWindow || lasting - restored < 100_000, "{restored} {lasting}");
        }
    }
}
