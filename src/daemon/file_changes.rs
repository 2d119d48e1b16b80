//! Describes a reload for the journal of changes: one row for each limit and each rule that it has changed.

use std::collections::BTreeSet;

use serde_json::Value;
use spillgate_core::key::masked;
use spillgate_core::limit::{Limit, OnPartition};
use spillgate_gateways::GatewayRule;

use crate::config::{Config, LimitLine};
use crate::journal::name_of_rule;
use crate::responses::ChangeRow;

/// The rows lack `by`.
pub(super) fn between(old: &Config, new: &Config) -> Vec<ChangeRow> {
    let mut rows = Vec::new();
    for name in BTreeSet::from_iter(old.limits.iter().chain(new.limits.iter()).map(|(name, _)| name)) {
        let limits = [old, new].map(|config| config.limits.find(name));
        if limits[0] != limits[1] {
            let is_secret = limits.iter().flatten().any(|limit| limit.has_secret_keys())
                || [old, new].iter().any(|config| config.gateways.secret_limits.contains(name));
            let [before, after] = limits;
            let describe = |limit, other| describe_limit(limit, other, is_secret, old.on_partition());
            rows.push(row(name.to_owned(), [describe(before, after), describe(after, before)]));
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

/// The summary of `limit`, and those of its details that the `other` one lacks.
fn describe_limit(
    limit: Option<&Limit>,
    other: Option<&Limit>,
    is_secret: bool,
    default: OnPartition,
) -> Option<String> {
    let limit = limit?;
    let known = other.map(|other| details(other, is_secret)).unwrap_or_default();
    let mut parts = vec![LimitLine(limit, default).to_string()];
    parts.extend(details(limit, is_secret).difference(&known).cloned());
    Some(parts.join(", "))
}

/// The settings that a [`LimitLine`] leaves out.
fn details(limit: &Limit, is_secret: bool) -> BTreeSet<String> {
    let spec = limit.rule().spec();
    let mut details = BTreeSet::new();
    details.extend(limit.has_secret_keys().then(|| "secret".to_owned()));
    details.extend(limit.protects_usage().then(|| "protect_usage".to_owned()));
    details.extend(spec.confirm_wait.map(|time| format!("confirm_wait {time}")));
    details.extend(spec.max_delay.map(|time| format!("max_delay {time}")));
    details.extend(limit.plans().map(|(name, rule)| format!("plan {name} burst {}", rule.capacity())));

    for (key, rule) in limit.overrides() {
        let key = if is_secret { masked(&key) } else { key };
        details.insert(format!("override {key} {} burst {}", rule.rate(), rule.capacity()));
    }
    details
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
