//! Parses and validates the JSON bodies of requests.
//!
//! A body that can't be parsed is `malformed` (400). A value out of range is `invalid-value` (422). `null` means the
//! same as an absent field. An unknown field is an error, so that a typo is never silently ignored.

mod limit;
mod rule;
mod values;

use std::borrow::Cow;
use std::sync::Arc;

use serde::de::Deserialize;
use spillgate_core::decision::{Check, CheckError, LimitRef};
use spillgate_core::lease::{LeaseId, Terms};
use spillgate_core::limit::{Algorithm, COST_MAX, KEY_BYTES_MAX, Origin, Rule, RuleSpec};
use spillgate_core::rate::{PERIOD_MAX, PERIOD_MIN, Rate, parse_duration};
use spillgate_core::time::Nanos;
use spillgate_responses::schemas;
use utoipa::ToSchema;
use utoipa::openapi::{ArrayBuilder, Ref};

use self::limit::LimitBody;
use self::rule::RuleBody;
pub(super) use self::values::{Number, Object};
use super::problem::{Kind, Problem};

/// The longest wait that a request may ask for, in milliseconds.
pub const WAIT_MS_MAX: u64 = 60_000;
/// The most checks in one batch.
pub const CHECKS_MAX: usize = 1000;

/// The limit that a request names or defines.
#[derive(Debug, PartialEq)]
pub enum Limit<'a> {
    /// The name of a configured limit.
    Named(Cow<'a, str>),
    /// The names of a configured limit and of one of its plans.
    Plan(Cow<'a, str>, Cow<'a, str>),
    /// A rule that the request defines.
    Inline(Arc<Rule>),
}

impl<'a> Limit<'a> {
    /// The same limit with `plan`, if that is given.
    pub(super) fn with_plan(self, plan: Option<Cow<'a, str>>) -> Result<Self, Problem> {
        match (self, plan) {
            (limit, None) => Ok(limit),
            (Self::Named(name) | Self::Plan(name, _), Some(plan)) => Ok(Self::Plan(name, plan)),
            (Self::Inline(_), Some(_)) => Err(invalid("plan has no meaning for a limit that the request defines")),
        }
    }

    /// The form that the driver takes.
    pub fn as_ref(&self) -> LimitRef<'_> {
        match self {
            Self::Named(name) => LimitRef::Named(name),
            Self::Plan(name, plan) => LimitRef::Plan(name, plan),
            Self::Inline(rule) => LimitRef::Inline(rule),
        }
    }
}

/// One check, from any protocol.
#[derive(Debug, PartialEq)]
pub struct CheckRequest<'a> {
    /// The limit to check.
    pub limit: Limit<'a>,
    /// The key that is counted, for example a user or an address.
    pub key: Cow<'a, str>,
    /// Tokens wanted.
    pub cost: u64,
    /// How long the node may wait for tokens before it denies the request.
    pub wait: Nanos,
    /// `normal`, or a priority in the limit's `reserve`.
    pub priority: Cow<'a, str>,
}

impl CheckRequest<'_> {
    /// The form that the driver takes.
    pub fn check(&self) -> Check<'_> {
        Check { limit: self.limit.as_ref(), key: &self.key, cost: self.cost, priority: &self.priority }
    }

    /// Copies the texts that are borrowed from the request.
    pub fn into_owned(self) -> CheckRequest<'static> {
        CheckRequest {
            limit: match self.limit {
                Limit::Named(name) => Limit::Named(Cow::Owned(name.into_owned())),
                Limit::Plan(name, plan) => Limit::Plan(Cow::Owned(name.into_owned()), Cow::Owned(plan.into_owned())),
                Limit::Inline(rule) => Limit::Inline(rule),
            },
            key: Cow::Owned(self.key.into_owned()),
            cost: self.cost,
            wait: self.wait,
            priority: Cow::Owned(self.priority.into_owned()),
        }
    }
}

/// Whether the checks of a batch depend on each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Each check is decided by itself.
    Each,
    /// All checks are granted, or none.
    All,
}

/// A batch of checks.
#[derive(Debug, PartialEq)]
pub struct Batch<'a> {
    /// 1 to [`CHECKS_MAX`] checks.
    pub checks: Vec<CheckRequest<'a>>,
    /// Whether the checks depend on each other.
    pub mode: Mode,
    /// The id with which the batch counts once.
    pub idempotency_key: Option<String>,
}

