//! Customers. A customer is a key under all limits that have plans.

use http::Method;
use serde::{Deserialize, Serialize};

use crate::keys::{escape, patch};
use crate::masking::debug_with_masked_key;
use crate::{Client, Error, ScheduledChange};

/// A customer's plan, and what it has left under each limit.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct Customer {
    /// The key.
    pub key: String,
    /// The stored plan.
    pub plan: Option<String>,
    /// The time zone of its calendar, if it has its own.
    pub timezone: Option<String>,
    /// Any start of one of its periods in local time, if it has its own billing day.
    pub starts: Option<String>,
    /// When the plan and the calendar end, in RFC 3339.
    pub expires_at: Option<String>,
    /// The change that waits for its time. At the end of a trial, that is the return to the former plan.
    pub scheduled: Option<ScheduledChange>,
    /// One item for each limit that has plans, sorted by name.
    pub limits: Vec<CustomerLimit>,
}

debug_with_masked_key!(Customer { key; plan, timezone, starts, expires_at, scheduled, limits });

/// What a customer has under one limit, at all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct CustomerLimit {
    /// The limit's name.
    pub limit: String,
    /// The plan that applies.
    pub plan: Option<String>,
    /// The rate, like `100/s` or `3 at once`.
    pub rate: String,
    /// The most tokens, with a top-up; `None` if the rate is unlimited.
    pub capacity: Option<u64>,
    /// The tokens that count as used.
    pub used: u64,
    /// The tokens that are left; `None` if the rate is unlimited.
    pub remaining: Option<u64>,
    /// The tokens that are no overage; `None` if they are unlimited, or if the limit is not metered.
    pub included: Option<u64>,
    /// Under a window, when the used tokens stop counting, in RFC 3339.
    pub resets_at: Option<String>,
}

/// A change of a customer. `None` keeps a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CustomerChange {
    /// The plan. The customer gets it under every limit that has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The time zone of its calendar, like `Europe/Berlin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// Any start of one of its periods, in local time. `now` ends the running period, in each call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts: Option<String>,
    /// With a plan, when its trial ends. Alone, when the plan and the calendar end. In RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// When the plan takes effect: a time in RFC 3339, or `period-end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

impl Client {
    /// Returns a customer. A key that spillgate has never seen has no plan, and all its tokens.
    pub async fn customer(&self, key: &str) -> Result<Customer, Error> {
        self.manage(Method::GET, &self.customer_path(key), None).await
    }

    /// Changes a customer under all limits that have plans, all or none. It loses the settings that `unset` names, like
    /// `plan`.
    pub async fn update_customer(&self, key: &str, change: &CustomerChange, unset: &[&str]) -> Result<Customer, Error> {
        self.manage(Method::PATCH, &self.customer_path(key), Some(patch(change, unset))).await
    }

    fn customer_path(&self, key: &str) -> String {
        format!("/v1/customers/{}", escape(&self.prefix.before(key)))
    }
}
