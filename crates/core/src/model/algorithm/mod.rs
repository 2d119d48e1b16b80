//! The rate limiting algorithms: buckets, windows, and the expiring counter.
//!
//! A [`Gauge`] counts the tokens of one key, either for the whole limit or for a *slice*, which is one node's part of
//! the limit. Its *level* is the tokens that are left, and is negative for a debt. The capacity is passed with every
//! call, because it changes when nodes lend each other *pieces* of their slices. However a limit is divided, the gauges
//! of its slices together never grant more than one gauge for the whole limit.
//!
//! A window counts its used tokens in *parts*: intervals of wall time whose tokens expire together. A fixed window has
//! one part for each period, and a sliding window has ten. Parts are numbered, so that nodes can name them in messages.

mod bucket;
mod counter;
#[cfg(test)]
mod tests;
pub mod usage;
mod window;

pub use bucket::Bucket;
pub use counter::{Expiring, WindowSpan};
pub use window::{CLOCK_TOLERANCE, Parts, Window, is_far_ahead};

use crate::model::amount::Amount;
use crate::model::limit::{Algorithm, Rule};
use crate::model::time::{Nanos, Now};

/// The deepest debt that a message to a peer states.
///
/// [`Gauge::level`] stops at this debt too, except for a fixed or a calendar window. The usage of those may be billed,
/// so it must stay exact.
pub(crate) const DEBT_MAX: Amount = Amount::from_millionths(1 << 61);

/// Counts the tokens in a slice, or in a whole limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gauge {
    /// Token bucket and leaky bucket.
    Bucket(Bucket),
    /// Fixed window and calendar window: one part as long as the window.
    Fixed(Window<[Amount; 1]>),
    /// Sliding window: the current tenth of the window and the ten tenths before it.
    Sliding(Window<Parts>),
    /// Expiring counter: one part that begins with the first grant. A [`WindowSpan`] serves as the part's number.
    Expiring(Expiring),
}

impl Gauge {
    /// The gauge of a full slice.
    #[must_use]
    pub fn full(rule: &Rule, capacity: Amount, now: Now) -> Self {
        match rule.algorithm() {
            Algorithm::TokenBucket | Algorithm::LeakyBucket => Self::Bucket(Bucket::new(capacity, now.at)),
            Algorithm::FixedWindow | Algorithm::CalendarWindow | Algorithm::Concurrency => {
                Self::Fixed(Window::new([Amount::ZERO], rule.part_at(now.wall)))
            }
            Algorithm::SlidingWindow => Self::Sliding(Window::new(Parts::default(), rule.part_at(now.wall))),
            Algorithm::ExpiringCounter => Self::Expiring(Expiring::default()),
        }
    }

    /// The tokens in a slice of `capacity` now. Negative if the slice is in debt.
    #[must_use]
    #[inline(always)]
    pub fn level(&self, rule: &Rule, capacity: Amount, now: Now) -> Amount {
        let level = match self {
            Self::Bucket(m) => m.level(rule.fill(), capacity, now.at),
            Self::Fixed(m) => return capacity - m.used(rule, now),
            Self::Sliding(m) => capacity - m.used(rule, now),
            Self::Expiring(m) => capacity - m.used(now),
        };
        level.max(-DEBT_MAX)
    }

    /// [`Self::level`] for debug assertions. `None` in a release build, and wherever the level does not follow each change
    /// exactly: in a very deep debt, after a refund that has overtaken its grant, and while no expiring counter runs.
    #[inline]
    pub(crate) fn exact_level(&self, rule: &Rule, capacity: Amount, now: Now) -> Option<Amount> {
        if !cfg!(debug_assertions) {
            return None;
        }

        let has_exact_uses = self.uses().1.iter().all(|used| (Amount::ZERO..DEBT_MAX).contains(used));
        let is_running = self.span().is_none_or(|span| span.left(now) > Nanos::ZERO);
        let level = self.level(rule, capacity, now);
        (has_exact_uses && is_running && level > -DEBT_MAX).then_some(level)
    }

    /// Moves a window forward to the part that the wall clock is in. Does nothing for a bucket.
    ///
    /// A fixed or sliding window moves back only if the clock is before the start of the window's current part by more
    /// than both [`CLOCK_TOLERANCE`] and the length of a part. Its used tokens move with it and stay used.
    pub fn roll(&mut self, rule: &Rule, now: Now) {
        match self {
            Self::Bucket(_) => {}
            Self::Fixed(m) => m.roll(rule, now),
            Self::Sliding(m) => m.roll(rule, now),
            Self::Expiring(m) => m.roll(rule, now),
        }
    }

    /// Moves a window back to the part that the wall clock is in. Unlike `roll`, it does so however little the clock
    /// was set back.
    pub fn move_back(&mut self, rule: &Rule, now: Now) {
        match self {
            Self::Bucket(_) | Self::Expiring(_) => {}
            Self::Fixed(m) => m.move_back(rule, now),
            Self::Sliding(m) => m.move_back(rule, now),
        }
    }