/// A key to charge, refund or reset.
#[derive(Debug, PartialEq)]
pub struct Target<'a> {
    /// The limit that counts the key.
    pub limit: Limit<'a>,
    /// The key that is counted, for example a user or an address.
    pub key: Cow<'a, str>,
    /// Tokens to take or to give back; 0 for a reset.
    pub cost: u64,
}

/// Reads the body of `POST /v1/check`.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
pub fn check(body: &[u8]) -> Result<CheckRequest<'_>, Problem> {
    check_with_id(body).map(|(wanted, _)| wanted)
}

/// Like [`check`], but also returns the field `idempotency_key`.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
#[inline]
pub fn check_with_id(body: &[u8]) -> Result<(CheckRequest<'_>, Option<String>), Problem> {
    let mut body: CheckBody<'_> = read(body, r#"{"limit":"api","key":"user:42","cost":1}"#)?;
    let id = body.idempotency_key.take();
    Ok((body.wanted()?, id))
}

/// Reads the body of `POST /v1/checks`.
///
/// # Errors
/// A [`Problem`] that names the item, the field and the value.
pub fn batch(body: &[u8]) -> Result<Batch<'_>, Problem> {
    let example = r#"{"checks":[{"limit":"api","key":"user:42","cost":1}],"mode":"each"}"#;
    let body: BatchBody<'_> = read(body, example)?;
    let mode = match body.mode.as_deref() {
        None | Some("each") => Mode::Each,
        Some("all") => Mode::All,
        Some(other) => return Err(invalid(format!("mode {:?} must be \"each\" or \"all\"", shorten(other)))),
    };
    let n = body.checks.len();
    if n == 0 || n > CHECKS_MAX {
        return Err(invalid(format!("there are {n} checks in the batch, it must have 1 to {CHECKS_MAX}")));
    }
    let items = body.checks.into_iter().enumerate();
    let checks = items.map(|(i, item)| item.0.wanted().map_err(|p| p.at(i))).collect::<Result<_, _>>()?;
    Ok(Batch { checks, mode, idempotency_key: body.idempotency_key })
}

/// Reads the body of `POST /v1/charge`, `/v1/count` or `/v1/refund`. Its cost may be up to `most`.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
pub fn tokens(body: &[u8], most: u64) -> Result<Target<'_>, Problem> {
    let body: RefundBody<'_> = read(body, r#"{"limit":"api","key":"user:42","cost":1}"#)?;
    let limit = body.limit.limit()?.with_plan(body.plan.map(Cow::Owned))?;
    Ok(Target { limit, key: checked_key(body.key)?, cost: body.cost.map_or(Ok(1), |cost| cost.whole("cost", most))? })
}

/// Reads the body of `POST /v1/reset`.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
pub fn reset(body: &[u8]) -> Result<Target<'_>, Problem> {
    let body: ResetBody<'_> = read(body, r#"{"limit":"api","key":"user:42"}"#)?;
    Ok(Target { limit: body.limit.limit()?, key: checked_key(body.key)?, cost: 0 })
}

