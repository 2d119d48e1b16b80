//! `/v1/limits`: lists the limits, and changes them while the cluster runs.

use std::fmt;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{Request, Response, Uri};
use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde_json::{Map, Value};
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Algorithm, CONFIRM_SLOT_DEFAULT, CONFIRM_WAIT_DEFAULT, Limit};

use super::parameters::{self, ByQuery, PathResult};
use super::{HandlerResult, Shared, run_blocking, view};
use crate::api::Api;
use crate::api::problem::{Kind, Problem};
use crate::api::render;
use crate::api::server::body;
use crate::api::server::rights::{Need, Rights};
use crate::config::capital_m::CapitalM;
use crate::config::{duration_warnings_of_json, retention};
use crate::responses::{self, DeletedLimit, SetLimit, Warning};

/// Fields that `GET /v1/limits` returns but that don't define a limit. `PUT` ignores them, so that a client can send
/// back what it got.
const READ_ONLY: [&str; 6] = ["capacity", "window_ms", "source", "from_flag", "changed_at", "changed_by"];

/// Lists the limits in force.
#[utoipa::path(get, path = "/v1/limits", responses((status = 200, body = responses::Limits), (status = 503)))]
pub async fn list_limits(State(api): Shared, Extension(rights): Extension<Rights>) -> Response<Body> {
    let mut limits = view::limits_in_force(&api);
    // an administrator sends a limit back with its overrides in order to change it
    if !rights.allow(Need::Admin) {
        view::hide_secret_keys(&mut limits, &api);
    }
    render::json(&limits)
}

/// Sets a limit on all nodes, until it is deleted.
///
/// The limit keeps `protect_usage` unless the body names it.
#[utoipa::path(put, path = "/v1/limits/{name}", params(ByQuery),
    request_body = ref("#/components/schemas/ConfiguredLimit"),
    responses((status = 200, body = SetLimit), (status = 503)))]
pub async fn set_limit(State(api): Shared, name: PathResult<String>, request: Request<Body>) -> HandlerResult {
    let uri = request.uri().clone();
    let body = body::read(request).await?;
    let name = parameters::limit(name)?;
    let by = parameters::author(&uri)?;

    let mut result = run_blocking({
        let api = api.clone();
        let name = name.clone();
        move || set(&api, &name, &body, by.as_deref())
    })
    .await??;

    result.warnings.extend(api.namesake_warning(&name).await);
    result.warnings.extend(api.unshared_warning());
    if api.is_off(LimitRef::Named(&name)) {
        result.warnings.push(Warning::unreached(format!("the limit is switched off: see `spillgate limit on {name}`")));
    }
    Ok(render::json(&result))
}

/// Deletes a limit that was set through the API.
#[utoipa::path(delete, path = "/v1/limits/{name}", params(ByQuery),
    responses((status = 200, body = DeletedLimit), (status = 404), (status = 503)))]
pub async fn delete_limit(State(api): Shared, name: PathResult<String>, uri: Uri) -> HandlerResult {
    let name = parameters::limit(name)?;
    let by = parameters::author(&uri)?;
    run_blocking(move || delete(&api, &name, by.as_deref())).await?
}

/// Sets a limit on all nodes.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
fn set(api: &Api, name: &str, body: &[u8], by: Option<&str>) -> Result<SetLimit, Problem> {
    api.reject_if_draining()?;
    let mut limit = read(name, body, api.driver.limits().find(name))?;

    // the limit may outlive the part of the configuration that marks its keys
    if api.control.gateways().secret_limits.contains(name)
        && limit.get("secret").is_none_or(|given| given.is_boolean() || given.is_null())
    {
        limit.insert("secret".to_owned(), true.into());
    }
    let is_protected = || api.driver.limits().find(name).is_some_and(Limit::protects_usage);
    if is_protected() && limit.get("protect_usage").is_none_or(Value::is_null) {
        limit.insert("protect_usage".to_owned(), true.into());
    }

    let mut warnings = spell_out_rates(&mut limit);
    warnings.extend(duration_warnings_of_json(name, &limit).into_iter().map(Warning::ambiguous_duration));

    let before = api.driver.limits();
    let persistent = api.control.set_limit(name, &limit, by).map_err(|e| Problem::new(Kind::InvalidValue, e))?;
    let limits = api.driver.limits();
    let changes = api.control.changes();
    let limit = limits.find(name).map(|limit| view::limit(name, limit, changes.get(name), api.driver.on_partition()));

    warnings.extend(shorter_history(before.find(name), limits.find(name)));
    warnings.extend(orphans_of(api, name));
    if is_protected() && !api.access.has_administrators() {
        warnings.push(Warning::unprotected(name));
    }
    Ok(SetLimit { limit, persistent, warnings })
}

