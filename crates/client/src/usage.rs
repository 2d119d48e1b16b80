//! What keys have used under a metered limit.

use std::time::Duration;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::keys::{escape, parameter};
use crate::masking::debug_with_masked_key;
use crate::message::fitting;
use crate::{Client, Error};

/// For how long a pending page is requested again.
const FINAL_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// What a key has used in one period, at all nodes.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct UsageRow {
    /// The key.
    pub key: String,
    /// The key's plan in that period.
    pub plan: Option<String>,
    /// When the period starts, in RFC 3339.
    pub starts_at: String,
    /// When the period ends, in RFC 3339.
    pub ends_at: String,
    /// The tokens that were used.
    pub used: u64,
    /// The tokens of the period without `extra`; `None` if they are unlimited.
    pub capacity: Option<u64>,
    /// The tokens of a top-up.
    pub extra: u64,
    /// Whether the period has ended, and `used` can't change any more.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The tokens that are no overage, with `extra`; `None` if they are unlimited, or if the node is too old.
    pub included: Option<u64>,
    /// The used tokens beyond `included`; `None` only if the node is too old.
    pub overage: Option<u64>,
    /// What the key has used under each stored plan, the oldest first.
    #[serde(default)]
    pub plans: Vec<PlanUsage>,
}

debug_with_masked_key!(UsageRow { key; plan, starts_at, ends_at, used, capacity, extra, is_final, included, overage, plans });

/// What a key has used in one period while it had one plan.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct PlanUsage {
    /// The plan in the key's settings; `None` while they had none.
    pub plan: Option<String>,
    /// When the key got the plan, in RFC 3339. The first part has the start of the period.
    pub from: String,
    /// The tokens.
    pub used: u64,
}

/// A page of usage.
#[derive(Clone, Deserialize)]
pub struct UsagePage {
    /// The rows.
    pub usage: Vec<UsageRow>,
    /// The value of `after` for the next page; `None` on the last page.
    pub next: Option<String>,
    /// Keys that are missing from the page, because the node lacks their text.
    pub unnamed_keys: u64,
    /// The tokens of the selected periods that a full table has forgotten.
    pub forgotten_tokens: u64,
    /// Whether the usage of ended periods can still change. Whole rows may then be missing.
    #[serde(default)]
    pub pending: bool,
}

debug_with_masked_key!(UsagePage { next; usage, unnamed_keys, forgotten_tokens, pending });

/// Which periods a list has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Periods {
    /// Each key's running period.
    Current,
    /// Each key's previous period.
    Previous,
    /// All that are kept.
    All,
}

/// The order of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageSort {
    /// By key.
    Key,
    /// The most tokens first.
    Used,
    /// The largest part of the included tokens first.
    Percent,
}

/// Which rows a list has. The default is the running period of every key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UsageQuery {
    /// The periods.
    pub period: Option<Periods>,
    /// Only keys that have used at least this much of their included tokens, like 80.
    pub min_percent: Option<f64>,
    /// Only periods that ended after this time, in RFC 3339.
    pub ended_after: Option<String>,
    /// Only periods that ended before this time, in RFC 3339.
    pub ended_before: Option<String>,
    /// The order. The node reads all keys for each sorted page, so leave this out to get all rows.
    pub sort: Option<UsageSort>,
    /// Lists the rows that the node has, even if usage is missing or not final.
    pub allow_incomplete: bool,
    /// Lists the rows that are left, even if some of the selected ones have expired.
    pub allow_expired: bool,
}

impl UsageQuery {
    fn parameters(&self) -> String {
        let period = self.period.map(|period| match period {
            Periods::Current => "current",
            Periods::Previous => "previous",
            Periods::All => "all",
        });
        let sort = self.sort.map(|sort| match sort {
            UsageSort::Key => "key",
            UsageSort::Used => "used",
            UsageSort::Percent => "percent",
        });
        [
            parameter("period", period),
            parameter("min_percent", self.min_percent.map(|percent| percent.to_string()).as_deref()),
            parameter("ended_after", self.ended_after.as_deref()),
            parameter("ended_before", self.ended_before.as_deref()),
            parameter("sort", sort),
            parameter("allow_expired", self.allow_expired.then_some("true")),
        ]
        .concat()
    }
}

