//! Metered usage: what each key has used in each period, kept for billing. [`crate::node::Metering`] has the calls.
//!
//! A configured limit is *metered* if it keeps ended periods, see [`crate::model::limit::RuleSpec::history`]. Every node knows
//! the text of each metered key, and the usage of its running and its ended periods.
//!
//! - A key's *calendar* says when its periods begin and end. It changes, for example, with a new billing day, or with a
//!   plan that has another period.
//! - A *stay* is an unbroken time that a key spends in one period. It usually lasts as long as the period. A change of
//!   the calendar, a reset or a jump of the clock ends it sooner. Tokens remain in the stay in which they were counted.
//! - A *row* is what is listed and billed for one period: the sum of one or more stays.
//! - A *move* says that the tokens in one period's row are listed in the row of another period. For example, when a
//!   daily key becomes monthly, today's tokens move into this month's row.
//! - A row *rests* if the key has left it for a shorter period. For example, when a monthly key becomes daily, the
//!   month's row keeps its tokens until the month ends.
//! - The key's level, which says how many tokens are left, *carries* the ended stays that count against the running
//!   quota.
//! - A *top-up* is extra tokens for one key in one period. An import raises a key's usage to what another system has
//!   counted.
//! - A *part* of a row is what the key has used under one of its stored plans. See `parts.rs`.
//!
//! # The way of a grant
//!
//! | step | where |
//! | --- | --- |
//! | If the period is over, the running stay joins the ended ones. | `Entry::roll`, `MeteredKey::end_period` |
//! | The grant is decided and counted in the level, as for any key. | `requests` |
//! | A report sends the key's name, moves and ended stays before its cell. | `before_report` in `gossip` |
//! | A peer finds the key's count that has the cell's stay. | `place_of` in `gossip` |
//! | It merges the cell into an ended stay, or else into the level. | `MeteredKey::merge_if_ended`, `Entry::merge` |
//! | Each node saves the key's stays with their cells. | `MeteredKeys::save_usage` |
//! | A list sums up the stays of each row. | `Periods::rows` |
//!
//! `crdt` defines *run*, *cell*, *update* and *base usage*.

mod ended;
mod parts;
mod periods;

use std::sync::Arc;

pub(crate) use self::ended::Ended;
pub use self::parts::PlanUsage;
pub(crate) use self::parts::used_by_earlier_parts;
pub(crate) use self::periods::{Move, Numbered, Periods};
use crate::crdt::lease_state::IdempotencyError;
use crate::model::decision::CheckError;
use crate::model::limit::{CAPACITY_MAX, Period, Rule};
use crate::model::time::Nanos;

/// The largest usage of a period that stays exact in a 64-bit float, as JSON and Redis use it. An import can't set
/// more.
pub const USAGE_MAX: u64 = 1 << 53;

/// For how long after its end a row can still reach a [threshold](crate::limit::Limit::notify_at). Its last tokens may
/// arrive late, after a partition.
pub const LATE_USAGE_MAX: Nanos = Nanos::from_secs(2 * 86_400);

/// What a key has used in one period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The plan that the key had at the end of the period, or has now.
    pub plan: Option<Arc<str>>,
    /// The period.
    pub period: Period,
    /// The tokens that were granted and charged, without those that were refunded.
    pub used: u64,
    /// The tokens that the key's rate allows in the period, without the top-up. `None` if the rate is unlimited.
    pub capacity: Option<u64>,
    /// The tokens of the period's top-up.
    pub extra: u64,
    /// The tokens that the price of the row's plan covers, without the top-up. `None` if they are unlimited.
    pub included_by_plan: Option<u64>,
    /// The tokens that earlier plans of the period have covered.
    pub covered_before: u64,
    /// What the key has used under each stored plan, the oldest first. It is empty if only requests have named its plans.
    pub parts: Vec<PlanUsage>,
    /// Which of the key's periods this is.
    pub age: Age,
    /// Whether the row is ready to be billed: the period has ended, all members have reported their usage of it, and
    /// none of its leases is still held.
    pub is_final: bool,
}

/// Which of a key's periods a [`Row`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// The running period, or another period that has not ended yet. The latter is a longer period that the key has
    /// left for a shorter one, or a future period that a wrong clock has shown.
    Current,
    /// The period before the running one. For a period that is shorter than the limit's, one that has ended in the limit's
    /// previous period.
    Previous,
    /// An earlier period.
    Earlier,
}

impl Row {
    /// A row that is not final.
    pub(crate) fn new(rule: &Rule, period: Period, used: u64, age: Age) -> Self {
        let capacity = (!rule.rate().is_unlimited()).then(|| rule.capacity() - rule.extra());
        Self {
            plan: rule.plan().cloned(),
            period,
            used,
            capacity,
            extra: rule.extra(),
            included_by_plan: rule.included(),
            covered_before: 0,
            parts: Vec::new(),
            age,
            is_final: false,
        }
    }

    /// The tokens that are no overage, with those of the top-up. `None` if they are unlimited.
    ///
    /// A downgrade turns no token into overage that the plan before it has covered.
    #[must_use]
    pub fn included(&self) -> Option<u64> {
        Some(self.included_by_plan?.max(self.covered_before).saturating_add(self.extra))
    }

    /// The used tokens beyond the [included](Self::included) ones.
    #[must_use]
    pub fn overage(&self) -> u64 {
        self.included().map_or(0, |included| self.used.saturating_sub(included))
    }
}

/// The rows of a limit that had usage, and are too old to be listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiredRows {
    /// The wall-clock time at which the latest of them has ended, or 0.
    pub until: u64,
    /// Whether some of them would be [`Age::Previous`], because their plans have shorter periods than the limit.
    pub in_previous: bool,
}

/// A request that was denied because its key had too few tokens left in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The period.
    pub period: Period,
    /// The request's cost.
    pub cost: u64,
}

impl Denial {
    /// Merges a `later` denial of the same count into this one. Within a period, the highest cost stays.
    pub fn merge(&mut self, later: Self) {
        if later.period != self.period || later.cost > self.cost {
            *self = later;
        }
    }
}

/// Usage that another system has counted for a key, and that the key's running period is to include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Import<'a> {
    /// The key.
    pub key: &'a str,
    /// The plan that the key's requests name. `None` stands for the plan of the key's last check.
    pub plan: Option<&'a str>,
    /// The usage to which the running period is raised. A higher usage stays as it is.
    pub used: u64,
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
    /// The key's rate is 0, so nothing is counted for it.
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
    /// An import that adds usage was interrupted, and the nodes have forgotten how far it came.
    #[error(
        "an earlier run of this import was interrupted more than five minutes ago, and has added the usage of some of \
         these keys; compare their usage with the file, and add the missing rows from a new file"
    )]
    Interrupted,
    /// The node has no room to remember the keys of an import that adds usage.
    #[error(transparent)]
    Idempotency(#[from] IdempotencyError),
}
