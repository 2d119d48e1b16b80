//! Rates, rules and limits: values that are valid by construction.
//!
//! A [`Limit`] has a name and several rules: its own, one for each override, and one for each plan. A [`Rule`] is an
//! algorithm with its rate, burst and other settings. The [`Catalog`] holds all configured limits. A rule is *inline*
//! if it comes with a request instead of from the catalog.
//!
//! Requests for one key may name plans whose windows have different lengths, such as a day and a month. The key then
//! has a separate *count* of used tokens for each length, see [`Rule::count_tag`]. For *stay* and *move*, see the
//! crate's terms in `internals.rs`.

mod anchor;
mod calendar;
mod catalog;
mod describe;
mod error;
mod fill;
mod history;
mod limits;
mod period;
pub mod rate;
mod rule;
mod settings;
mod spec;
#[cfg(test)]
mod tests;
mod validate;

pub use self::anchor::{Anchor, LocalTime, TimeError, Zone, format_instant, parse_instant};
pub use self::catalog::{Catalog, LimitId, TALLY_OTHER, TALLY_OTHER_NAME, TallyId};
pub use self::describe::{WireRule, WireSource, describe, describe_source};
pub use self::error::LimitError;
pub use self::fill::Fill;
pub use self::limits::{Limit, Limits, OverrideSpec, PlanSpec, UnknownPlan};
pub use self::period::Period;
pub use self::rate::{CAPACITY_MAX, CONCURRENCY_MAX};
#[doc(hidden)]
pub use self::rule::StayNumber;
pub use self::rule::{Origin, Rule};
pub(crate) use self::rule::{PARKED_FOR, PARKED_MAX};
pub use self::settings::{KeySettings, SettingsError};
#[doc(hidden)]
pub use self::spec::BanGrowth;
pub use self::spec::{
    Accuracy, Algorithm, Ban, CONFIRM_SLOT_DEFAULT, CONFIRM_WAIT_DEFAULT, CONFIRM_WAIT_MAX, COST_MAX, HISTORY_MAX,
    KEY_BYTES_MAX, LEASE_TTL_DEFAULT, LEASE_TTL_MAX, MAX_OVERSHOOT_DEFAULT, NAME_BYTES_MAX, OnPartition, Reserve,
    RuleSpec,
};

/// A count of a key, with the rule under which a node has it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RuledKey<'r> {
    pub key: crate::model::key::KeyId,
    pub rule: &'r std::sync::Arc<Rule>,
}