/// The least that a key has used in its running period.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct NewUsage {
    /// The key.
    pub key: String,
    /// The tokens.
    pub used: u64,
    /// The plan, for a key whose requests name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

debug_with_masked_key!(NewUsage { key; used, plan });

impl NewUsage {
    /// Creates usage without a plan. The key is treated as in [`Check::new`](crate::Check::new).
    #[must_use]
    pub fn new(key: &str, used: u64) -> Self {
        Self { key: fitting(key), used, plan: None }
    }
}

/// The result of [`Client::raise_usages`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct UsageRaised {
    /// The keys whose usage was raised.
    pub raised: usize,
    /// The keys that had used as much already.
    pub unchanged: usize,
}

#[derive(Deserialize)]
struct Rows {
    usage: Vec<UsageRow>,
}

impl Client {
    /// Lists up to `n` rows of usage under a metered limit; at most 10,000. Go on until `next` is `None`.
    /// Fails with [`Error::Incomplete`] if usage is missing, or if that of ended periods is not final within 5 s.
    pub async fn list_usage(
        &self,
        limit: &str,
        query: &UsageQuery,
        after: Option<&str>,
        n: usize,
    ) -> Result<UsagePage, Error> {
        let path = format!("/v1/usage/{}?n={n}{}{}", escape(limit), query.parameters(), parameter("after", after));
        let deadline = Instant::now() + FINAL_WITHIN;
        loop {
            let page: UsagePage = self.manage(Method::GET, &path, None).await?;
            let UsagePage { unnamed_keys, forgotten_tokens, pending, .. } = page;
            if query.allow_incomplete || (unnamed_keys, forgotten_tokens, pending) == (0, 0, false) {
                return Ok(page);
            }
            if !pending || Instant::now() >= deadline {
                return Err(Error::Incomplete { unnamed_keys, forgotten_tokens, pending });
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Returns the periods of one key, the newest first.
    pub async fn usage_periods(&self, limit: &str, key: &str) -> Result<Vec<UsageRow>, Error> {
        self.manage(Method::GET, &key_path(limit, &self.prefix.before(key)), None).await.map(|rows: Rows| rows.usage)
    }

    /// Raises the usage of a key's running period to at least `usage.used`. This is safe to repeat.
    pub async fn raise_usage(&self, limit: &str, usage: &NewUsage) -> Result<UsageRow, Error> {
        let body = json!({ "used": usage.used, "plan": usage.plan });
        self.manage(Method::PUT, &key_path(limit, &self.prefix.before(&usage.key)), Some(body)).await
    }

    /// Like [`Client::raise_usage`] for up to 10,000 keys and 1 MiB of JSON.
    pub async fn raise_usages(&self, limit: &str, usage: &[NewUsage]) -> Result<UsageRaised, Error> {
        self.manage(Method::POST, &format!("/v1/usage/{}", escape(limit)), Some(json!({ "usage": usage }))).await
    }

    /// Gives a key `tokens` more until its running period ends, in place of an earlier top-up. `plan` is for a key whose
    /// requests name their plan.
    pub async fn set_extra(&self, limit: &str, key: &str, tokens: u64, plan: Option<&str>) -> Result<UsageRow, Error> {
        let body = json!({ "tokens": tokens, "plan": plan });
        self.manage(Method::PUT, &(key_path(limit, &self.prefix.before(key)) + "/extra"), Some(body)).await
    }
}

fn key_path(limit: &str, key: &str) -> String {
    format!("/v1/usage/{}/{}", escape(limit), escape(key))
}
