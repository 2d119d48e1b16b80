//! Reads the body of `PUT /v1/limits/{name}`, which may be a limit as `GET /v1/limits` has returned it.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde_json::{Map, Value};
use spillgate_core::limit::{CONFIRM_SLOT_DEFAULT, CONFIRM_WAIT_DEFAULT, Limit};
use spillgate_responses as responses;

use crate::api::problem::{Kind, Problem};

/// Fields that `GET /v1/limits` returns but that don't define a limit. `PUT` ignores them, so that a client can send
/// back what it got.
const READ_ONLY: [&str; 6] = ["capacity", "window_ms", "source", "from_flag", "changed_at", "changed_by"];

/// Whether the `fields` of a limit name its `history`. If a client sends back the `current` limit as it has got it, an
/// unchanged `history` does not count.
pub(super) fn names_history(fields: &Map<String, Value>, current: Option<&Limit>) -> bool {
    let is_sent_back = fields.contains_key("source");
    let known = current.and_then(|limit| limit.rule().spec().history).filter(|_| is_sent_back);

    fields.get("history").is_some_and(|history| !history.is_null() && *history != Value::from(known))
}

pub(super) fn parse(body: &[u8]) -> Result<Map<String, Value>, Problem> {
    serde_json::from_slice(body).map(|Fields(fields)| fields).map_err(|e| {
        let example = r#"{"rate":"100/s","burst":200}"#;
        Problem::new(Kind::Malformed, format!("the body can't be read: {e}; send for example {example}"))
    })
}

/// Reads a limit, and returns it with the keys of the configuration file.
pub(super) fn read(
    name: &str,
    mut fields: Map<String, Value>,
    current: Option<&Limit>,
) -> Result<Map<String, Value>, Problem> {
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
    let included = Value::from(current.rule().spec().included);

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
            plan.retain(|field, value| field != "included" || *value != included);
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
    use spillgate_config::{Config, Overrides, limit_of_json};
    use spillgate_core::limit::{Limits, OnPartition};

    use super::*;
    use crate::api::http::view;

    fn read(name: &str, body: &[u8]) -> Result<Map<String, Value>, Problem> {
        super::read(name, parse(body)?, None)
    }

    fn rejected(body: &str) -> Problem {
        read("api", body.as_bytes()).unwrap_err()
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
            limit_of_json(name, &read(name, limit.to_string().as_bytes()).unwrap()).unwrap()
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
            let limit = read("api", body.to_string().as_bytes()).unwrap();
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
        let read = read("api", br#"{"name":"api","rate":"5/s","burst":null}"#).unwrap();
        assert_eq!(Value::Object(read), json!({"rate": "5/s", "burst": null}));
    }
}