/// Reads the body of `POST /v1/leases`. The lease is to get that `id`.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
pub fn lease(body: &[u8], id: LeaseId) -> Result<(CheckRequest<'_>, Terms), Problem> {
    let LeaseBody { limit, key, cost, wait_ms, priority, plan, ttl_ms, holder, on_expiry } =
        read(body, r#"{"limit":"jobs","key":"acme","holder":"worker 7"}"#)?;
    let ttl = match ttl_ms {
        None => None,
        Some(Number::Whole(ms @ 1..)) => Some(Nanos::from_millis(ms)),
        Some(_) => return Err(invalid("ttl_ms must be a whole number above 0")),
    };
    let refunds_on_expiry = match on_expiry.as_deref() {
        None | Some("keep") => false,
        Some("refund") => true,
        Some(other) => return Err(invalid(format!("on_expiry {:?} must be \"keep\" or \"refund\"", shorten(other)))),
    };
    let terms = Terms { id, ttl, holder: holder.map(Arc::from), refunds_on_expiry };
    Ok((CheckBody { limit, key, cost, wait_ms, priority, plan, idempotency_key: None }.wanted()?, terms))
}

/// Reads the body of `POST /v1/leases/{lease}/settle`, and returns the cost.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
pub fn settlement(body: &[u8]) -> Result<u64, Problem> {
    read::<SettlementBody>(body, r#"{"cost":1234}"#)?.cost.whole("cost", COST_MAX)
}

/// Reads the body of `POST /v1/ban`: the key, and for how long to ban it.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
pub fn ban(body: &[u8]) -> Result<(Target<'_>, Nanos), Problem> {
    let body: BanBody<'_> = read(body, r#"{"limit":{"name":"login","rate":"5/m"},"key":"user:42","for":"1h"}"#)?;
    Ok((Target { limit: body.limit.limit()?, key: checked_key(body.key)?, cost: 0 }, ban_time(&body.r#for)?))
}

/// Reads for how long a ban lasts.
pub(super) fn ban_time(text: &str) -> Result<Nanos, Problem> {
    let time = parse_duration(text).map_err(|error| invalid(format!("for: {error}")))?;
    let range = || invalid(format!("for {:?} must be from {PERIOD_MIN} to {PERIOD_MAX}", shorten(text)));
    Some(time).filter(|time| (PERIOD_MIN..=PERIOD_MAX).contains(time)).ok_or_else(range)
}

/// An inline rule of that name, for what depends on nothing but the name. `None` if no limit can have it.
pub(super) fn any_rule(name: &str) -> Option<Arc<Rule>> {
    Rule::new(name, Origin::Inline, RuleSpec::new(Algorithm::TokenBucket, Rate::UNLIMITED)).ok().map(Arc::new)
}

/// Parses a JSON object. An error shows `example`.
pub(super) fn read<'a, T: Deserialize<'a>>(body: &'a [u8], example: &str) -> Result<T, Problem> {
    let read = match std::str::from_utf8(body) {
        // checks the encoding once for the whole body, not for each string
        Ok(text) => serde_json::from_str::<Object<T>>(text),
        // reports where the encoding is invalid
        Err(_) => serde_json::from_slice(body),
    };
    read.map(|o| o.0).map_err(|e| {
        // JSON allows numbers beyond f64: a cost of 1e999 is out of range, not malformed
        let kind = if e.to_string().starts_with("number out of range") { Kind::InvalidValue } else { Kind::Malformed };
        Problem::new(kind, format!("the body can't be read: {e}; send for example {example}"))
    })
}

pub(super) fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(Kind::InvalidValue, detail)
}

/// Shortens a text from a request for an error.
pub(super) fn shorten(text: &str) -> String {
    text.chars().take(64).collect()
}

fn cost(given: Option<Number>) -> Result<u64, Problem> {
    given.map_or(Ok(1), |n| n.whole("cost", COST_MAX))
}

/// Returns the key, or a [`Problem`] if its length is out of range.
pub(super) fn checked_key(key: Cow<'_, str>) -> Result<Cow<'_, str>, Problem> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(invalid(CheckError::KeyLength(key.len()).to_string()));
    }
    Ok(key)
}

schemas::members! {
    /// How long the request may wait for tokens before it is denied. The default is 0.
    wait_ms = schemas::optional_number(0, WAIT_MS_MAX);
    /// With `each`, the default, every check is decided by itself. With `all`, either all checks are allowed or none.
    mode = schemas::optional_word(&["each", "all"]);
    /// What happens to the cost if a lease under a rate expires. `keep`, the default, leaves it charged. `refund` gives
    /// it back.
    on_expiry = schemas::optional_word(&["keep", "refund"]);
}

fn checks() -> ArrayBuilder {
    ArrayBuilder::new()
        .items(Ref::from_schema_name(CheckBody::name()))
        .min_items(Some(1))
        .max_items(Some(CHECKS_MAX))
        .description(Some("The checks."))
}

/// A request for tokens.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Check)]
pub struct CheckBody<'a> {
    /// The name of a configured limit, or the definition of a limit.
    #[serde(borrow)]
    limit: LimitBody<'a>,
    #[serde(borrow)]
    #[schema(schema_with = schemas::key)]
    key: Cow<'a, str>,
    #[schema(schema_with = schemas::optional_cost)]
    cost: Option<Number>,
    #[schema(schema_with = wait_ms)]
    wait_ms: Option<Number>,
    /// One of the priorities in the limit's `reserve`. The default is `normal`.
    priority: Option<String>,
    /// One of the limit's plans.
    plan: Option<String>,
    /// An id with which an allowed check counts once in the whole cluster, however often it is sent within ten minutes. In
    /// a batch, give it to the batch.
    #[schema(min_length = 1, max_length = 255)]
    idempotency_key: Option<String>,
}

impl<'a> CheckBody<'a> {
    fn wanted(self) -> Result<CheckRequest<'a>, Problem> {
        if self.idempotency_key.is_some() {
            return Err(invalid("idempotency_key belongs to the whole batch: put it beside checks"));
        }

        let wait_ms = self.wait_ms.map_or(Ok(0), |n| n.whole("wait_ms", WAIT_MS_MAX))?;
        Ok(CheckRequest {
            cost: cost(self.cost)?,
            limit: self.limit.limit()?.with_plan(self.plan.map(Cow::Owned))?,
            key: checked_key(self.key)?,
            wait: Nanos::from_millis(wait_ms),
            priority: self.priority.map_or(Cow::Borrowed("normal"), Cow::Owned),
        })
    }
}

/// A check, and the terms of its lease.
// This repeats `CheckBody`, because serde can't reject unknown fields beside a flattened struct.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = LeaseRequest)]
pub struct LeaseBody<'a> {
    /// The name of a configured limit, or the definition of a limit.
    #[serde(borrow)]
    limit: LimitBody<'a>,
    #[serde(borrow)]
    #[schema(schema_with = schemas::key)]
    key: Cow<'a, str>,
    #[schema(schema_with = schemas::optional_cost)]
    cost: Option<Number>,
    #[schema(schema_with = wait_ms)]
    wait_ms: Option<Number>,
    /// One of the priorities in the limit's `reserve`. The default is `normal`.
    priority: Option<String>,
    /// One of the limit's plans.
    plan: Option<String>,
    /// How long the lease lasts unless it is renewed. The limit's `lease_ttl` is the default and the maximum.
    #[schema(value_type = Option<u64>, minimum = 1)]
    ttl_ms: Option<Number>,
    #[schema(schema_with = schemas::holder)]
    holder: Option<String>,
    #[schema(schema_with = on_expiry)]
    on_expiry: Option<String>,
}

