//! Why a limit is invalid.

use super::rate::{CAPACITY_MAX, PERIOD_MAX, Rate};
use super::spec::{COST_MAX, HISTORY_MAX, KEY_BYTES_MAX, LEASE_TTL_MAX, NAME_BYTES_MAX};
use crate::model::time::Nanos;

/// Why a limit is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum LimitError {
    /// The name is empty, too long or has characters that labels or headers can't contain.
    #[error("limit name {0:?} must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_', '.' or ':'")]
    Name(String),
    /// A second limit has the same name.
    #[error("limit {0:?} is defined twice")]
    Duplicate(String),
    /// Bursts are from 1 to [`CAPACITY_MAX`].
    #[error("burst {0} must be from 1 to {CAPACITY_MAX}")]
    Burst(u64),
    /// A window has no burst: its capacity is the number of tokens in the rate.
    #[error("burst {0} has no meaning for {1}: its window holds what the rate says")]
    BurstOfWindow(u64, &'static str),
    /// A rate that grants nothing or everything has no burst.
    #[error("burst {0} has no meaning for a rate of {1}")]
    BurstOfBlockedOrUnlimited(u64, Rate),
    /// Only a leaky bucket delays.
    #[error("max_delay has no meaning for {0}: only leaky-bucket delays requests")]
    DelayOfOther(&'static str),
    /// The fraction of overshoot is out of range.
    #[error("max_overshoot {0} must be above 0 and at most 1 (100%); for none use accuracy = \"strict\"")]
    MaxOvershoot(f64),
    /// The reserved fraction is out of range.
    #[error("reserve of priority {0:?} is {1}, it must be from 0 to 1")]
    Reserve(String, f64),
    /// The pattern is empty, too long, or has `*` elsewhere than at its end.
    #[error("override key {0:?} must be 1 to {KEY_BYTES_MAX} bytes with '*' at most once, at the end")]
    Pattern(String),
    /// Two overrides of a limit have the same pattern.
    #[error("override key {0:?} is given twice")]
    DuplicatePattern(String),
    /// The limit mixes rates and concurrencies.
    #[error("{0} does not fit this limit: either all its rules have a rate, or all have a concurrency")]
    Kind(Rate),
    /// A concurrency limit can't have a setting. The fields are the setting's name and the reason.
    #[error("{0} does not work with concurrency: {1}")]
    NotForConcurrency(&'static str, &'static str),
    /// The time to live of leases is out of range.
    #[error("lease_ttl {0} must be above 0 and at most {LEASE_TTL_MAX}")]
    LeaseTtl(Nanos),
    /// The rate is in months, but the algorithm is not a calendar window.
    #[error("rate {0} needs the algorithm calendar-window, not {1}; for a fixed length, write 30d or 365d")]
    MonthsOfOther(Rate, &'static str),
    /// The name of a plan is invalid, or another plan has the same name, ignoring case.
    #[error("plan name {0:?} must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_', '.' or ':', and be given once")]
    PlanName(String),
    /// The number of denials or the time of a ban is out of range.
    #[error("a ban must come after 1 to {COST_MAX} denials, and last from 1ms to {PERIOD_MAX}")]
    Ban,
    /// Too many ended periods are to be kept.
    #[error("history {0} must be from 0 to {HISTORY_MAX}")]
    History(u64),
    /// Only fixed and calendar windows have periods that can be kept.
    #[error("history has no meaning for {0}: only calendar-window and fixed-window have periods to keep")]
    HistoryOfOther(&'static str),
}
