//! Describes how a limit has changed, for the journal of changes.

use std::collections::BTreeSet;

use spillgate_core::internals::key::masked;
use spillgate_core::limit::{Limit, OnPartition};
use spillgate_gateways::without_credential;

use super::summary::LimitLine;

/// Describes a limit before and after a change. `is_secret` says whether a rule marks its keys as secret.
pub fn limit_difference(
    limits: [Option<&Limit>; 2],
    is_secret: bool,
    default: Option<OnPartition>,
) -> [Option<String>; 2] {
    let is_secret = is_secret || limits.iter().flatten().any(|limit| limit.has_secret_keys());
    let [before, after] = limits;
    [describe_limit(before, after, is_secret, default), describe_limit(after, before, is_secret, default)]
}

/// The summary of `limit`, and those of its details that the `other` one lacks.
fn describe_limit(
    limit: Option<&Limit>,
    other: Option<&Limit>,
    is_secret: bool,
    default: Option<OnPartition>,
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
    details.extend(limit.notify_at().unwrap_or_default().iter().map(|percent| format!("notify_at {percent}")));
    details.extend(limit.rule().is_metered().then(|| format!("history {}", limit.rule().history())));
    details.extend(spec.included.map(|tokens| format!("included {tokens}")));
    details.extend(
        limit.plans().filter_map(|(name, rule)| Some(format!("plan {name} included {}", rule.spec().included?))),
    );
    details.extend(spec.confirm_wait.map(|time| format!("confirm_wait {time}")));
    details.extend(spec.max_delay.map(|time| format!("max_delay {time}")));
    details.extend(limit.plans().map(|(name, rule)| format!("plan {name} burst {}", rule.capacity())));

    for (key, rule) in limit.overrides() {
        let key = if is_secret { masked(&key) } else { without_credential(&key).into_owned() };
        details.insert(format!("override {key} {} burst {}", rule.rate(), rule.capacity()));
    }
    details
}