/// Spells out the unit of rates like `50000/M`, so that nodes of all versions read the same. Returns a warning for each.
fn spell_out_rates(limit: &mut Map<String, Value>) -> Vec<Warning> {
    let text = |field: &str| limit.get(field).and_then(Value::as_str);
    let implied = text("rate").and_then(|rate| rate.parse().ok()).map(|rate| Algorithm::default_for(rate).as_str());
    let is_calendar = text("algorithm").or(implied) == Some(Algorithm::CalendarWindow.as_str());
    let rates = limit.iter_mut().flat_map(|(field, value)| match (field.as_str(), value) {
        ("rate", rate) => vec![rate],
        ("override" | "plan", Value::Array(all)) => all.iter_mut().filter_map(|one| one.get_mut("rate")).collect(),
        _ => Vec::new(),
    });
    rates.filter_map(|rate| spell_out_rate(rate, is_calendar)).collect()
}

fn spell_out_rate(rate: &mut Value, is_calendar: bool) -> Option<Warning> {
    let read = CapitalM::read(rate.as_str()?, is_calendar)?;
    *rate = read.spelled.into();
    Some(Warning::ambiguous_rate(read.warning))
}

/// Logs and returns a warning if a change has shortened the time for which a limit's usage is kept.
fn shorter_history(old: Option<&Limit>, new: Option<&Limit>) -> Option<Warning> {
    retention::of_limit(old?, new?).inspect(|warning| tracing::warn!("{}", warning.detail))
}

/// Warns of the keys that have lost the limit `name`, or one of its plans.
fn orphans_of(api: &Api, name: &str) -> Vec<Warning> {
    api.control.health().orphans.into_iter().filter(|orphans| orphans.limit == name).map(Warning::from).collect()
}

/// Deletes a limit that was set through the API, on all nodes.
///
/// # Errors
/// A [`Problem`] if no such limit was set.
fn delete(api: &Api, name: &str, by: Option<&str>) -> Result<Response<Body>, Problem> {
    api.reject_if_draining()?;
    let before = api.driver.limits();
    let deleted = api.control.delete_limit(name, by).map_err(|e| Problem::new(Kind::InvalidValue, e))?;
    let limits = api.driver.limits();
    let limit = limits.find(name).map(|limit| view::limit(name, limit, None, api.driver.on_partition()));
    let limit = limit.map(|limit| view::with_origin(api, limit));
    match limit {
        limit if deleted => {
            let mut warnings = Vec::from_iter(shorter_history(before.find(name), limits.find(name)));
            warnings.extend(orphans_of(api, name));
            warnings.extend(api.unshared_warning());
            if let Some((rule, _)) =
                api.control.gateways().missing_limits(&limits).find(|(_, missing)| *missing == name)
            {
                warnings.push(Warning::unreached(format!(
                    "the rule {rule} names this limit, and that entry now counts nothing"
                )));
            }
            Ok(render::json(&DeletedLimit { deleted: name.to_owned(), limit, warnings }))
        }
        Some(_) => {
            let detail = format!("limit {name:?} was not set over the API: delete it from the configuration file");
            Err(Problem::new(Kind::UnknownLimit, detail))
        }
        None => Err(Problem::unknown_limit(name, &limits)),
    }
}

