//! Requests to a node and its decisions.
//!
//! `docs/reference/glossary.md` defines the terms that are used here, such as plan, override, peek and dry run.

use std::borrow::Cow;
use std::sync::Arc;

use crate::model::limit::{
    CAPACITY_MAX, COST_MAX, Catalog, KEY_BYTES_MAX, Limit, NAME_BYTES_MAX, Origin, Rule, UnknownPlan,
};
use crate::model::records::{Author, Kind, Subject};
use crate::model::time::{Nanos, Now};

/// The limit of a request.
#[derive(Clone, Copy, Debug)]
pub enum LimitRef<'a> {
    /// A configured limit, by its name.
    Named(&'a str),
    /// A configured limit and one of its plans, by their names.
    Plan(&'a str, &'a str),
    /// A rule that the request itself defines, of origin [`crate::model::limit::Origin::Inline`].
    Inline(&'a Arc<Rule>),
}

impl<'a> LimitRef<'a> {
    /// The limit's name.
    #[must_use]
    pub fn name(&self) -> &'a str {
        match self {
            Self::Named(name) | Self::Plan(name, _) => name,
            Self::Inline(rule) => rule.limit(),
        }
    }

    /// Where the limit comes from.
    #[must_use]
    #[inline]
    pub const fn origin(self) -> Origin {
        if matches!(self, Self::Inline(_)) { Origin::Inline } else { Origin::Configured }
    }

    /// The same limit with `plan`, unless it is inline or has a plan.
    #[must_use]
    pub const fn or_plan(self, plan: Option<&'a str>) -> Self {
        match (self, plan) {
            (Self::Named(name), Some(plan)) => Self::Plan(name, plan),
            _ => self,
        }
    }

    /// The subject (the lookup key among the records) under which a ban of `key` under this limit is stored.
    #[must_use]
    pub fn ban_of(self, key: &'a str) -> Subject<'a> {
        let kind = if self.origin() == Origin::Inline { Kind::InlineBan } else { Kind::Ban };
        Subject { kind, limit: self.name(), key }
    }
}

impl Catalog {
    /// The rule that a request asks for, and the configured limit that the rule belongs to. The rule of the request's
    /// plan comes first, then an override for the key, then the limit's own rule.
    pub(crate) fn asked_rule<'a>(
        &'a self,
        limit: LimitRef<'a>,
        key: &str,
    ) -> Result<(&'a Arc<Rule>, Option<&'a Limit>), CheckError> {
        let find = |name| self.limits.find(name).ok_or_else(|| CheckError::unknown_limit(name));
        match limit {
            LimitRef::Named(name) => find(name).map(|limit| (limit.rule_for(key), Some(limit))),
            LimitRef::Plan(name, plan) => find(name).and_then(|limit| Ok((limit.plan_for(plan, key)?, Some(limit)))),
            LimitRef::Inline(rule) => Ok((rule, None)),
        }
    }

    /// The current rule of `key`: the rule that the request asks for, with the key's own settings and ban applied.
    pub(crate) fn rule<'a>(
        &'a self,
        limit: LimitRef<'a>,
        key: &str,
        now: Now,
    ) -> Result<Cow<'a, Arc<Rule>>, CheckError> {
        let (asked, configured) = self.asked_rule(limit, key)?;
        let own = configured.and_then(|configured| self.rule_by_settings(configured, asked, key, now));
        let mut rule = own.map_or(Cow::Borrowed(asked), Cow::Owned);
        let ban = if self.records.counts().bans > 0 { self.records.get(limit.ban_of(key), now) } else { None };

        if self.is_off(limit.name(), limit.origin()) {
            let is_kept_out = ban.as_ref().is_some_and(|ban| ban.ban_author() != Some(Author::Program));
            let enforce = is_kept_out && self.enforces_when_on(limit.name(), limit.origin());
            if enforce != rule.spec().enforce {
                rule = Cow::Owned(Arc::new(rule.with_enforce(enforce)));
            }
        }

        Ok(match ban {
            Some(ban) => Cow::Owned(Arc::new(rule.with_ban(Some(ban.ends.unwrap_or(u64::MAX))))),
            None => rule,
        })
    }

    /// Looks up the rule that this node's limits now give a key that has, or had, the configured rule `of`.
    ///
    /// If `of` was chosen by a plan that a request named, that plan still applies, provided the limit still has it.
    /// `key` is the key's text, if this node knows it. Returns `None` if this node can't tell the rule. The key then
    /// keeps `of`.
    pub(crate) fn renewed(&self, of: &Rule, key: Option<&str>, now: Now) -> Option<Arc<Rule>> {
        let limit = self.limits.find(of.limit())?;
        let plan = of.asked_plan().filter(|plan| limit.find_plan(plan).is_some());
        // `of` belongs to a plan with a separate count, and this node lacks that plan. Falling back to the limit's own
        // rule would merge that count into one with another period.
        if plan.is_none() && of.count_tag() != 0 {
            return None;
        }
        let Some(key) = key else { return self.rule_like(of) };
        self.rule(LimitRef::Named(of.limit()).or_plan(plan.map(|plan| &**plan)), key, now).ok().map(Cow::into_owned)
    }
}

/// Checks the length of a key, and the size of a cost.
#[inline]
pub(crate) const fn validate(key: &str, cost: u64) -> Result<(), CheckError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(CheckError::KeyLength(key.len()));
    }
    if cost > COST_MAX { Err(CheckError::Cost(cost)) } else { Ok(()) }
}

/// Like [`validate`], for a charge or a refund. These may be as large as a quota.
pub(crate) const fn validate_change(key: &str, cost: u64) -> Result<(), CheckError> {
    if cost > CAPACITY_MAX { Err(CheckError::Cost(cost)) } else { validate(key, 0) }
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
    /// The request's priority: `normal`, or a priority that the limit's `reserve` names.
    pub priority: &'a str,
}

