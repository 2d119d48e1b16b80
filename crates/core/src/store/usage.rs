//! The usage of a key in the terms of a central store, and its conversion from and to a gauge.

use crate::model::algorithm::{Gauge, WindowSpan};
use crate::model::amount::Amount;
use crate::model::limit::{Algorithm, Rule};
use crate::model::time::{Nanos, Now};

/// The parts that a sliding window counts: the current tenth, and the ten before it.
pub const PARTS: usize = 11;

/// The usage of a limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StoreUsage {
    /// For a bucket, the missing tokens, 0 or more.
    Bucket(f64),
    /// For a window with one count.
    Window {
        /// The window's number, counted from the Unix epoch. For an expiring counter, it is the milliseconds until the
        /// counter ends, or 0 if none is running.
        number: u64,
        /// The tokens used in the window.
        current: u64,
    },
    /// For a sliding window.
    Sliding {
        /// The number of the current tenth.
        number: u64,
        /// The tokens used in each tenth, the newest first.
        parts: [u64; PARTS],
    },
}

/// Tokens that a bucket gets back all at once, because a lower rate has left it in debt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLapse {
    /// The time until the lapse.
    pub after: Nanos,
    /// The tokens that lapse.
    pub tokens: Amount,
}

impl StoreUsage {
    /// The usage in a gauge of the whole limit.
    pub(crate) fn of(gauge: &Gauge, rule: &Rule, now: Now) -> Self {
        let missing = (rule.whole() - gauge.level(rule, rule.whole(), now)).max(Amount::ZERO);
        match gauge {
            Gauge::Bucket(_) => Self::Bucket(missing.as_f64()),
            Gauge::Fixed(_) => Self::Window { number: gauge.stamp(rule, now), current: missing.ceil() },
            Gauge::Expiring(_) => {
                let number = gauge.span().map_or(0, |span| span.left(now).as_millis_ceil());
                Self::Window { number, current: missing.ceil() }
            }
            Gauge::Sliding(_) => {
                let mut gauge = gauge.clone();
                gauge.roll(rule, now);
                let (number, uses) = gauge.uses();
                let parts = std::array::from_fn(|ago| uses.get(ago).map_or(0, |used| used.ceil()));
                // a part is negative while a refund is ahead of its grant
                let excess = parts.iter().sum::<u64>().saturating_sub(missing.ceil());
                Self::Sliding { number, parts }.less(excess.cast_signed())
            }
        }
    }

    /// The gauge of the whole limit that has this usage at `now`.
    pub(crate) fn gauge(self, rule: &Rule, now: Now) -> Gauge {
        let mut gauge = Gauge::full(rule, rule.whole(), now);
        let used = match self {
            Self::Bucket(tokens) => Amount::from_f64(tokens),
            Self::Window { number, current } => {
                if rule.algorithm() == Algorithm::ExpiringCounter && number > 0 {
                    gauge.set_span(WindowSpan::ending_in(number, now));
                }
                Amount::tokens(current)
            }
            Self::Sliding { number, parts } => {
                let present = gauge.uses().0;
                for (ago, tokens) in (0..).zip(parts) {
                    if let Some(used) = gauge.used_in(number.saturating_sub(ago).min(present)) {
                        *used += Amount::tokens(tokens);
                    }
                }
                return gauge;
            }
        };
        gauge.set(rule, rule.whole(), now, rule.whole() - used);
        gauge
    }

    /// The usage without the newest `tokens`. A negative number adds tokens.
    pub(crate) fn less(self, tokens: i64) -> Self {
        match self {
            Self::Bucket(used) => Self::Bucket((used - tokens as f64).max(0.0)),
            Self::Window { number, current } => Self::Window { number, current: current.saturating_sub_signed(tokens) },
            Self::Sliding { number, mut parts } => {
                let mut left = tokens;
                for used in &mut parts {
                    let off = left.min(used.cast_signed());
                    *used = used.saturating_sub_signed(off);
                    left -= off;
                }
                Self::Sliding { number, parts }
            }
        }
    }
}
