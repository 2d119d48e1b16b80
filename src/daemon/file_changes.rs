//! Describes a reload for the journal of changes: one row for each limit and each rule that it has changed.

use std::collections::BTreeSet;

use serde_json::Value;
use spillgate_gateways::GatewayRule;

use crate::config::{Config, limit_difference};
use crate::journal::name_of_rule;
use crate::responses::ChangeRow;

/// The rows lack `by`.
pub(super) fn between(old: &Config, new: &Config) -> Vec<ChangeRow> {
    let mut rows = Vec::new();
    for name in BTreeSet::from_iter(old.limits.iter().chain(new.limits.iter()).map(|(name, _)| name)) {
        let limits = [old, new].map(|config| config.limits.find(name));
        if limits[0] != limits[1] {
            let is_secret = [old, new].iter().any(|config| config.gateways.secret_limits.contains(name));
            rows.push(row(name.to_owned(), limit_difference(limits, is_secret, old.on_partition())));
        }
    }

    for name in BTreeSet::from_iter(old.gateways.rules.keys().chain(new.gateways.rules.keys())) {
        let [before, after] = [old, new].map(|config| config.gateways.rules.get(name));
        if before != after {
            rows.push(row(name_of_rule(name), [settings_only_in(before, after), settings_only_in(after, before)]));
        }
    }
    rows
}

fn row(limit: String, [before, after]: [Option<String>; 2]) -> ChangeRow {
    ChangeRow { action: "reload".to_owned(), limit: Some(limit), before, after, ..ChangeRow::default() }
}

/// The settings of `rule` that the `other` one lacks. Of a list, those are only the items that it lacks.
fn settings_only_in(rule: Option<&GatewayRule>, other: Option<&GatewayRule>) -> Option<String> {
    let own = rule?.describe(|_| true);
    let other = other.map(|rule| rule.describe(|_| true)).unwrap_or_default();

    let mut settings = Vec::new();
    for (name, value) in own.as_object()? {
        let known: BTreeSet<_> = items(&other[name]).collect();
        let only_own: Vec<_> = items(value).filter(|item| !known.contains(item)).collect();
        if !only_own.is_empty() {
            settings.push(format!("{name} {}", only_own.join(" ")));
        }
    }
    (!settings.is_empty()).then(|| settings.join(", "))
}

fn items(value: &Value) -> impl Iterator<Item = String> {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().cloned().map(|mut item| {
        if let Value::Object(fields) = &mut item {
            fields.retain(|_, field| {
                !field.is_null() && field != false && field.as_array().is_none_or(|list| !list.is_empty())
            });
        }
        item.to_string()
    })
}