/// Why a request is invalid. Invalid requests change nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// No such limit.
    #[error("unknown limit {0:?}")]
    UnknownLimit(String),
    /// No such plan.
    #[error(transparent)]
    UnknownPlan(#[from] UnknownPlan),
    /// The key is empty or too long.
    #[error("the key has {0} bytes, it must have 1 to {KEY_BYTES_MAX}")]
    KeyLength(usize),
    /// The cost is out of range.
    #[error("cost {0} must be from 0 to {COST_MAX}, or to {CAPACITY_MAX} in a charge or a refund")]
    Cost(u64),
    /// The limit is a concurrency limit, so only a lease can take its tokens.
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
    /// Returns an error if this is a concurrency limit and `cost` is not 0. Only leases take and return the tokens of
    /// such a limit.
    pub(crate) fn reject_without_lease(&self, cost: u64) -> Result<(), CheckError> {
        if self.is_concurrency() && cost > 0 { Err(CheckError::NeedsLease(self.limit().to_owned())) } else { Ok(()) }
    }
}

impl CheckError {
    pub(crate) fn unknown_limit(name: &str) -> Self {
        Self::UnknownLimit(name.chars().take(NAME_BYTES_MAX).collect())
    }
}

/// Why a request was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// There are not enough tokens.
    OverLimit,
    /// Peers may have tokens, and have not responded in time.
    Unconfirmed,
    /// A peer is silent and the others have no tokens, or the limit denies requests while a peer is silent.
    Partition,
    /// The cost can never be granted. It is above the capacity, less the reserve that the request must leave. In a
    /// batch, the costs of one key are added up.
    TooLarge,
    /// The key is banned.
    Banned,
    /// The request could not wait, because too many requests wait already.
    ///
    /// The core never gives this reason, only the driver that calls it. The limit's statistics count the request under
    /// the reason for which it would have waited.
    QueueFull,
    /// The node can't decide, because it has no share of the limit and no peer to borrow from.
    ///
    /// This is not a denial. The caller should do what it does during an outage, that is, fail open or fail closed.
    Unavailable,
}

impl Reason {
    /// The reasons by which a limit's statistics count denials, in the order of their discriminants.
    pub const ALL: [Self; 5] = [Self::OverLimit, Self::Unconfirmed, Self::Partition, Self::TooLarge, Self::Banned];

    /// The name in responses and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OverLimit => "over_limit",
            Self::Unconfirmed => "unconfirmed",
            Self::Partition => "partition",
            Self::TooLarge => "too_large",
            Self::Banned => "banned",
            Self::QueueFull => "queue_full",
            Self::Unavailable => "unavailable",
        }
    }

    /// Whether the next message from a peer may change the decision, so that the request waits for `confirm_wait`.
    #[must_use]
    #[inline]
    pub const fn awaits_peers(self) -> bool {
        matches!(self, Self::Unconfirmed | Self::Unavailable)
    }
}

/// The decision on a [`Check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether the caller may proceed. A dry run always allows; `reason` then says why it would have denied.
    pub allowed: bool,
    /// Why the request was denied, or would have been. `None` if it was granted, or if it was denied only because
    /// another check of its batch was.
    pub reason: Option<Reason>,
    /// Requested tokens.
    pub cost: u64,
    /// The capacity of the limit, in tokens.
    pub capacity: u64,
    /// The time in which the whole capacity comes back. Zero if and only if the limit is a concurrency limit.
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
    /// Whether the request is denied although its key has the tokens, according to the counts of the cluster. The
    /// tokens are then at other nodes, or in transit.
    pub has_tokens: bool,
}

impl Decision {
    /// Combines the result of a charge with the `denial` of the same `cost` before it, and keeps the stricter figures.
    ///
    /// They differ if the charge has used the plan of an earlier check, or if a central store has made only one of them.
    pub(crate) fn after_denial(self, denial: &Self, cost: u64) -> Self {
        let is_counted = self.used > 0;
        Self {
            used: if is_counted { self.used.max(denial.used.saturating_add(cost)) } else { 0 },
            remaining: self.remaining.min(denial.remaining.saturating_sub(cost)),
            retry_after: self.retry_after.max(denial.retry_after),
            reset_after: self.reset_after.max(denial.reset_after),
            ..self
        }
    }

    /// The denial for a count that includes denied requests. `None` if the key had the tokens, and the node could only
    /// not get them. Such a denial must cost nothing.
    #[must_use]
    #[doc(hidden)]
    pub fn countable(self) -> Option<Self> {
        let is_for_reach = matches!(self.reason, Some(Reason::Partition | Reason::Unconfirmed | Reason::QueueFull));
        if self.allowed || !is_for_reach {
            return Some(self);
        }

        let lacks_tokens = self.used.saturating_add(self.cost) > self.capacity;
        lacks_tokens.then_some(Self { reason: Some(Reason::OverLimit), ..self })
    }

    /// Whether the request is neither allowed nor denied, see [`Reason::Unavailable`].
    #[must_use]
    #[inline]
    pub const fn is_unavailable(&self) -> bool {
        !self.allowed && matches!(self.reason, Some(Reason::Unavailable))
    }

    /// See [`Reason::awaits_peers`].
    #[inline]
    pub(crate) fn awaits_peers(&self) -> bool {
        self.reason.is_some_and(Reason::awaits_peers)
    }
}

/// The result of a refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refunded {
    /// The tokens given back. This is less than requested if the key had used fewer tokens.
    pub refunded: u64,
    /// The capacity of the limit, in tokens.
    pub capacity: u64,
    /// Whole tokens left now.
    pub remaining: u64,
}