    /// The time until the window of an expiring counter ends. Zero if none is running.
    #[must_use]
    #[inline]
    pub fn span_left(&self, now: Now) -> Nanos {
        self.span().map_or(Nanos::ZERO, |span| span.left(now))
    }

    /// Whether this gauge of a whole limit has used tokens that apply at `now`. That is false if they have expired, or
    /// if their window has not begun yet.
    #[must_use]
    pub fn counts_at(&self, rule: &Rule, now: Now) -> bool {
        let has_begun = match self.span() {
            Some(span) => !span.is_too_far(rule, now),
            None => self.uses().0 <= rule.part_at(now.wall),
        };
        has_begun && self.level(rule, rule.whole(), now) < rule.whole()
    }

    /// Takes `amount`, even if the slice holds less. `level` must be what [`Self::level`] returns for `now`.
    #[inline(always)]
    pub fn spend(&mut self, rule: &Rule, capacity: Amount, now: Now, level: Amount, amount: Amount) {
        match self {
            Self::Bucket(m) => m.spend(rule.fill(), capacity, now.at, level, amount),
            Self::Fixed(m) => m.spend(rule, now, amount),
            Self::Sliding(m) => m.spend(rule, now, amount),
            Self::Expiring(m) => m.spend(rule, now, amount),
        }
    }

    /// Gives `amount` back to the slice, at most up to its capacity, and returns how much of it fits.
    pub fn give_back(&mut self, rule: &Rule, capacity: Amount, now: Now, amount: Amount) -> Amount {
        let level = self.level(rule, capacity, now);
        let given = amount.min(capacity - level).max(Amount::ZERO);
        self.set(rule, capacity, now, level + given);
        given
    }

    /// Takes `amount`, or gives tokens back if it is negative.
    pub fn count(&mut self, rule: &Rule, capacity: Amount, now: Now, amount: Amount) {
        if amount > Amount::ZERO {
            self.spend(rule, capacity, now, self.level(rule, capacity, now), amount);
        } else {
            self.give_back(rule, capacity, now, -amount);
        }
    }

    /// Sets the level, at most to the capacity. In a window, a lower level counts as tokens taken now, and a higher one
    /// cancels the newest uses first. An expiring counter stays full unless its window is running.
    pub fn set(&mut self, rule: &Rule, capacity: Amount, now: Now, level: Amount) {
        let level = level.min(capacity);
        match self {
            Self::Bucket(m) => m.set(level, now.at),
            Self::Fixed(m) => m.set(rule, now, capacity - level),
            Self::Sliding(m) => m.set(rule, now, capacity - level),
            Self::Expiring(m) => m.set(rule, now, capacity - level),
        }
    }

    /// Changes the slice's capacity from `from` to `to`, and adds `amount`, which may be negative. Tokens that exceed
    /// the new capacity are lost.
    pub fn resize(&mut self, rule: &Rule, from: Amount, to: Amount, now: Now, amount: Amount) {
        let level = self.level(rule, from, now) + amount;
        self.set(rule, to, now, level);
    }

    /// Converts the gauge from the rule `from` to the rule `to`. `capacities` are its capacities under these two rules.
    /// The number of used tokens stays the same: from 100/s to 50/s, a bucket with 70 tokens left then has 20.
    pub fn convert(&mut self, (from, to): (&Rule, &Rule), capacities: (Amount, Amount), now: Now) {
        if from.algorithm().windowed() && from.has_same_parts(to) {
            // a window stores the used tokens, which do not depend on the capacity
            return;
        }

        let (old_capacity, new_capacity) = capacities;
        let used = old_capacity - self.level(from, old_capacity, now);
        *self = Self::full(to, new_capacity, now);
        if used > Amount::SLACK {
            self.set_span(WindowSpan::default().begun(to, now));
        }
        self.set(to, new_capacity, now, new_capacity - used);
        debug_assert!(
            self.exact_level(to, new_capacity, now).is_none_or(|level| level == new_capacity - used),
            "used tokens stay used under a new rule"
        );
    }

    /// The time until the slice holds `amount` if no tokens are taken, or [`Nanos::MAX`] if `amount` exceeds the
    /// capacity. The result is exact to the nanosecond. For a window, it is measured on the wall clock.
    #[must_use]
    #[inline(always)]
    pub fn wait_for(&self, rule: &Rule, capacity: Amount, now: Now, amount: Amount) -> Nanos {
        if amount > capacity {
            return Nanos::MAX;
        }
        match self {
            Self::Bucket(m) => m.wait_for(rule.fill(), capacity, now.at, amount),
            Self::Fixed(m) => m.wait_for(rule, now, capacity - amount),
            Self::Sliding(m) => m.wait_for(rule, now, capacity - amount),
            Self::Expiring(m) => m.wait_for(rule, now, capacity - amount),
        }
    }

