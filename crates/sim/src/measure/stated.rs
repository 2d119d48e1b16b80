//! Compares the bounds that nodes state for a limit with how far it was really exceeded.

use spillgate_core::time::Nanos;

use crate::scenario::KeyIndex;

/// A moment at which a key exceeded its limit by more than any node stated.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Uncovered {
    /// When it happened.
    pub at: Nanos,
    /// The key.
    pub key: KeyIndex,
    /// How far the limit was exceeded, in tokens.
    pub over: f64,
    /// The highest bound stated around that time, in tokens.
    pub stated: f64,
}

/// One sample: the highest bound that any node stated.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    at: Nanos,
    tokens: f64,
}

/// The bounds stated for one limit, and how far keys exceeded it.
///
/// Nodes state their bounds only when they are sampled. What happens between two samples is compared with the higher of
/// the two.
#[derive(Clone, Debug, Default)]
pub struct Stated {
    before: Sample,
    present: Option<Sample>,
    /// The largest excess between the two samples, and the largest since the present one, unless the earlier sample
    /// covers them.
    between: Option<Uncovered>,
    since: Option<Uncovered>,
}

impl Stated {
    /// Adds the bound that one node states. The first one of a sample returns the excess that the last two samples do
    /// not cover.
    pub fn state(&mut self, at: Nanos, tokens: f64) -> Option<Uncovered> {
        let mut uncovered = None;
        if self.present.is_none_or(|present| present.at != at) {
            uncovered = self.uncovered();
            self.before = self.present.unwrap_or_default();
            self.between = self.since.take();
            self.present = Some(Sample { at, ..Sample::default() });
        }
        if let Some(present) = &mut self.present {
            present.tokens = present.tokens.max(tokens);
        }
        uncovered
    }

    /// Whether any node has stated a bound.
    #[must_use]
    pub const fn has_bound(&self) -> bool {
        self.present.is_some()
    }

    /// A key has exceeded its limit by `over` tokens.
    pub fn admitted(&mut self, at: Nanos, key: KeyIndex, over: f64) {
        let Some(Sample { tokens: stated, .. }) = self.present else { return };
        if over > stated && self.since.is_none_or(|worst| over > worst.over) {
            self.since = Some(Uncovered { at, key, over, stated });
        }
    }

    /// The largest excess between the last two samples that neither of them covers.
    #[must_use]
    pub fn uncovered(&self) -> Option<Uncovered> {
        let present = self.present?.tokens;
        self.between
            .filter(|worst| worst.over > present)
            .map(|worst| Uncovered { stated: worst.stated.max(present), ..worst })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Nanos {
        Nanos::from_millis(ms)
    }

    /// The nodes state 5 tokens. After 100 ms a key is `over`, and then the nodes state `later`.
    fn after(over: f64, later: f64) -> Option<f64> {
        let mut stated = Stated::default();
        assert_eq!(stated.state(ms(0), 5.0), None);
        assert_eq!(stated.state(ms(0), 1.0), None);
        stated.admitted(ms(100), 3, over);
        assert_eq!(stated.state(ms(200), later), None);
        let found = stated.uncovered();
        assert_eq!(stated.state(ms(300), 99.0), found);
        found.map(|found| found.over)
    }

    #[test]
    fn the_larger_of_two_sampled_bounds_covers_the_overshoot_between_them() {
        assert_eq!(after(5.0, 0.0), None, "the earlier one");
        assert_eq!(after(6.0, 0.0), Some(6.0));
        assert_eq!(after(6.0, 6.0), None, "the later one");
    }
}
