//! The bodies of the requests that change settings.

use serde::Deserialize;
use spillgate_core::internals::key_changes::{KeyChange, Scheduled};
use spillgate_core::limit::{CAPACITY_MAX, CONCURRENCY_MAX, KeySettings, parse_instant};
use spillgate_core::rate::Rate;
use spillgate_responses::schemas;
use utoipa::ToSchema;
use utoipa::openapi::{AllOfBuilder, ArrayBuilder, ObjectBuilder, Ref};

use crate::api::http::parameters::KEYS_MAX;
use crate::api::problem::Problem;
use crate::api::request::{Number, Object, invalid};

/// The settings of a key in a request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewKeySettings)]
pub(in crate::api::http) struct SettingsBody {
    #[schema(schema_with = schemas::optional_key)]
    pub key: Option<String>,
    /// One of the limit's plans.
    plan: Option<String>,
    /// A rate of the key's own, like `500/s`.
    #[schema(example = "1M/month")]
    rate: Option<String>,
    #[schema(schema_with = schemas::burst)]
    burst: Option<Number>,
    /// How many tokens the key's leases may hold at once.
    #[schema(value_type = Option<u64>)]
    concurrency: Option<Number>,
    /// The time zone of the key's calendar.
    #[schema(example = "Europe/Berlin")]
    timezone: Option<String>,
    /// The start of any one of the key's periods, in local time. In a `PATCH`, `now` ends the running period.
    #[schema(example = "2026-01-31T00:00")]
    starts: Option<String>,
    /// When all settings of the key end, in RFC 3339. In a `PATCH` with a plan or a rate, when the former one returns.
    #[schema(example = "2027-01-01T00:00:00Z")]
    expires_at: Option<String>,
    /// Only in a `PATCH`: when the plan, the rate and the burst take effect. That is a time in RFC 3339, or `period-end`.
    #[schema(example = "period-end")]
    pub from: Option<String>,
    /// The change that the key is to wait for, as a response has it. In a `PATCH`, `null` cancels it.
    #[schema(value_type = Option<ScheduledBody>)]
    scheduled: Option<Object<ScheduledBody>>,
}

/// The plan, or the rate, that a key gets at a later time.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewScheduledChange)]
struct ScheduledBody {
    /// When the change takes effect, in RFC 3339.
    #[schema(example = "2027-01-01T00:00:00Z")]
    from: String,
    /// One of the limit's plans.
    plan: Option<String>,
    /// A rate of the key's own, like `500/s`.
    rate: Option<String>,
    #[schema(schema_with = schemas::burst)]
    burst: Option<Number>,
    /// How many tokens the key's leases may hold at once.
    #[schema(value_type = Option<u64>)]
    concurrency: Option<Number>,
}

impl SettingsBody {
    /// The change of a request that can't have `from`.
    pub fn change(self) -> Result<KeyChange, Problem> {
        if self.from.is_some() {
            return Err(invalid("from works only in a PATCH of one key; give scheduled here"));
        }

        let Self { key, plan, rate, burst, concurrency, timezone, starts, expires_at, scheduled, .. } = self;
        let settings = KeySettings { timezone, starts, ..rate_settings(plan, rate, burst, concurrency)? };
        Ok(KeyChange {
            expires_at: expires_at.map(|text| instant("expires_at", &text)).transpose()?,
            scheduled: scheduled.map(|body| body.0.change()).transpose()?,
            key: key.ok_or_else(|| invalid("key is missing"))?,
            settings,
            named: None,
        })
    }
}

impl ScheduledBody {
    fn change(self) -> Result<Scheduled, Problem> {
        let Self { from, plan, rate, burst, concurrency } = self;
        Ok(Scheduled {
            at: instant("scheduled.from", &from)?,
            settings: rate_settings(plan, rate, burst, concurrency)?,
        })
    }
}

fn rate_settings(
    plan: Option<String>,
    rate: Option<String>,
    burst: Option<Number>,
    concurrency: Option<Number>,
) -> Result<KeySettings, Problem> {
    if rate.is_some() && concurrency.is_some() {
        return Err(invalid("concurrency and rate exclude each other: give one of them"));
    }

    let concurrency = concurrency.map(|tokens| tokens.whole("concurrency", CONCURRENCY_MAX)).transpose()?;
    let rate = rate.or_else(|| Some(Rate::at_once(concurrency?).ok()?.to_string()));
    let burst = burst.map(|burst| burst.whole("burst", CAPACITY_MAX)).transpose()?;
    Ok(KeySettings { plan, rate, burst, ..KeySettings::default() })
}

/// Reads the time in a `field`.
pub(in crate::api::http) fn instant(field: &str, text: &str) -> Result<u64, Problem> {
    parse_instant(text).map_err(|error| invalid(format!("{field} {error}")))
}

/// The settings of many keys.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ManyKeys)]
pub(super) struct ManyBody {
    #[schema(schema_with = many_keys)]
    pub keys: Vec<Object<SettingsBody>>,
    /// If this is true, the settings are only checked.
    pub dry_run: Option<bool>,
    /// If this is true, an item that has only a key removes that key's settings. Otherwise it is an error.
    pub remove_empty: Option<bool>,
    /// The settings that a key keeps if its item lacks them, like `starts`. Another plan or rate still ends its expiry
    /// and its scheduled change.
    pub keep: Option<Vec<String>>,
}

fn many_keys() -> ArrayBuilder {
    let named = AllOfBuilder::new().item(Ref::from_schema_name(SettingsBody::name()));
    let named = named.item(ObjectBuilder::new().required("key"));
    ArrayBuilder::new().items(named).max_items(Some(KEYS_MAX)).description(Some("One item for each key."))
}
