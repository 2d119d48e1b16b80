//! The HTTP routes of envoyproxy/ratelimit: the rate limit service with JSON messages, and the list of rules.

use std::fmt::Write as _;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::grpc::Code;
use super::message::{
    Descriptor, DescriptorStatus, Entry, OVER_LIMIT, Override, RateLimitRequest, RateLimitResponse, unit_of,
};
use super::should_rate_limit;
use crate::api::problem::{Kind, Problem};
use crate::api::server::rights::Rights;
use crate::api::{Api, render};

/// The names of the units, by their numbers.
const UNITS: [&str; 8] = ["UNKNOWN", "SECOND", "MINUTE", "HOUR", "DAY", "MONTH", "YEAR", "WEEK"];

// As in protobuf's JSON, a field has two spellings and may be `null`, and a number may be in quotes.

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestJson {
    domain: Option<String>,
    descriptors: Option<Vec<DescriptorJson>>,
    #[serde(default, alias = "hitsAddend")]
    hits_addend: Value,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DescriptorJson {
    entries: Option<Vec<EntryJson>>,
    limit: Option<OverrideJson>,
    #[serde(default, alias = "hitsAddend")]
    hits_addend: Value,
    #[serde(alias = "isNegativeHits")]
    is_negative_hits: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EntryJson {
    key: Option<String>,
    value: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct OverrideJson {
    #[serde(alias = "requestsPerUnit")]
    requests_per_unit: Value,
    unit: Value,
    #[serde(alias = "unitMultiplier")]
    unit_multiplier: Value,
}

/// Handles `POST /json`, with status 429 if the request is over its limit.
///
/// # Errors
/// The body is not a valid request, or the node is unavailable.
pub async fn respond(api: &Api, rights: Rights, body: &[u8]) -> Result<Response<Body>, Problem> {
    let request = serde_json::from_slice(body).map_err(|error| error.to_string()).and_then(request);
    let request = request.map_err(|why| Problem::new(Kind::Malformed, why.chars().take(500).collect::<String>()))?;
    let decided = should_rate_limit(api, rights, request).await.map_err(|(code, why)| {
        let kind = match code {
            Code::Unavailable => Kind::Unavailable,
            Code::PermissionDenied => Kind::Forbidden,
            _ => Kind::Malformed,
        };
        Problem::new(kind, why)
    })?;
    let mut response = render::json(&response(&decided));
    if decided.overall_code == OVER_LIMIT {
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    }
    Ok(response)
}

fn request(json: RequestJson) -> Result<RateLimitRequest, String> {
    Ok(RateLimitRequest {
        domain: json.domain.unwrap_or_default(),
        descriptors: json.descriptors.into_iter().flatten().map(descriptor).collect::<Result<_, String>>()?,
        hits_addend: number("hitsAddend", &json.hits_addend)?.unwrap_or_default(),
    })
}

fn descriptor(json: DescriptorJson) -> Result<Descriptor, String> {
    let entry =
        |EntryJson { key, value }| Entry { key: key.unwrap_or_default(), value: value.unwrap_or_default().into() };
    Ok(Descriptor {
        entries: json.entries.into_iter().flatten().map(entry).collect(),
        limit: json.limit.as_ref().map(own_limit).transpose()?,
        hits_addend: number("hitsAddend", &json.hits_addend)?,
        is_negative_hits: json.is_negative_hits.unwrap_or_default(),
    })
}

fn own_limit(json: &OverrideJson) -> Result<Override, String> {
    let unit = (0..).zip(UNITS).find(|(number, name)| json.unit == *name || json.unit == *number);
    Ok(Override {
        requests_per_unit: number("requestsPerUnit", &json.requests_per_unit)?.unwrap_or_default(),
        unit: unit.ok_or_else(|| format!("unit {} must be one of {}", json.unit, UNITS[1..].join(", ")))?.0,
        unit_multiplier: number("unitMultiplier", &json.unit_multiplier)?,
    })
}

fn number<T: TryFrom<u64>>(name: &str, value: &Value) -> Result<Option<T>, String> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok()).and_then(|number| number.try_into().ok());
    if number.is_none() && !value.is_null() {
        return Err(format!("{name} {value} must be a whole number of {} bits without a sign", 8 * size_of::<T>()));
    }
    Ok(number)
}

fn response(response: &RateLimitResponse) -> Value {
    let headers = response.response_headers_to_add.iter().map(|h| json!({ "key": h.key, "value": h.value }));
    without_defaults(json!({
        "overallCode": code(response.overall_code),
        "statuses": response.statuses.iter().map(status).collect::<Value>(),
        "responseHeadersToAdd": headers.collect::<Value>(),
    }))
}

fn status(status: &DescriptorStatus) -> Value {
    let limit = status.current_limit.as_ref().map(|limit| {
        without_defaults(json!({
            "name": limit.name,
            "requestsPerUnit": limit.requests_per_unit,
            "unit": unit_name(limit.unit),
            "unitMultiplier": limit.unit_multiplier,
        }))
    });
    without_defaults(json!({
        "code": code(status.code),
        "currentLimit": limit,
        "limitRemaining": status.limit_remaining,
        "durationUntilReset": status.duration_until_reset.as_ref().map(|time| format!("{}s", time.seconds)),
    }))
}

fn code(code: i32) -> &'static str {
    if code == OVER_LIMIT { "OVER_LIMIT" } else { "OK" }
}

fn unit_name(unit: i32) -> &'static str {
    usize::try_from(unit).ok().and_then(|unit| UNITS.get(unit)).unwrap_or(&UNITS[0])
}

/// Removes the fields that protobuf's JSON leaves out.
fn without_defaults(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !(value.is_null() || *value == 0 || *value == "" || *value == json!([])));
    }
    object
}

/// The text of `GET /rlconfig`: a line for each rule of the files, with the rate in force.
pub fn rules(api: &Api) -> String {
    let gateways = api.control.gateways();
    let limits = api.driver.limits();
    let mut text = String::new();
    for (place, grant) in gateways.domains.grants() {
        let spec = grant.limit.as_ref().and_then(|name| limits.find(name)).map(|limit| limit.rule().spec());
        let is_shadow = gateways.shadow_mode || spec.is_some_and(|spec| !spec.enforce);
        let rate = spec.map(|spec| spec.rate).filter(|rate| !rate.is_unlimited());
        let (unit, multiplier) = rate.map_or((0, None), |rate| unit_of(rate.period().as_secs_ceil()));
        let unit = unit_name(unit);
        let requests = rate.map_or(0, |rate| rate.tokens());
        let multiplier = multiplier.map(|n| format!(" unit_multiplier={n}")).unwrap_or_default();
        writeln!(text, "{place}: unit={unit}{multiplier} requests_per_unit={requests}, shadow_mode: {is_shadow}")
            .expect("writing to a String cannot fail");
    }
    text
}
