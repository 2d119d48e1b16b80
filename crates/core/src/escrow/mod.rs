//! A node's slice of a key: its permission to grant a part of the limit without asking.
//!
//! - A *share* is a node's fraction of a key's limit. A *slice* is a share together with its tokens. For example, a
//!   third of a bucket of 300/s is a bucket of 100/s.
//! - A *piece* is a part of a slice that one node sends to another: some share, and tokens that fit into it.
//! - A *search* ([`Search`]) asks peers for pieces. [`policy`] decides how much a peer gives.
//! - A *recount* makes all slices anew from the replicated counts when the members change, see `steps.rs`. Its last
//!   step, the *division*, gives each member its share of the tokens that are left.
//!
//! `docs/internals/accuracy.md` explains why the slices together never exceed the limit.

mod demand;
pub(crate) mod denial_class;
pub mod policy;
pub(crate) mod portion;
pub(crate) mod search;
pub mod share;
mod steps;
pub(crate) mod throttle;

pub use self::demand::Demand;
pub use self::search::Search;
use self::share::{Share, WHOLE, part_of};
pub(crate) use self::steps::{NO_RECOUNT, Reopened, Scope, Step, StepKind, Steps, is_worth_widening};
use crate::model::algorithm::{Gauge, WindowSpan};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};

/// A share of a key's limit, and the tokens in it. It never holds more than its share of the capacity.
#[derive(Clone, Debug)]
pub(crate) struct Slice {
    gauge: Gauge,
    share: Share,
    /// The demand for the key at this node.
    pub demand: Demand,
}

impl Slice {
    pub fn full(rule: &Rule, share: Share, now: Now) -> Self {
        Self { gauge: Gauge::full(rule, part_of(rule.whole(), share), now), share, demand: Demand::default() }
    }

    pub const fn share(&self) -> Share {
        self.share
    }

    #[inline]
    pub const fn capacity(&self, rule: &Rule) -> Amount {
        part_of(rule.whole(), self.share)
    }

    /// The tokens in the slice. Negative if it is in debt.
    #[inline(always)]
    pub fn level(&self, rule: &Rule, now: Now) -> Amount {
        self.gauge.level(rule, self.capacity(rule), now)
    }

    /// See [`Gauge::exact_level`].
    #[inline]
    fn exact_level(&self, rule: &Rule, now: Now) -> Option<Amount> {
        self.gauge.exact_level(rule, self.capacity(rule), now)
    }

    /// Whether the slice holds at most `most` tokens, apart from rounding. True if either amount is not exact.
    fn holds_at_most(&self, rule: &Rule, now: Now, most: Option<Amount>) -> bool {
        most.zip(self.exact_level(rule, now)).is_none_or(|(most, level)| most.covers(level))
    }

    /// The time until the slice holds `amount`.
    pub fn wait_for(&self, rule: &Rule, now: Now, amount: Amount) -> Nanos {
        self.gauge.wait_for(rule, self.capacity(rule), now, amount)
    }

    /// Takes `amount`, even if the slice holds less. `level` must be what [`Self::level`] returns for `now`.
    #[inline(always)]
    pub fn spend(&mut self, rule: &Rule, now: Now, level: Amount, amount: Amount) {
        let most = self.exact_level(rule, now).map(|before| before - amount);
        self.gauge.spend(rule, self.capacity(rule), now, level, amount);
        debug_assert!(self.holds_at_most(rule, now, most), "a grant removes its cost from the slice");
    }

    /// Takes `amount`, even if the slice holds less.
    pub fn pay(&mut self, rule: &Rule, now: Now, amount: Amount) {
        self.spend(rule, now, self.level(rule, now), amount);
    }

    /// The fraction of `amount` that corresponds to the slice's share.
    pub const fn part_of(&self, amount: Amount) -> Amount {
        part_of(amount, self.share)
    }

    /// Gives `amount` back, and returns how much of it fits into the slice.
    pub fn give_back(&mut self, rule: &Rule, now: Now, amount: Amount) -> Amount {
        let before = self.exact_level(rule, now);
        let given = self.gauge.give_back(rule, self.capacity(rule), now, amount);

        let most = before.map(|before| before + given);
        debug_assert!(self.holds_at_most(rule, now, most), "a slice gains only the tokens that are given back");
        given
    }

    pub fn set_level(&mut self, rule: &Rule, now: Now, level: Amount) {
        self.gauge.set(rule, self.capacity(rule), now, level);
    }