/// Reads a limit, and returns it with the keys of the configuration file.
fn read(name: &str, body: &[u8], current: Option<&Limit>) -> Result<Map<String, Value>, Problem> {
    let Fields(mut fields) = serde_json::from_slice(body).map_err(|e| {
        let example = r#"{"rate":"100/s","burst":200}"#;
        Problem::new(Kind::Malformed, format!("the body can't be read: {e}; send for example {example}"))
    })?;
    let invalid = |detail: String| Problem::new(Kind::InvalidValue, detail);
    drop_default_wait(&mut fields);
    drop_inherited(&mut fields);
    join_ban_times(&mut fields);
    if let Some(current) = current {
        drop_inherited_rates(&mut fields, current);
    }

    let mut limit = Map::new();
    for (field, value) in fields {
        match (field.as_str(), value) {
            ("name", given) if given == name => {}
            ("name", given) => return Err(invalid(format!("name {given} must be {name:?}, as in the path"))),
            (field, _) if READ_ONLY.contains(&field) => {}
            ("confirm_wait_ms" | "max_delay_ms" | "lease_ttl_ms", Value::Number(ms)) => {
                limit.insert(field.trim_end_matches("_ms").to_owned(), format!("{ms}ms").into());
            }
            ("confirm_wait_ms" | "max_delay_ms" | "lease_ttl_ms", Value::Null) => {}
            ("override" | "overrides" | "plan" | "plans", Value::Array(all)) if all.iter().all(Value::is_object) => {
                limit.insert(field.trim_end_matches('s').to_owned(), all.into_iter().map(without_read_only).collect());
            }
            ("override" | "overrides", given) if !given.is_null() => {
                let example = r#"[{"key":"premium:*","rate":"1000/s"}]"#;
                return Err(invalid(format!("{field} must be a list like {example}")));
            }
            ("plan" | "plans", given) if !given.is_null() => {
                return Err(invalid(format!(r#"{field} must be a list like [{{"name":"gold","rate":"1000/s"}}]"#)));
            }
            (_, value) => _ = limit.insert(field, value),
        }
    }

    drop_implied(&mut limit);
    Ok(limit)
}

/// Removes the wait that `GET /v1/limits` shows for a limit without a `confirm_wait`, unless the client has changed it.
/// Otherwise a limit that is sent back would get a fixed wait.
fn drop_default_wait(fields: &mut Map<String, Value>) {
    let adapts = fields.remove("confirm_wait_adapts").is_some_and(|adapts| adapts == true);
    let has_concurrency = fields.get("concurrency").is_some_and(|concurrency| !concurrency.is_null())
        || fields.get("rate").and_then(Value::as_str).is_some_and(|rate| rate.ends_with("at once"));
    let default = if has_concurrency { CONFIRM_SLOT_DEFAULT } else { CONFIRM_WAIT_DEFAULT };
    if adapts && fields.get("confirm_wait_ms").and_then(Value::as_f64) == Some(responses::millis(default)) {
        fields.remove("confirm_wait_ms");
    }
}

/// Removes the `on_partition` that a limit has only inherited, unless the client has changed it.
fn drop_inherited(fields: &mut Map<String, Value>) {
    let inherited = fields.remove("inherited_on_partition");
    if inherited.as_ref() == fields.get("on_partition") {
        fields.remove("on_partition");
    }
}

/// Turns the `for` and `then` of a ban, as `GET /v1/limits` shows them, into the list `for`.
fn join_ban_times(fields: &mut Map<String, Value>) {
    let Some(ban) = fields.get_mut("ban").and_then(Value::as_object_mut) else { return };
    if let (Some(first @ Value::String(_)), Some(Value::Array(later))) = (ban.get("for"), ban.get("then")) {
        let times = [first].into_iter().chain(later).cloned().collect();
        ban.insert("for".to_owned(), times);
    }
    // a client that sends a list of its own means the whole list
    if ban.get("for").is_some_and(Value::is_array) {
        ban.remove("then");
    }
}

/// Removes the rates that plans have only inherited from the `current` limit, if the client sends those plans back as it
/// has got them. They then go on following the limit's rate.
fn drop_inherited_rates(fields: &mut Map<String, Value>, current: &Limit) {
    let rate = Value::from(current.rule().rate().to_string());
    let capacity = Value::from(current.rule().capacity());

    for plan in fields.get_mut("plans").and_then(Value::as_array_mut).into_iter().flatten() {
        let inherits = plan["name"].as_str().is_some_and(|name| current.plan_inherits_rate(name));
        let is_sent_back = plan["rate"] == rate && plan["capacity"] == capacity;
        let has_same_size = ["burst", "concurrency"].iter().all(|size| plan[size].is_null() || plan[size] == capacity);

        if let Some(plan) = plan.as_object_mut()
            && inherits
            && is_sent_back
            && has_same_size
        {
            plan.retain(|field, _| !["rate", "burst", "concurrency"].contains(&field.as_str()));
        }
    }
}

/// Removes what `GET /v1/limits` derives from a concurrency.
fn drop_implied(fields: &mut Map<String, Value>) {
    let has_concurrency = fields.get("concurrency").is_some_and(|concurrency| !concurrency.is_null());
    fields.retain(|field, value| match field.as_str() {
        "algorithm" => !has_concurrency || *value != "concurrency",
        "rate" => !has_concurrency || !value.as_str().is_some_and(|rate| rate.ends_with("at once")),
        "concurrency" => has_concurrency,
        _ => true,
    });
}

fn without_read_only(mut one: Value) -> Value {
    if let Some(fields) = one.as_object_mut() {
        fields.retain(|field, _| !READ_ONLY.contains(&field.as_str()));
        drop_implied(fields);
    }
    one
}

/// The fields of a JSON object, which must not have a name twice.
struct Fields(Map<String, Value>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Each;
        impl<'de> Visitor<'de> for Each {
            type Value = Fields;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
                let mut fields = Map::new();
                while let Some((field, value)) = map.next_entry::<String, Value>()? {
                    if fields.contains_key(&field) {
                        return Err(de::Error::custom(format!("{field:?} is given twice")));
                    }
                    fields.insert(field, value);
                }
                Ok(Fields(fields))
            }
        }
        deserializer.deserialize_map(Each)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;
    use spillgate_core::limit::{Limits, OnPartition};

    use super::*;
    use crate::config::{Config, Overrides, limit_of_json};

    fn rejected(body: &str) -> Problem {
        super::read("api", body.as_bytes(), None).unwrap_err()
    }

    #[test]
    fn a_limit_round_trips_from_get_to_put() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.toml");
        let text = r#"
            [[limit]]
            name = "all"
            algorithm = "leaky-bucket"
            rate = "100/s"
            burst = 300
            max_overshoot = "7%"
            confirm_wait = "1500us"
            max_delay = "2s"
            on_partition = "continue"
            enforce = false
            reserve = { low = 0.2 }
            [[limit.override]]
            key = "vip:*"
            burst = 400
            [[limit.override]]
            key = "none"
            rate = "0/s"
            [[limit]]
            name = "jobs"
            concurrency = 4
            secret = true
            lease_ttl = "5s"
            [[limit.override]]
            key = "none"
            concurrency = 0
            [[limit.plan]]
            name = "more"
            concurrency = 8
            [[limit]]
            name = "monthly"
            rate = "100k/month"
            timezone = "Asia/Tokyo"
            starts = "2026-01-31"
            ban = { after = 10, for = "15m" }
            [[limit.plan]]
            name = "Gold"
            rate = "1M/quarter"
            [[limit]]
            name = "blocked"
            rate = "0/s"
            [[limit]]
            name = "window"
            algorithm = "fixed-window"
            rate = "unlimited"
            accuracy = "strict"
        "#;

        std::fs::write(&file, text).unwrap();
        let limits = Config::load(Some(&file), &Overrides::default()).unwrap().limits;
        let told = serde_json::to_value(view::limits(&limits, &BTreeMap::new(), Some(OnPartition::Deny))).unwrap();

        let sent_back = told["limits"].as_array().unwrap().iter().map(|limit| {
            let name = limit["name"].as_str().unwrap();
            limit_of_json(name, &super::read(name, limit.to_string().as_bytes(), None).unwrap()).unwrap()
        });
        let again = Limits::new(sent_back).unwrap();
        assert_eq!(
            serde_json::to_value(view::limits(&again, &BTreeMap::new(), Some(OnPartition::Deny))).unwrap(),
            told
        );
    }

    #[test]
    fn a_wait_that_a_client_has_changed_or_fixed_is_kept() {
        for (wait_ms, adapts, kept) in [(20, true, None), (500, true, Some("500ms")), (20, false, Some("20ms"))] {
            let body = json!({"rate": "5/s", "confirm_wait_ms": wait_ms, "confirm_wait_adapts": adapts});
            let limit = super::read("api", body.to_string().as_bytes(), None).unwrap();
            assert_eq!(limit.get("confirm_wait").and_then(Value::as_str), kept, "{body}");
        }
    }

    #[test]
    fn an_invalid_limit_is_rejected_with_the_name_of_the_field() {
        for (body, kind, part) in [
            ("", Kind::Malformed, "send for example"),
            ("[]", Kind::Malformed, "an object"),
            (r#"{"rate":"5/s","rate":"6/s"}"#, Kind::Malformed, "\"rate\" is given twice"),
            (r#"{"rate":"5/s","name":"other"}"#, Kind::InvalidValue, "name \"other\" must be \"api\""),
            (r#"{"rate":"5/s","overrides":{"key":"vip"}}"#, Kind::InvalidValue, "overrides must be a list"),
        ] {
            let problem = rejected(body);
            assert!(problem.kind == kind && problem.detail.contains(part), "{body}: {problem:?}");
        }
        let read = super::read("api", br#"{"name":"api","rate":"5/s","burst":null}"#, None).unwrap();
        assert_eq!(Value::Object(read), json!({"rate": "5/s", "burst": null}));
    }
}
