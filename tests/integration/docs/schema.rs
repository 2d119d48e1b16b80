//! Says in Markdown what a JSON Schema allows, for the configuration and for the routes.

use serde_json::Value;

use super::markdown::{link, text};

/// The items of an array. Any other value has none.
pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// The fields of an object. Any other value has none.
pub fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Whether the object that `schema` describes must have this field.
pub fn requires(schema: &Value, member: &str) -> bool {
    items(&schema["required"]).any(|name| name == member)
}

/// The name of the schema that `schema` refers to.
pub fn referred(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

fn alternatives(schema: &Value) -> impl Iterator<Item = &Value> {
    items(&schema["oneOf"]).chain(items(&schema["anyOf"]))
}

/// The description of a field. A field without one would leave a gap in the reference, so that is a failure.
pub fn meaning(name: &str, schema: &Value) -> String {
    let mut described = [schema, &schema["schema"]].into_iter().chain(alternatives(schema));
    text(described.find_map(|it| it["description"].as_str()).unwrap_or_else(|| panic!("{name} has no description")))
}

/// The values that `schema` allows, like "integer from 1 to 32".
pub fn values(schema: &Value) -> String {
    let either = |all: Vec<String>| match all.split_last() {
        Some((last, others @ [_, ..])) => format!("{} or {last}", others.join(", ")),
        _ => all.concat(),
    };
    if let Some(name) = referred(schema) {
        link(name)
    } else if let Some(first) = items(&schema["allOf"]).next() {
        values(first)
    } else if schema.get("enum").is_some() {
        either(items(&schema["enum"]).map(|word| format!("`{word}`")).collect())
    } else if alternatives(schema).next().is_some() {
        let mut all: Vec<String> = alternatives(schema).map(values).collect();
        all.sort_by_key(|one| one == "`null`");
        either(all)
    } else if schema["type"].is_array() {
        either(items(&schema["type"]).map(|kind| of_type(kind, schema)).collect())
    } else {
        of_type(&schema["type"], schema)
    }
}

/// Like [`values`], but alternatives are in parentheses.
fn grouped(schema: &Value) -> String {
    if alternatives(schema).next().is_some() { format!("({})", values(schema)) } else { values(schema) }
}

fn of_type(kind: &Value, schema: &Value) -> String {
    let range = match (schema.get("minimum"), schema.get("exclusiveMinimum"), schema.get("maximum")) {
        (Some(least), _, Some(most)) => format!(" from {least} to {most}"),
        (_, Some(below), Some(most)) => format!(" above {below} and up to {most}"),
        (Some(least), _, None) if least != 0 => format!(" from {least}"),
        _ => String::new(),
    };
    let most = |bound: &str, unit: &str| schema.get(bound).map(|n| format!(" (up to {n} {unit})")).unwrap_or_default();
    match kind.as_str() {
        Some(number @ ("integer" | "number")) => format!("{number}{range}"),
        // only durations have a comment, which is their range
        Some("string") => match schema["$comment"].as_str() {
            Some(range) => format!("duration {range}"),
            None => format!("string{}", most("maxLength", "bytes")),
        },
        Some("array") => format!("list of {}{}", grouped(&schema["items"]), most("maxItems", "items")),
        Some("object") if schema["additionalProperties"].is_object() => {
            format!("map from names to {}", grouped(&schema["additionalProperties"]))
        }
        Some("null") => "`null`".to_owned(),
        Some(other) => other.to_owned(),
        None => "any value".to_owned(),
    }
}
