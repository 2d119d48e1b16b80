//! Fixed and sliding windows of wall time, aligned to the Unix epoch or to a calendar.
//!
//! Used tokens are counted for each part of the window. A fixed window has one part. A sliding window counts the
//! current tenth and the ten before it. So it never grants more than the limit in any time as long as the window, and
//! tokens come back up to a tenth of the window late.

use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

/// The number of parts that a sliding window keeps: the current tenth and the ten before it.
pub const SLIDING_PARTS: usize = 11;

/// How far the wall clock may be set back before a window follows it.
///
/// If the clock is set back by less than this, or by less than one part of the window, the window stays in its current
/// part. So no window is granted twice. A larger step is taken to be the correction of a wrong clock. The window then
/// follows it, because waiting for the old time could take forever.
pub const CLOCK_TOLERANCE: Nanos = Nanos::from_secs(10);

/// Whether the part `number` of a window begins so far in the future that the window should move back to the clock,
/// instead of waiting for it. See [`CLOCK_TOLERANCE`].
pub fn is_far_ahead(rule: &Rule, number: u64, now: Now) -> bool {
    rule.part_start(number) > now.wall.saturating_add(CLOCK_TOLERANCE.0.max(rule.part()))
}

/// The parts of a sliding window. They are boxed, because most gauges don't need them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts(Box<[Amount; SLIDING_PARTS]>);

impl Default for Parts {
    fn default() -> Self {
        Self(Box::new([Amount::ZERO; SLIDING_PARTS]))
    }
}

impl AsRef<[Amount]> for Parts {
    fn as_ref(&self) -> &[Amount] {
        &self.0[..]
    }
}

impl AsMut<[Amount]> for Parts {
    fn as_mut(&mut self) -> &mut [Amount] {
        &mut self.0[..]
    }
}

/// The tokens used in the current part of a window and in the earlier parts that still count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window<U> {
    /// The number of the current part since the epoch.
    number: u64,
    /// The tokens used in each part, the current part first.
    uses: U,
}

impl<U: AsRef<[Amount]> + AsMut<[Amount]>> Window<U> {
    pub(super) const fn new(uses: U, number: u64) -> Self {
        Self { number, uses }
    }

    /// How many parts have passed since [`Self::number`].
    #[inline]
    fn passed(&self, rule: &Rule, now: Now) -> u64 {
        if self.is_current(rule, now) { 0 } else { rule.part_at(now.wall).saturating_sub(self.number) }
    }

    /// Whether the clock is in the part [`Self::number`].
    ///
    /// It almost always is. So this compares the time with the bounds of that part, which avoids the division that
    /// finding the clock's part would need.
    #[inline]
    pub(super) fn is_current(&self, rule: &Rule, now: Now) -> bool {
        (rule.part_start(self.number)..rule.part_start(self.number.saturating_add(1))).contains(&now.wall)
    }

    /// The number of the part that was current at the last change, and the tokens used in that part and in the earlier
    /// parts.
    pub(super) fn uses(&self) -> (u64, &[Amount]) {
        (self.number, self.uses.as_ref())
    }

    pub(super) fn uses_mut(&mut self) -> (u64, &mut [Amount]) {
        (self.number, self.uses.as_mut())
    }

    #[inline]
    pub(super) fn used(&self, rule: &Rule, now: Now) -> Amount {
        let uses = self.uses.as_ref();
        let still = uses.len().saturating_sub(usize::try_from(self.passed(rule, now)).unwrap_or(usize::MAX));
        // The sum is negative if a peer's refund has arrived before the grant that it refunds.
        uses[..still].iter().copied().sum::<Amount>().max(Amount::ZERO)
    }

    /// Moves to the part that the clock is in.
    #[inline]
    pub(super) fn roll(&mut self, rule: &Rule, now: Now) {
        if self.is_current(rule, now) {
            return;
        }
        let passed = self.passed(rule, now);
        let uses = self.uses.as_mut();
        if passed > 0 {
            let gone = usize::try_from(passed).unwrap_or(usize::MAX).min(uses.len());
            uses.rotate_right(gone);
            uses[..gone].fill(Amount::ZERO);
            self.number += passed;
        } else if is_far_ahead(rule, self.number, now) {
            self.number = rule.part_at(now.wall);
        }
    }