    /// The number of the window, counted from the Unix epoch; `None` for a bucket, an expiring counter and a
    /// concurrency limit.
    #[must_use]
    pub fn window(&self, rule: &Rule, now: Now) -> Option<u64> {
        let windowed = matches!(self, Self::Fixed(_) | Self::Sliding(_)) && !rule.is_concurrency();
        windowed.then(|| self.stamp(rule, now).saturating_mul(rule.part()) / rule.window().0)
    }

    /// The number of the window's current part; 0 for a bucket.
    ///
    /// A piece that is lent to a peer carries this number. If the peer's clock is behind, the peer then knows not to
    /// use the tokens before that part begins.
    #[must_use]
    pub fn stamp(&self, rule: &Rule, now: Now) -> u64 {
        match self {
            Self::Bucket(_) => 0,
            Self::Fixed(m) => m.present(rule, now),
            Self::Sliding(m) => m.present(rule, now),
            Self::Expiring(m) => m.span.at(rule, now).0,
        }
    }

    /// The window of an expiring counter, as it was at the last change. `None` for other algorithms.
    #[must_use]
    #[inline(always)]
    pub const fn span(&self) -> Option<WindowSpan> {
        if let Self::Expiring(m) = self { Some(m.span) } else { None }
    }

    /// Replaces the window of an expiring counter. Used tokens stay used if the new one is running.
    pub fn set_span(&mut self, span: WindowSpan) {
        if let Self::Expiring(m) = self {
            *m = Expiring::new(span, m.used);
        }
    }

    /// Whether the gauge is in the part of its window that includes `now`, so that it needs no [`Self::roll`].
    #[must_use]
    #[inline(always)]
    pub fn is_current(&self, rule: &Rule, now: Now) -> bool {
        match self {
            Self::Bucket(_) => true,
            Self::Fixed(m) => m.is_current(rule, now),
            Self::Sliding(m) => m.is_current(rule, now),
            Self::Expiring(m) => m.span.at(rule, now) == m.span,
        }
    }

    /// The number of the part that was current at the last change, and the tokens used in each part that had not
    /// expired then, the newest first. For a bucket, the number is 0 and the list is empty.
    #[must_use]
    pub fn uses(&self) -> (u64, &[Amount]) {
        match self {
            Self::Bucket(_) => (0, &[]),
            Self::Fixed(m) => m.uses(),
            Self::Sliding(m) => m.uses(),
            Self::Expiring(m) => (m.span.0, std::slice::from_ref(&m.used)),
        }
    }

    fn uses_mut(&mut self) -> (u64, &mut [Amount]) {
        match self {
            Self::Bucket(_) => (0, &mut []),
            Self::Fixed(m) => m.uses_mut(),
            Self::Sliding(m) => m.uses_mut(),
            Self::Expiring(m) => (m.span.0, std::slice::from_mut(&mut m.used)),
        }
    }

    /// The tokens used in the part with the given number. `None` if the part is not among [`Self::uses`].
    pub fn used_in(&mut self, part: u64) -> Option<&mut Amount> {
        let (newest, uses) = self.uses_mut();
        uses.get_mut(usize::try_from(newest.checked_sub(part)?).ok()?)
    }

    /// Raises the tokens used in each part of a sliding window to those in `other`, where that has more.
    pub(crate) fn raise_parts_to(&mut self, other: &Self, rule: &Rule, now: Now) {
        if !matches!(self, Self::Sliding(_)) {
            return;
        }

        self.roll(rule, now);
        let (newest, uses) = other.uses();
        for (part, used) in (0..=newest).rev().zip(uses) {
            if let Some(own) = self.used_in(part) {
                *own = (*own).max(*used);
            }
        }
    }

    /// Scales this gauge of a slice with `capacity` down to a fraction of the slice. `part_of` returns that fraction of
    /// an amount. The tokens of a window come back at the same times as before.
    pub fn scale(&mut self, rule: &Rule, capacity: Amount, now: Now, part_of: impl Fn(Amount) -> Amount) {
        if let Self::Bucket(m) = self {
            m.set(part_of(m.level(rule.fill(), capacity, now.at)), now.at);
        }
        let (_, uses) = self.uses_mut();
        for used in uses {
            *used = part_of(*used);
        }
    }

    /// Holds back `amount`, which [`Self::resize`] has just added, until the part with the number `stamp` begins by
    /// this node's clock. The tokens count as used until then. Does nothing for a bucket or an expiring counter.
    ///
    /// This is for tokens from a peer whose clock is ahead. They belong to a later part, and must not be granted in the
    /// current one.
    pub fn keep_for(&mut self, rule: &Rule, now: Now, stamp: u64, amount: Amount) {
        match self {
            Self::Bucket(_) | Self::Expiring(_) => {}
            Self::Fixed(m) => m.keep_for(rule, now, stamp, amount),
            Self::Sliding(m) => m.keep_for(rule, now, stamp, amount),
        }
    }
}
