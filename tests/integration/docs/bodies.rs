//! Makes the part of the reference of routes that has the types of the bodies.

use std::fmt::Write as _;

use serde_json::Value;

use super::markdown::{link, table};
use super::schema::{items, meaning, members, referred, requires, values};

const INTRODUCTION: &str = "## Types

An optional field may be absent. A response leaves out an optional list that is empty, unless the list's row says otherwise.
`a.b` is the field `b` of the object `a`. `a[].b` is the field `b` of each item in the list `a`.

";
/// The sentence that the introduction says for all lists.
const ABSENT_IF_EMPTY: &str = " It is absent if there are none.";
/// This type has the fields of two others, and its description says so.
const COMBINED: &str = "ConfiguredLimit";
/// Types that have all fields of another one, although their schemas don't refer to it.
const EXTENDED: [(&str, &str); 2] = [("Limit", "Rate"), ("NewKeyUsage", "NewUsage")];
/// Types that only one field has, and whose descriptions add nothing to that field's. They are listed below it.
const NESTED: [&str; 22] = [
    "BanRule",
    "ChangeRow",
    "CheckFinding",
    "CoveredNode",
    "DeniedKey",
    "Hold",
    "LimitHistory",
    "LinkHealth",
    "MemcachedServer",
    "NewBanRule",
    "NodeRates",
    "NodeUse",
    "OffLimit",
    "Orphans",
    "RecentUse",
    "Redis",
    "Replica",
    "RuleEntry",
    "RuleTypo",
    "SeedHealth",
    "SharedAddress",
    "TopKey",
];

/// A field's name, its values and its meaning.
type Row = [String; 3];

pub fn section(schemas: &Value) -> String {
    let mut names: Vec<&str> = members(schemas).map(|(name, _)| name.as_str()).collect();
    names.retain(|name| !NESTED.contains(name));
    names.sort_unstable();

    let mut page = INTRODUCTION.to_owned();
    names.into_iter().for_each(|name| body_type(schemas, name, &mut page));
    page
}

fn body_type(schemas: &Value, name: &str, page: &mut String) {
    let schema = &schemas[name];
    write!(page, "### {name}\n\n{}", meaning(name, schema)).unwrap();
    if name == COMBINED {
        page.push_str("\n\n");
        return;
    }

    let parts: Vec<&Value> = items(&schema["allOf"]).chain([schema]).collect();
    let mut rows: Vec<Row> = parts.iter().flat_map(|part| fields(schemas, part, "")).collect();
    let extended = EXTENDED.iter().find(|(it, _)| *it == name).map(|(_, base)| *base);
    for row in extended.into_iter().flat_map(|base| fields(schemas, &schemas[base], "")) {
        let same = rows.iter().position(|own| *own == row);
        rows.remove(same.unwrap_or_else(|| panic!("{name} lacks {row:?}: remove it from EXTENDED")));
    }

    for base in parts.iter().filter_map(|part| referred(part)).chain(extended) {
        write!(page, " It has the fields of {}, and these.", link(base)).unwrap();
    }
    if schema.get("oneOf").is_some() {
        write!(page, " Value: {}.", values(schema)).unwrap();
    }
    write!(page, "\n\n{}", table(["field", "value", "meaning"], rows)).unwrap();
}

/// The fields of `object` and of the types that are nested in it. Their names begin with `prefix`.
fn fields(schemas: &Value, object: &Value, prefix: &str) -> Vec<Row> {
    let mut rows = Vec::new();
    for (name, field) in members(&object["properties"]) {
        let path = format!("{prefix}{name}");
        let label = if requires(object, name) { format!("`{path}`") } else { format!("`{path}` (optional)") };
        let value = values(field);
        let is_list = field.get("items").is_some();

        let mut about = meaning(&path, field);
        if is_list {
            about = about.replace(ABSENT_IF_EMPTY, "");
        }

        if let Some(nested) = NESTED.into_iter().find(|nested| value.contains(&link(nested))) {
            rows.push([label, value.replace(&link(nested), "object"), about]);
            rows.extend(fields(schemas, &schemas[nested], &format!("{path}{}.", if is_list { "[]" } else { "" })));
        } else {
            rows.push([label, value, about]);
        }
    }
    rows
}