    /// See [`Gauge::roll`].
    pub fn roll(&mut self, rule: &Rule, now: Now) {
        self.gauge.roll(rule, now);
    }

    /// See [`Gauge::move_back`].
    pub fn move_back(&mut self, rule: &Rule, now: Now) {
        self.gauge.move_back(rule, now);
    }

    /// See [`Gauge::set_span`].
    pub fn set_span(&mut self, span: WindowSpan) {
        self.gauge.set_span(span);
    }

    /// Removes `share` and `amount` tokens from the slice, to be sent to a peer as a piece. Returns the number of the
    /// window's part that the tokens belong to.
    pub fn cut(&mut self, rule: &Rule, now: Now, share: Share, amount: Amount) -> u64 {
        debug_assert!(share <= self.share, "a slice lends only share that it has");
        debug_assert!(amount <= self.level(rule, now).max(Amount::ZERO), "a slice lends only tokens that it holds");
        debug_assert!(amount <= part_of(rule.whole(), share), "the tokens of a piece fit its share");

        self.resize(rule, now, self.share - share, -amount);
        self.gauge.stamp(rule, now)
    }

    /// Adds a piece from a peer, which consists of `share` and `amount` tokens. The tokens can't be used before the
    /// window's part with the number `stamp` has begun.
    pub fn add(&mut self, rule: &Rule, now: Now, share: Share, amount: Amount, stamp: u64) {
        debug_assert!(share <= WHOLE - self.share, "no slice has more than the whole limit");
        debug_assert!(amount <= part_of(rule.whole(), share), "the tokens of a piece fit its share");

        self.resize(rule, now, self.share + share, amount);
        self.gauge.keep_for(rule, now, stamp, amount.max(Amount::ZERO));
    }

    fn resize(&mut self, rule: &Rule, now: Now, share: Share, amount: Amount) {
        let most = self.exact_level(rule, now).map(|before| before + amount);
        self.gauge.resize(rule, self.capacity(rule), part_of(rule.whole(), share), now, amount);
        self.share = share;
        debug_assert!(self.holds_at_most(rule, now, most), "a change of share creates no tokens");
    }

    /// Closes the slice for a recount: keeps only the fraction `part` of the share and of the tokens. A debt stays as
    /// it is.
    pub fn close(&mut self, rule: &Rule, now: Now, part: Share) {
        let level = self.level(rule, now);
        let most = self.exact_level(rule, now).map(|before| part_of(before, part).min(before));

        self.gauge.scale(rule, self.capacity(rule), now, |amount| part_of(amount, part));
        self.share = ((u64::from(self.share) * u64::from(part)) / u64::from(WHOLE)) as Share;
        if level < Amount::ZERO {
            self.set_level(rule, now, level);
        }
        debug_assert!(
            self.holds_at_most(rule, now, most),
            "a closed slice keeps a part of its tokens, or all its debt"
        );
    }

    /// Undoes the cut that [`Self::close`] has made in the share, but leaves the share at no more than `part`. Adds no
    /// tokens.
    pub fn widen(&mut self, rule: &Rule, now: Now, part: Share) {
        let before = u64::from(self.share) * u64::from(WHOLE) / u64::from(part.max(1));
        self.resize(rule, now, before.min(part.into()) as Share, Amount::ZERO);
    }

    /// Replaces the slice with the fraction `share` of `whole`, which is a gauge for the whole limit.
    pub fn divide(&mut self, rule: &Rule, now: Now, share: Share, mut whole: Gauge) {
        let most = whole.exact_level(rule, rule.whole(), now).map(|level| part_of(level, share));

        whole.scale(rule, rule.whole(), now, |amount| part_of(amount, share));
        self.gauge = whole;
        self.share = share;
        debug_assert!(self.holds_at_most(rule, now, most), "a new slice holds only its share of the level");
    }

    /// Takes over the used tokens of `other`, which is a slice under `rule`. The share stays the same.
    pub fn take_usage(&mut self, mut other: Self, rule: &Rule, now: Now) {
        other.resize(rule, now, self.share, self.capacity(rule) - other.capacity(rule));
        self.gauge = other.gauge;
    }

    /// Applies another rule. The share and the number of used tokens stay the same.
    pub fn convert(&mut self, from: &Rule, to: &Rule, now: Now) {
        let capacities = (self.capacity(from), self.capacity(to));
        self.gauge.convert((from, to), capacities, now);
    }
}
