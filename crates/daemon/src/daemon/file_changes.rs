//! Describes a reload for the journal of changes: one row for each limit and each rule that it has changed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use spillgate_config::{Config, limit_difference};
use spillgate_core::internals::records::Records;
use spillgate_gateways::GatewayRule;
use spillgate_responses::ChangeRow;

use crate::journal::name_of_rule;

/// The rows lack `by`. The `records` say which limits any configuration has made secret.
pub(super) fn between(old: &Config, new: &Config, records: &Records) -> Vec<ChangeRow> {
    let mut rows = Vec::new();
    for name in BTreeSet::from_iter(old.limits.iter().chain(new.limits.iter()).map(|(name, _)| name)) {
        let limits = [old, new].map(|config| config.limits.find(name));
        if limits[0] != limits[1] {
            let is_marked = records.has_secret_mark(name) && !new.gateways.public_limits.contains(name);
            let is_secret = is_marked || [old, new].iter().any(|config| config.gateways.secret_limits.contains(name));
            rows.push(row(name.to_owned(), limit_difference(limits, is_secret, old.on_partition())));
        }
    }

    for name in BTreeSet::from_iter(old.gateways.rules.keys().chain(new.gateways.rules.keys())) {
        let [before, after] = [old, new].map(|config| config.gateways.rules.get(name));
        if before != after {
            let difference = match [settings_only_in(before, after), settings_only_in(after, before)] {
                [None, None] => [None, Some("another order, or other secret values".to_owned())],
                shown => shown,
            };
            rows.push(row(name_of_rule(name), difference));
        }
    }
    rows
}

fn row(limit: String, [before, after]: [Option<String>; 2]) -> ChangeRow {
    ChangeRow { action: "reload".to_owned(), limit: Some(limit), before, after, ..ChangeRow::default() }
}

/// The settings of `rule` that the `other` one lacks. Of a list, those are only the items that it lacks.
fn settings_only_in(rule: Option<&GatewayRule>, other: Option<&GatewayRule>) -> Option<String> {
    let other = other.map(settings).unwrap_or_default();

    let mut differing = Vec::new();
    for (name, items) in settings(rule?) {
        let known = BTreeSet::from_iter(other.get(&name).into_iter().flatten());
        let only_own = Vec::from_iter(items.into_iter().filter(|item| !known.contains(item)));
        if !only_own.is_empty() {
            differing.push(format!("{name} {}", only_own.join(" ")));
        }
    }
    (!differing.is_empty()).then(|| differing.join(", "))
}

/// The items of each setting. An entry's setting is named like `login.cost`, or `login#2.cost` for a limit's second entry.
fn settings(rule: &GatewayRule) -> BTreeMap<String, Vec<String>> {
    let mut described = rule.describe(|_| true);
    let entries = described["limits"].take();
    let mut all = BTreeMap::from_iter(fields(&described).map(|(name, value)| (name.clone(), items(value))));

    let mut seen = BTreeMap::new();
    for (entry, described) in rule.limits.iter().zip(entries.as_array().into_iter().flatten()) {
        let number = *seen.entry(&entry.limit).and_modify(|number| *number += 1).or_insert(1);
        let label = if number == 1 { entry.limit.clone() } else { format!("{}#{number}", entry.limit) };

        for (name, value) in fields(described).filter(|(name, value)| *name != "limit" && **value != false) {
            // the order of a key's parts matters
            let items = if name == "key" { vec![key_text(value)] } else { items(value) };
            all.insert(format!("{label}.{name}"), items);
        }
    }
    all
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null())
}

fn items(value: &Value) -> Vec<String> {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().map(Value::to_string).collect()
}

/// Like `"header:x-api-key" or "address"`.
fn key_text(ways: &Value) -> String {
    let ways = ways.as_array().into_iter().flatten();
    Vec::from_iter(ways.map(|parts| items(parts).join("+"))).join(" or ")
}
