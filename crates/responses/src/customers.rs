//! The responses about customers. A customer is a key under all limits that have plans.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::settings::ScheduledChange;
use super::warnings::Warning;

/// A customer's plan, and what it has left under each limit.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Customer {
    /// The key.
    pub key: String,
    /// The stored plan. If the limits disagree, it is that of the metered limit with the longest period.
    pub plan: Option<String>,
    /// The time zone of the customer's calendar, if it has its own.
    pub timezone: Option<String>,
    /// The start of any one of the customer's periods in local time, if it has its own billing day.
    pub starts: Option<String>,
    /// When the plan and the calendar end, in RFC 3339.
    pub expires_at: Option<String>,
    /// The change that waits for its time. At the end of a trial, that is the return to the former plan.
    pub scheduled: Option<ScheduledChange>,
    /// One item for each limit that has plans, sorted by name.
    pub limits: Vec<CustomerLimit>,
    /// After a change, whether it is saved on this node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// Effects of the change that may not be intended. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// What a customer has under one limit, at all nodes together.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CustomerLimit {
    /// The limit's name.
    pub limit: String,
    /// The plan that applies. It is stored, or the key's last check has named it.
    pub plan: Option<String>,
    /// The customer's rate, like `100/s` or `3 at once`.
    pub rate: String,
    /// The most tokens that the customer can have, with a top-up. `null` if the rate is unlimited.
    pub capacity: Option<u64>,
    /// The tokens that count as used.
    pub used: u64,
    /// The tokens that are left. `null` if the rate is unlimited.
    pub remaining: Option<u64>,
    /// The tokens of the running period that are no overage. `null` if they are unlimited, or if the limit is not metered.
    pub included: Option<u64>,
    /// Under a window, when the used tokens stop counting, in RFC 3339.
    pub resets_at: Option<String>,
}

/// Keys that have a plan under one limit, and not under another limit that has a plan of that name too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MixedPlans {
    /// The names of the two limits.
    pub limits: Vec<String>,
    /// How many keys differ between them.
    pub keys: usize,
    /// Some of those keys, or only their ends if they are secret.
    pub examples: Vec<String>,
}
