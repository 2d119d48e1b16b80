//! Metered usage: the periods of a key, and the types in which a node lists and changes them. [`crate::node::Metering`] has
//! the calls.
//!
//! A configured limit is *metered* if it keeps ended periods, see [`crate::limit::RuleSpec::history`]. Every node knows the
//! text of each metered key, and the usage of its running and its ended periods.

mod ended;
mod periods;

use std::sync::Arc;

use bincode::{Decode, Encode};

pub(crate) use self::ended::Ended;
pub(crate) use self::periods::{Move, Numbered, Periods};
use crate::decision::CheckError;
use crate::limit::{CAPACITY_MAX, Period, Rule};

/// The usage of a period is exact up to this many tokens, also in JSON and in Redis. An import can't set more.
pub const USAGE_MAX: u64 = 1 << 53;

/// What a key has used in one period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The plan that the key had at the end of the period, or has now.
    pub plan: Option<Arc<str>>,
    /// The period.
    pub period: Period,
    /// The tokens that were granted and charged, without those that were refunded.
    pub used: u64,
    /// The tokens of the key's rate. `None` if that is unlimited.
    pub capacity: Option<u64>,
    /// The tokens of the period's top-up.
    pub extra: u64,
    /// Which of the key's periods this is.
    pub age: Age,
    /// Whether the period has ended, all members have reported beyond its end, and none of its leases is held.
    pub is_final: bool,
}

/// Which of a key's periods a [`Row`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// The running period, or another one whose time is not over. That is a longer one that the key has left, or a later one
    /// that a wrong clock has shown.
    Current,
    /// The period before the running one.
    Previous,
    /// An earlier period.
    Earlier,
}

impl Row {
    /// A row that is not final.
    pub(crate) fn new(rule: &Rule, period: Period, used: u64, age: Age) -> Self {
        let capacity = (!rule.rate().is_unlimited()).then(|| rule.capacity() - rule.extra());
        Self { plan: rule.plan().cloned(), period, used, capacity, extra: rule.extra(), age, is_final: false }
    }
}

/// Usage that a key has had elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Import<'a> {
    /// The key.
    pub key: &'a str,
    /// The plan that the key's requests name. `None` means that of its last check.
    pub plan: Option<&'a str>,
    /// The least usage that the running period is to have.
    pub used: u64,
}

/// The content of the record of a top-up. New fields must be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct TopUp {
    pub tokens: u64,
    /// The period that gets the tokens.
    pub period: Period,
    /// The plan that the key's requests name, and the [`Rule::count_tag`] of its count.
    pub plan: Option<String>,
    pub count_tag: u64,
}

impl TopUp {
    pub fn decode(content: &[u8]) -> Option<Self> {
        crate::records::decode(content).ok()
    }
}

/// Why usage can't be read or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    /// The limit, the plan or the key is invalid.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// The limit keeps no usage.
    #[error(
        "limit {0:?} is not metered: it needs the algorithm calendar-window or fixed-window, and a history of 1 or more"
    )]
    NotMetered(String),
    /// The key's rate has no counts.
    #[error("the key's rate is 0, so it has no usage and takes no top-up; give it another plan first")]
    Blocked,
    /// An unlimited key needs no top-up.
    #[error("the key's rate is unlimited, so it takes no top-up")]
    Unlimited,
    /// The number of tokens is out of range.
    #[error("{0} tokens are too many: a period grants at most {CAPACITY_MAX}, and counts at most {USAGE_MAX}")]
    TooMany(u64),
    /// The node is joining or recounting. The caller should retry soon.
    #[error("the node is joining its cluster, or the members are changing; try again in a moment")]
    Unavailable,
}