/// The real cost of a lease.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Settlement)]
pub struct SettlementBody {
    #[schema(schema_with = schemas::cost)]
    cost: Number,
}

/// Several checks in one request.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Batch)]
pub struct BatchBody<'a> {
    #[serde(borrow)]
    #[schema(schema_with = checks)]
    checks: Vec<Object<CheckBody<'a>>>,
    #[schema(schema_with = mode)]
    mode: Option<String>,
    /// An id with which the allowed checks count once in the whole cluster, however often the batch is sent within ten
    /// minutes.
    #[schema(min_length = 1, max_length = 255)]
    idempotency_key: Option<String>,
}

/// Tokens to charge, to count or to give back.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Refund)]
pub struct RefundBody<'a> {
    /// The name of a configured limit, or the definition of a limit.
    #[serde(borrow)]
    limit: LimitBody<'a>,
    #[serde(borrow)]
    #[schema(schema_with = schemas::key)]
    key: Cow<'a, str>,
    #[schema(schema_with = schemas::optional_tokens)]
    cost: Option<Number>,
    /// One of the limit's plans.
    plan: Option<String>,
}

/// A ban under a limit that requests define.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewInlineBan)]
pub struct BanBody<'a> {
    /// The definition of the limit, as in a check.
    #[serde(borrow)]
    #[schema(value_type = RuleBody)]
    limit: LimitBody<'a>,
    #[serde(borrow)]
    #[schema(schema_with = schemas::key)]
    key: Cow<'a, str>,
    /// How long the ban lasts, like `15m`.
    #[schema(example = "15m")]
    r#for: String,
}

/// The key to reset.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Reset)]
pub struct ResetBody<'a> {
    /// The name of a configured limit, or the definition of a limit.
    #[serde(borrow)]
    limit: LimitBody<'a>,
    #[serde(borrow)]
    #[schema(schema_with = schemas::key)]
    key: Cow<'a, str>,
}

#[cfg(test)]
mod tests;
