//! The JSON Schema of the configuration file, for editors and validators.

use serde_json::{Map, Value, json};
use spillgate_gateways::STATUSES;

use super::keys::ROOT;
use super::kinds::{Key, Kind, NAME_BYTES_MAX};

/// Accepts everything that the core may read as a duration. The core checks the units.
const DURATION_PATTERN: &str = r"^ *(0|([0-9][0-9_,]*(\.[0-9]{1,9})? *[A-Za-zµ]+ *)+)$";
/// Accepts everything that the core may read as a rate.
const RATE_PATTERN: &str = concat!(
    r"^ *([0-9][0-9_,.]*( *[A-Za-z ]*(/|[Pp][Ee][Rr]) *[0-9A-Za-z][0-9A-Za-zµ_,. ]*| *[kKMG]? *[RrQq][Pp][SsMmHhDd] *",
    r"| *[kKMG]? *at once *)|[Uu][Nn][Ll][Ii][Mm][Ii][Tt][Ee][Dd] *)$",
);
const PERCENT_PATTERN: &str = r"^[0-9]+(\.[0-9]+)?%$";

/// Returns the schema of the whole file, draft 2020-12. It contains every key with its meaning, its default and its
/// allowed values.
#[must_use]
pub fn json_schema() -> Value {
    let mut schema = Map::new();
    schema.insert("$schema".to_owned(), json!("https://json-schema.org/draft/2020-12/schema"));
    schema.insert("title".to_owned(), json!("spillgate.toml"));
    schema.insert("description".to_owned(), json!("Configuration of a spillgate node."));
    schema.extend(table(ROOT));
    let mut schema = Value::Object(schema);
    schema["properties"]["limit"]["items"]["anyOf"] = json!([{"required": ["rate"]}, {"required": ["concurrency"]}]);
    schema
}

fn table(keys: &[Key]) -> Map<String, Value> {
    let properties: Map<_, _> = keys.iter().map(|k| (k.name.to_owned(), Value::Object(property(k)))).collect();
    let required: Vec<_> = keys.iter().filter(|k| k.required).map(|k| k.name).collect();
    let mut table = object(json!({"type": "object", "additionalProperties": false, "properties": properties}));
    if !required.is_empty() {
        table.insert("required".to_owned(), json!(required));
    }
    table
}

fn property(key: &Key) -> Map<String, Value> {
    let mut property = object(json!({"description": key.about}));
    if let Some(default) = key.default {
        property.insert("default".to_owned(), json_of(default));
    }
    property.extend(match key.kind {
        Kind::Table(keys) => table(keys),
        Kind::Tables(keys) => object(json!({"type": "array", "items": table(keys)})),
        other => object(value(other)),
    });
    property
}

fn value(kind: Kind) -> Value {
    match kind {
        Kind::Text => json!({"type": "string"}),
        Kind::Name => json!({
            "type": "string",
            "pattern": "^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$",
            "maxLength": NAME_BYTES_MAX,
        }),
        Kind::Path => json!({"type": "string", "minLength": 1}),
        Kind::Address => json!({"type": "string", "pattern": "^.+:[0-9]{1,5}$"}),
        Kind::Servers => json!({"type": "array", "items": {"type": "string"}, "minItems": 1}),
        Kind::Seeds => json!({"type": "array", "items": {"type": "string", "pattern": "^.+:[0-9]{1,5}$"}}),
        Kind::Duration { least, most } => json!({
            "type": "string",
            "pattern": DURATION_PATTERN,
            "$comment": format!("from {least} to {most}"),
        }),
        Kind::Durations { least, most } => one_or_many(&value(Kind::Duration { least, most })),
        Kind::Statuses => one_or_many(&json!({"anyOf": [
            {"type": "integer", "minimum": STATUSES.start(), "maximum": STATUSES.end()},
            {"type": "string", "pattern": "^ *([1-5][0-9][0-9]|[45][Xx][Xx]) *$"},
        ]})),
        Kind::Rate => {
            json!({"type": "string", "pattern": RATE_PATTERN, "examples": ["100/s", "1M/d", "5 per 15 minutes"]})
        }
        Kind::Count { least, most } => json!({"type": "integer", "minimum": least, "maximum": most}),
        Kind::Fraction { above_zero } => json!({"anyOf": [
            {"type": "string", "pattern": PERCENT_PATTERN},
            {"type": "number", if above_zero { "exclusiveMinimum" } else { "minimum" }: 0, "maximum": 1},
        ]}),
        Kind::Flag => json!({"type": "boolean"}),
        Kind::Choice(words) => json!({"enum": words}),
        Kind::Fractions => json!({
            "type": "object",
            "additionalProperties": value(Kind::Fraction { above_zero: false }),
        }),
        Kind::Parts => {
            let part =
                json!({"type": "string", "pattern": "^((header|query|cookie|text):.+|address|path|method|host)$"});
            json!({"type": "array", "items": {"anyOf": [part, {"type": "array", "items": part}]}})
        }
        Kind::Patterns => one_or_many(&json!({"type": "string"})),
        Kind::Conditions => one_or_many(&json!({
            "type": "object",
            "propertyNames": {"pattern": "^((header|query|cookie):.+|address|path|method|host)$"},
            "additionalProperties": value(Kind::Patterns),
        })),
        Kind::Paths | Kind::Files => json!({"type": "array", "items": {"type": "string", "minLength": 1}}),
        Kind::Hosts | Kind::Methods => json!({"type": "array", "items": {"type": "string"}}),
        Kind::Origins => json!({ "type": "array", "items": { "type": "string" } }),
        Kind::Networks => {
            json!({"type": "array", "items": {"type": "string", "pattern": r"^[0-9A-Fa-f.:\[\] ]+(/[0-9 ]+)?$"}})
        }
        Kind::Percents => {
            json!({"type": "array", "items": value(Kind::Count { least: 1, most: super::kinds::PERCENT_MAX })})
        }
        Kind::Choices(words) => json!({"type": "array", "items": value(Kind::Choice(words)), "minItems": 1}),
        Kind::Table(_) | Kind::Tables(_) => json!({}),
    }
}

fn one_or_many(item: &Value) -> Value {
    json!({"anyOf": [item, {"type": "array", "items": item}]})
}

fn object(value: Value) -> Map<String, Value> {
    if let Value::Object(map) = value { map } else { Map::new() }
}

/// Converts the default of a key from TOML to JSON.
fn json_of(toml: &str) -> Value {
    let document: Result<toml::Table, _> = toml::from_str(&format!("value = {toml}"));
    let value = document.ok().and_then(|mut d| d.remove("value")).and_then(|v| serde_json::to_value(v).ok());
    value.expect("a test reads every default")
}
