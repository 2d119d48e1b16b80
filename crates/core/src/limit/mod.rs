//! Rates, rules and limits: values that are valid by construction.

mod catalog;
mod fill;
mod limits;
pub mod rate;
mod rule;
#[cfg(test)]
mod tests;

pub use self::catalog::{Catalog, Describe, LimitId, TALLY_OTHER, TALLY_OTHER_NAME, TallyId, describe};
pub use self::fill::Fill;
pub use self::limits::{Limit, Limits, OverrideSpec};
pub use self::rate::{CAPACITY_MAX, CONCURRENCY_MAX};
pub use self::rule::{
    Accuracy, Algorithm, CONFIRM_WAIT_DEFAULT, COST_MAX, KEY_BYTES_MAX, LEASE_TTL_DEFAULT, LEASE_TTL_MAX, LimitError,
    MAX_OVERSHOOT_DEFAULT, NAME_BYTES_MAX, OnPartition, Origin, Reserve, Rule, RuleSpec,
};
