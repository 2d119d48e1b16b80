//! Requests to a node and its decisions.

use std::sync::Arc;

use crate::limit::{COST_MAX, Catalog, KEY_BYTES_MAX, Rule};
use crate::time::Nanos;

/// The limit of a request.
#[derive(Clone, Copy, Debug)]
pub enum LimitRef<'a> {
    /// A configured limit, by its name.
    Named(&'a str),
    /// A rule that the request itself defines, of origin [`crate::limit::Origin::Inline`].
    Inline(&'a Arc<Rule>),
}

impl<'a> LimitRef<'a> {
    /// The limit's name.
    #[must_use]
    pub fn name(&self) -> &'a str {
        match self {
            Self::Named(name) => name,
            Self::Inline(rule) => rule.limit(),
        }
    }

    /// The rule of `key` under this limit.
    pub(crate) fn rule(self, catalog: &'a Catalog, key: &str) -> Result<&'a Arc<Rule>, CheckError> {
        match self {
            Self::Named(name) => match catalog.limits.find(name) {
                Some(limit) => Ok(limit.rule_for(key)),
                None => Err(CheckError::UnknownLimit(name.chars().take(128).collect())),
            },
            Self::Inline(rule) => Ok(rule),
        }
    }
}

/// One request for tokens.
#[derive(Clone, Copy, Debug)]
pub struct Check<'a> {
    /// The limit.
    pub limit: LimitRef<'a>,
    /// The key that is counted, 1 to [`KEY_BYTES_MAX`] bytes.
    pub key: &'a str,
    /// Tokens wanted, 0 (a peek) to [`COST_MAX`].
    pub cost: u64,
    /// `normal`, or one that the limit's `reserve` names.
    pub priority: &'a str,
}

/// Why a request is invalid. Invalid requests change nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// No such limit.
    #[error("unknown limit {0:?}")]
    UnknownLimit(String),
    /// The key is empty or too long.
    #[error("the key has {0} bytes, it must have 1 to {KEY_BYTES_MAX}")]
    KeyLength(usize),
    /// The cost is out of range.
    #[error("cost {0} must be from 0 to {COST_MAX}")]
    Cost(u64),
    /// The limit has a concurrency, so only a lease can take its tokens.
    #[error(
        "limit {0:?} limits concurrency: its tokens can only be taken with a lease, and given back by releasing it"
    )]
    NeedsLease(String),
    /// The limit has reserves, but none for this priority.
    #[error("limit {limit:?} has no priority {priority:?}; it has: normal{known}")]
    Priority {
        /// The limit's name.
        limit: String,
        /// The requested priority.
        priority: String,
        /// The limit's priorities, each after a comma.
        known: String,
    },
}

impl Rule {
    /// Refuses to take or to give back `cost` tokens of a concurrency limit.
    pub(crate) fn refuse_without_lease(&self, cost: u64) -> Result<(), CheckError> {
        if self.is_concurrency() && cost > 0 { Err(CheckError::NeedsLease(self.limit().to_owned())) } else { Ok(()) }
    }
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// There are not enough tokens.
    OverLimit,
    /// Peers may have tokens, and have not answered in time.
    Unconfirmed,
    /// A peer is silent and the others have no tokens, or the limit refuses while a peer is silent.
    Partition,
    /// The cost is above the capacity: it can never be granted.
    TooLarge,
}

impl Reason {
    /// Every reason, in the order of its discriminant.
    pub const ALL: [Self; 4] = [Self::OverLimit, Self::Unconfirmed, Self::Partition, Self::TooLarge];

    /// The name in answers and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OverLimit => "over_limit",
            Self::Unconfirmed => "unconfirmed",
            Self::Partition => "partition",
            Self::TooLarge => "too_large",
        }
    }
}

/// The decision on a [`Check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether the caller may proceed. A dry run always allows; `reason` then says why it would have refused.
    pub allowed: bool,
    /// Why it was refused, or would have been.
    pub reason: Option<Reason>,
    /// Requested tokens.
    pub cost: u64,
    /// The capacity of the limit, in tokens.
    pub capacity: u64,
    /// The time in which the whole capacity comes back. Zero for a concurrency limit, and only for that.
    pub window: Nanos,
    /// Whole tokens left after this decision.
    pub remaining: u64,
    /// Whole tokens that count as used after this decision. More than the capacity if the key is in debt.
    pub used: u64,
    /// How long to wait before a retry; [`Nanos::MAX`] if no retry can succeed. Zero if allowed, except for a request
    /// of cost 0 that found no tokens: then it is the time until the next one.
    pub retry_after: Nanos,
    /// The time until the whole capacity is available if no tokens are taken. For an expiring counter, the time until
    /// its window ends, even if all tokens were refunded.
    pub reset_after: Nanos,
    /// How long the caller should delay the request, under a leaky bucket.
    pub delay: Nanos,
    /// How long the request may wait for tokens from peers. Zero unless waiting can help.
    pub confirm_wait: Nanos,
}

/// The result of a refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refunded {
    /// Tokens given back. Fewer than requested if fewer were missing.
    pub refunded: u64,
    /// The capacity of the limit, in tokens.
    pub capacity: u64,
    /// Whole tokens left now.
    pub remaining: u64,
}