    /// Moves to the part that the clock is in, if that is an earlier one. Used tokens stay used.
    pub(super) fn move_back(&mut self, rule: &Rule, now: Now) {
        self.number = self.number.min(rule.part_at(now.wall));
    }

    /// The number of the current part.
    pub(super) fn present(&self, rule: &Rule, now: Now) -> u64 {
        self.number + self.passed(rule, now)
    }

    #[inline]
    pub(super) fn spend(&mut self, rule: &Rule, now: Now, amount: Amount) {
        self.roll(rule, now);
        self.uses.as_mut()[0] += amount;
    }

    pub(super) fn set(&mut self, rule: &Rule, now: Now, used: Amount) {
        self.roll(rule, now);
        let mut less = self.uses.as_ref().iter().copied().sum::<Amount>() - used;
        if less <= Amount::ZERO {
            return self.spend(rule, now, -less);
        }
        for part in self.uses.as_mut() {
            let off = less.min((*part).max(Amount::ZERO));
            *part -= off;
            less -= off;
        }
    }

    /// The tokens used `parts` parts ago, if the clock is `passed` parts ahead of [`Self::number`].
    fn ago(&self, parts: usize, passed: u64) -> Amount {
        let passed = usize::try_from(passed).unwrap_or(usize::MAX);
        parts.checked_sub(passed).and_then(|i| self.uses.as_ref().get(i)).copied().unwrap_or_default()
    }

    /// The time until no more than `room` tokens are used, if none are taken meanwhile.
    pub(super) fn wait_for(&self, rule: &Rule, now: Now, room: Amount) -> Nanos {
        let passed = self.passed(rule, now);
        let parts = self.uses.as_ref().len();
        let mut used = self.used(rule, now);
        if used <= room {
            return Nanos::ZERO;
        }
        for (after, i) in (1..).zip((0..parts).rev()) {
            used -= self.ago(i, passed);
            if used <= room {
                return Nanos(rule.part_start(self.number + passed + after)).since(Nanos(now.wall));
            }
        }
        Nanos::MAX
    }

    /// The tokens used since the beginning of the part with the number `first`.
    pub(super) fn used_from(&self, rule: &Rule, now: Now, first: u64) -> Amount {
        let passed = self.passed(rule, now);
        let present = self.present(rule, now);
        let parts = usize::try_from(present.saturating_sub(first).saturating_add(1)).unwrap_or(usize::MAX);
        (0..parts.min(self.uses.as_ref().len())).map(|i| self.ago(i, passed)).sum()
    }

    /// Restores the usage from a snapshot: `used` tokens in the window `number`, and `previous` tokens in the window
    /// before it.
    ///
    /// A snapshot does not say in which part a token was used. So the tokens go into the last part of their window, or
    /// into the current part if that is earlier. They then expire no sooner than they would have.
    pub(super) fn restore(&mut self, rule: &Rule, number: u64, used: u64, previous: u64) {
        let end =
            |number: u64| number.saturating_add(1).saturating_mul(rule.window().0).saturating_sub(1) / rule.part();
        for (number, tokens) in [(Some(number), used), (number.checked_sub(1), previous)] {
            let Some(number) = number else { continue };
            let ago = usize::try_from(self.number.saturating_sub(end(number))).unwrap_or(usize::MAX);
            if let Some(part) = self.uses.as_mut().get_mut(ago) {
                *part += Amount::tokens(tokens);
            }
        }
    }

    pub(super) fn keep_for(&mut self, rule: &Rule, now: Now, stamp: u64, amount: Amount) {
        self.roll(rule, now);
        let ahead = usize::try_from(stamp.saturating_sub(self.number)).unwrap_or(usize::MAX);
        let uses = self.uses.as_mut();
        // Mark the tokens as used in the part that expires when the part `stamp` begins. If `stamp` is more than a
        // window ahead, they go into the newest part, and so come free earlier.
        let position = uses.len() - ahead.min(uses.len());
        if let Some(used) = uses.get_mut(position) {
            *used += amount;
        }
    }
}
