//! The OpenAPI schemas of fields whose Rust type allows more than the API does. They are made from the constants that
//! the code checks. A schema that allows `null` is for an optional field.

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

/// Defines a function for each schema, because `schema_with` takes the name of one. The doc comment becomes the schema's
/// description, since utoipa ignores the comment of a field that has `schema_with`.
#[macro_export]
macro_rules! members {
    ($($(#[doc = $about:literal])+ $name:ident = $schema:expr;)*) => {
        $(pub fn $name() -> utoipa::openapi::schema::ObjectBuilder {
            $schema.description(Some(concat!($($about),+).trim()))
        })*
    };
}
pub use members;

members! {
    /// Who is counted, such as a user or an address. Its length is measured in bytes.
    key = text().min_length(Some(1)).max_length(Some(KEY_BYTES_MAX));
    /// The key. It is required in a list. Otherwise the path names the key.
    optional_key = key().schema_type(or_null(Type::String));
    /// The limit's name.
    limit_name = text().pattern(Some(format!("^[A-Za-z0-9_.:-]{{1,{NAME_BYTES_MAX}}}$")));
    /// `api` if the limit was set through the API, else `file`.
    limit_source = word(&["file", "api"]);
    /// The tokens that were really used.
    cost = number(0, COST_MAX);
    /// The number of tokens. The default is 1.
    optional_cost = optional_number(0, COST_MAX);
    /// The number of tokens. The default is 1. A count takes no more than a check.
    optional_tokens = optional_number(0, CAPACITY_MAX);
    /// The number of denials within one period of the rate.
    denials = number(1, COST_MAX);
    /// The tokens in a full bucket. Windows have no burst.
    burst = optional_number(1, CAPACITY_MAX);
    /// How tokens are counted.
    any_algorithm = word(&[&Algorithm::ALL.map(Algorithm::as_str)[..], &[Algorithm::Concurrency.as_str()]].concat());
    /// How tokens are counted. The default is `token-bucket`, or `calendar-window` if the rate has months, quarters or
    /// years.
    optional_algorithm = optional_word(&Algorithm::ALL.map(Algorithm::as_str));
    /// How exactly the nodes enforce the limit.
    accuracy = word(&ACCURACIES);
    /// How exactly the nodes enforce the limit. The default is `bounded`.
    optional_accuracy = optional_word(&ACCURACIES);
    /// Why the request was denied, or why a dry run would have denied it.
    reason = optional_word(
        &[&Reason::ALL.map(Reason::as_str)[..], &[Reason::QueueFull, Reason::Unavailable].map(Reason::as_str)].concat()
    );
    /// Why this node last denied a request.
    last_reason = reason();
    /// The lease's id.
    lease_id = text().pattern(Some("^[0-9a-f]{32}$"));
    /// Whether the lease is still held, or how it has ended.
    lease_state = word(&["held", "released", "settled"]);
    /// A label for the lists of leases, such as the name of a worker.
    holder = text().schema_type(or_null(Type::String)).max_length(Some(HOLDER_BYTES_MAX));
    /// Whether the node should get traffic.
    readiness = word(&["ready", "joining", "draining"]);
    /// `self` is this node's own address. A `silent` seed does not respond. `refused` means that one of the two nodes
    /// rejects the other.
    seed_state = word(&["ok", "self", "silent", "refused"]);
}
