//! The rule that a limit applies to a key. A [`Rule`] is always valid.

mod build;
mod count_tag;
mod held_back;
mod metered;
mod source;
mod stay;
mod window;

use std::sync::Arc;

pub(super) use self::build::is_name;
pub use self::source::RuleSource;
pub use self::stay::StayNumber;
pub(crate) use self::window::{PARKED_FOR, PARKED_MAX};
use super::calendar::Calendar;
use super::fill::Fill;
use super::rate::Rate;
use super::spec::{Accuracy, Algorithm, OnPartition, RuleSpec};
use crate::model::amount::Amount;
use crate::model::time::Nanos;

/// By default, a rule with a longer window does not continue. Waiting for a dead member then does less harm than a second
/// quota on the other side of a partition.
const CONTINUES_UP_TO: Nanos = Nanos::from_secs(3600);

/// Where a rule comes from. Rules of different origin never share a key's state, even under the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The configuration.
    Configured,
    /// The request itself.
    Inline,
}

/// A valid rule.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    limit: Arc<str>,
    origin: Origin,
    spec: RuleSpec,
    capacity: u64,
    /// Computed once from the rate and the capacity.
    fill: Fill,
    window: Nanos,
    part: u64,
    /// See [`held_back::total`].
    held_back: u64,
    calendar: Option<Arc<Calendar>>,
    history: u8,
    /// See [`Self::counts_all`].
    counts_all: bool,
    source: RuleSource,
    /// The plan whose rate this is, whether a request or the key's settings have named it.
    plan: Option<Arc<str>>,
    /// See [`Self::count_tag`].
    count_tag: u64,
    /// See [`Self::stay`].
    stay: StayNumber,
    /// If the rule has a top-up or a [`Self::stay`] other than the first, the same rule without them.
    plain: Option<Arc<Self>>,
    /// For the rule of a banned key, the end of the ban in milliseconds since the Unix epoch.
    banned_until: Option<u64>,
}

impl Rule {
    /// The limit's name.
    #[must_use]
    pub fn limit(&self) -> &str {
        &self.limit
    }

    /// Where the rule comes from.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        self.origin
    }

    /// All settings of the rule.
    #[must_use]
    pub const fn spec(&self) -> &RuleSpec {
        &self.spec
    }

    /// How tokens are counted.
    #[must_use]
    pub const fn algorithm(&self) -> Algorithm {
        self.spec.algorithm
    }

    /// Whether the rule limits the tokens that leases hold at once.
    #[must_use]
    pub const fn is_concurrency(&self) -> bool {
        matches!(self.spec.algorithm, Algorithm::Concurrency)
    }

    /// Whether a client's store only counts with this rule, because its library does not tell it the limit.
    #[must_use]
    #[doc(hidden)]
    pub fn is_plain_counter(&self) -> bool {
        self.capacity == 1 && self.algorithm() == Algorithm::ExpiringCounter && self.spec.accuracy == Accuracy::Gossip
    }

    /// Whether the limit is divided into a slice for each node. It is not under `gossip`, or if the rule
    /// [counts all](Self::counts_all). Every node then counts the whole limit.
    #[must_use]
    #[inline]
    pub const fn is_sliced(&self) -> bool {
        !matches!(self.spec.accuracy, Accuracy::Gossip) && !self.counts_all
    }

    /// The rule's rate or concurrency.
    #[must_use]
    pub const fn rate(&self) -> Rate {
        self.spec.rate
    }

    /// The most tokens that can be taken at once: the burst of a bucket, the tokens in a window.
    #[must_use]
    pub const fn capacity(&self) -> u64 {
        self.capacity
    }

    /// The capacity as an amount.
    #[must_use]
    pub const fn whole(&self) -> Amount {
        Amount::tokens(self.capacity)
    }

    /// How fast a bucket fills.
    #[must_use]
    pub const fn fill(&self) -> &Fill {
        &self.fill
    }

    /// Whether requests under this rule are counted. Most blocked and unlimited rules count nothing.
    #[must_use]
    #[inline]
    pub const fn has_counts(&self) -> bool {
        self.counts_all || !self.spec.rate.is_blocked_or_unlimited()
    }

    /// Whether a table entry that has the rule `other` can switch to this rule.
    ///
    /// It can't if this rule counts nothing, because such a rule uses no entries. Nor can it switch between a rate and
    /// a concurrency, because these use separate entries.
    pub(crate) const fn can_replace(&self, other: &Self) -> bool {
        self.has_counts() && self.is_concurrency() == other.is_concurrency()
    }

    /// Returns a copy of this rule for a key that is banned until `until`. `None` means that the key is not banned.
    pub(crate) fn with_ban(&self, until: Option<u64>) -> Self {
        Self { banned_until: until, ..self.clone() }
    }

    /// For the rule of a banned key, the end of the ban in milliseconds since the Unix epoch.
    #[must_use]
    #[inline]
    pub const fn banned_until(&self) -> Option<u64> {
        self.banned_until
    }

    /// Whether `cost` and `reserved` together exceed the capacity. Always false for a `cost` of 0.
    #[must_use]
    pub const fn can_never_grant(&self, cost: u64, reserved: u64) -> bool {
        cost > 0 && cost.saturating_add(reserved) > self.capacity
    }

    /// The tokens that a request of `priority` must leave, rounded to the nearest token. `None` if the limit does not
    /// have that priority.
    ///
    /// `normal` leaves nothing unless the limit names it. If a limit reserves nothing, every priority is valid and
    /// leaves nothing.
    #[must_use]
    pub fn reserved(&self, priority: &str) -> Option<u64> {
        if self.spec.reserve.is_empty() {
            return Some(0);
        }
        if let Some(r) = self.spec.reserve.iter().find(|r| r.priority == priority) {
            // round to the nearest token, because in floating point the product is often slightly below a whole number
            return Some((r.fraction * self.capacity as f64).round() as u64);
        }
        (priority == "normal").then_some(0)
    }

    /// What a node does under this rule while a peer is silent. `default` is the cluster's setting, if it has one.
    ///
    /// That setting spares the rules that must never be exceeded: strict ones, metered ones, and those of a concurrency.
    /// Without a setting, the other rules continue, unless they take more than an hour to refill.
    #[must_use]
    pub fn on_partition(&self, default: Option<OnPartition>) -> OnPartition {
        let is_spared = self.spec.accuracy == Accuracy::Strict || self.is_metered() || self.is_concurrency();
        let usual = if self.window > CONTINUES_UP_TO { OnPartition::Share } else { OnPartition::Continue };
        let inherited = if is_spared { OnPartition::Share } else { default.unwrap_or(usual) };
        self.spec.chosen_on_partition().unwrap_or(inherited)
    }

    /// Returns a copy of this rule that names its own `on_partition`.
    pub(crate) fn with_on_partition(&self, choice: OnPartition) -> Self {
        let mut rule = self.clone();
        rule.spec.choose_on_partition(choice);
        rule
    }

    /// Whether the living members divide this rule's limit among themselves while a member is dead.
    ///
    /// They never divide a concurrency, because they don't know all leases of the dead member.
    pub(crate) fn continues(&self, default: Option<OnPartition>) -> bool {
        self.on_partition(default) == OnPartition::Continue && !self.is_concurrency()
    }
}
