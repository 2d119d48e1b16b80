//! What a node and a central store (Redis) exchange about a key while the store decides.
//!
//! The store counts for all nodes that use it. With each query, a node reports the tokens that it has granted by itself
//! since its last report ([`StoreQuery::owed`]). It also sends the usage that it knows of, in case the store has no
//! state for the key ([`StoreQuery::known`]). The node takes the tokens that the store grants from its own slice. The
//! slice may go into debt, because the peers' slices keep their tokens.

use std::sync::Arc;

use crate::amount::Amount;
use crate::key::KeyId;
use crate::limit::{Algorithm, Rule};
use crate::time::Now;

/// The usage of a limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StoreUsage {
    /// For a bucket, the missing tokens, 0 or more.
    Bucket(f64),
    /// For a window.
    Window {
        /// The window's number, counted from the Unix epoch. For a sliding window, this is the number of the current
        /// tenth. For an expiring counter, it is the milliseconds until the counter ends, or 0 if none is running.
        number: u64,
        /// The tokens used in the window. For a sliding window, these are all tokens that still count.
        current: u64,
    },
}

/// What a central store needs to decide a request.
#[derive(Clone, Debug)]
pub struct StoreQuery {
    /// Hash of limit and key.
    pub key: KeyId,
    /// The key's rule.
    pub rule: Arc<Rule>,
    /// The tokens that must remain after a grant.
    pub reserved: u64,
    /// The usage that this node knows of, without [`Self::owed`].
    pub known: StoreUsage,
    /// Whether the store must count at least [`Self::known`] as used even if it has state for the key. This is true
    /// until the store's first response, because until then nodes may have granted tokens without the store.
    pub first: bool,
    /// Tokens granted here that the store has not counted. Negative if more were refunded.
    pub owed: i64,
    /// The [`Account::episode`] that the query belongs to.
    pub(crate) episode: u32,
}

/// A central store's response to one request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StoreReply {
    /// Whether there are enough tokens.
    pub granted: bool,
    /// The usage after the decision.
    pub used: StoreUsage,
    /// The store's wall clock, in nanoseconds since the Unix epoch. The store numbers its windows by this clock.
    pub wall: u64,
}

/// How many of this node's grants a central store has counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    /// Identifies a period in which the store decides. Each period has another number.
    pub(crate) episode: u32,
    /// Whether the store has responded in this period.
    pub(crate) heard: bool,
    /// This node's grants minus its refunds, as far as the store has counted them.
    pub(crate) counted: i64,
    /// The tokens that were reported to the store in queries that have no response yet.
    pub(crate) under_way: i64,
    /// The number of queries without a response. The key's entry must stay until all are answered, because a response
    /// may grant tokens.
    pub(crate) questions: u32,
}

impl StoreUsage {
    /// The usage of a limit that has `level` tokens left. An expiring counter is reported as not running.
    #[must_use]
    pub fn of(rule: &Rule, level: Amount, now: Now) -> Self {
        let missing = (rule.whole() - level).max(Amount::ZERO);
        if rule.algorithm().windowed() {
            let number = if rule.algorithm() == Algorithm::ExpiringCounter { 0 } else { rule.part_at(now.wall) };
            return Self::Window { number, current: missing.ceil() };
        }
        Self::Bucket(missing.as_f64())
    }

    /// What is left of the whole limit.
    #[must_use]
    pub fn level(self, rule: &Rule) -> Amount {
        let used = match self {
            Self::Bucket(tokens) => Amount::from_f64(tokens),
            Self::Window { current, .. } => Amount::tokens(current),
        };
        rule.whole() - used
    }

    pub(crate) fn less(self, tokens: i64) -> Self {
        match self {
            Self::Bucket(used) => Self::Bucket((used - tokens as f64).max(0.0)),
            Self::Window { number, current } => {
                Self::Window { number, current: u64::try_from(current.cast_signed() - tokens).unwrap_or(0) }
            }
        }
    }
}

impl StoreQuery {
    /// The query for a key that has no entry at this node, and so no known usage.
    #[must_use]
    pub fn of_none(key: KeyId, rule: Arc<Rule>, reserved: u64, now: Now) -> Self {
        let known = StoreUsage::of(&rule, rule.whole(), now);
        Self { key, rule, reserved, known, first: true, owed: 0, episode: 0 }
    }
}
