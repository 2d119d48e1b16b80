//! The OpenAPI schemas of members whose Rust type allows more than the API does. They are made from the constants that
//! the code checks. A schema that allows `null` is for an optional member.

use serde_json::Value;
use spillgate_core::decision::Reason;
use spillgate_core::lease::HOLDER_BYTES_MAX;
use spillgate_core::limit::{Algorithm, CAPACITY_MAX, COST_MAX, KEY_BYTES_MAX, NAME_BYTES_MAX};
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

const ACCURACIES: [&str; 3] = ["strict", "bounded", "gossip"];

/// A whole number from `least` to `most`.
pub fn number(least: u64, most: u64) -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(least)).maximum(Some(most))
}

/// A whole number from `least` to `most`, or `null`.
pub fn optional_number(least: u64, most: u64) -> ObjectBuilder {
    number(least, most).schema_type(or_null(Type::Integer))
}

/// One of `words`.
pub fn word(words: &[&str]) -> ObjectBuilder {
    text().enum_values(Some(words.iter().copied()))
}

/// One of `words`, or `null`.
pub fn optional_word(words: &[&str]) -> ObjectBuilder {
    let values = words.iter().copied().map(Value::from).chain([Value::Null]);
    ObjectBuilder::new().schema_type(or_null(Type::String)).enum_values(Some(values))
}

fn text() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String)
}

fn or_null(kind: Type) -> SchemaType {
    SchemaType::from_iter([kind, Type::Null])
}

/// Defines a function for each schema, because `schema_with` takes the name of one.
macro_rules! members {
    ($($name:ident = $schema:expr;)*) => {
        $(pub fn $name() -> utoipa::openapi::schema::ObjectBuilder {
            $schema
        })*
    };
}
pub(crate) use members;

members! {
    key = text().min_length(Some(1)).max_length(Some(KEY_BYTES_MAX)).description(Some("maxLength counts bytes."));
    optional_key = key().schema_type(or_null(Type::String));
    limit_name = text().pattern(Some(format!("^[A-Za-z0-9_.:-]{{1,{NAME_BYTES_MAX}}}$")));
    limit_source = word(&["file", "api"]);
    cost = number(0, COST_MAX);
    optional_cost = optional_number(0, COST_MAX);
    refusals = number(1, COST_MAX);
    burst = optional_number(1, CAPACITY_MAX);
    any_algorithm = word(&[&Algorithm::ALL.map(Algorithm::as_str)[..], &[Algorithm::Concurrency.as_str()]].concat());
    optional_algorithm = optional_word(&Algorithm::ALL.map(Algorithm::as_str));
    accuracy = word(&ACCURACIES);
    optional_accuracy = optional_word(&ACCURACIES);
    reason = optional_word(&[&Reason::ALL.map(Reason::as_str)[..], &[Reason::QueueFull.as_str()]].concat());
    lease_id = text().pattern(Some("^[0-9a-f]{32}$"));
    lease_state = word(&["held", "released", "settled"]);
    holder = text().schema_type(or_null(Type::String)).max_length(Some(HOLDER_BYTES_MAX));
    readiness = word(&["ready", "joining", "draining"]);
    seed_state = word(&["ok", "self", "silent", "refused"]);
}
