//! Makes the responses about limits and keys: `GET /v1/limits`, `/v1/keys/{limit}/{key}` and `/v1/top`.

use std::collections::{BTreeMap, BTreeSet};

use spillgate_core::limit::{Accuracy, Limit, Limits, OnPartition, Origin, Rule, format_instant};
use spillgate_core::time::Nanos;
use spillgate_core::view::{Explanation, KeyUsage, ReplicaCount, TopBy, TopKey};
use spillgate_responses::{self as responses, millis};

use crate::api::Api;
use crate::api::server::rights::{Need, Rights};
use crate::control::ChangeView;
use crate::driver::Crowd;
use crate::journal::KeyName;

/// Shows only the ends of the overrides' keys, if they are secret for a caller with these `rights`. A prefix names no
/// key, and stays.
pub fn hide_secret_keys<'l>(limits: impl IntoIterator<Item = &'l mut responses::Limit>, api: &Api, rights: Rights) {
    if rights.allow(Need::Secrets) {
        return;
    }

    for limit in limits {
        for one in limit.overrides.iter_mut().filter(|one| !one.key.ends_with('*')) {
            one.key = api.secret_keys.billed_key(&limit.name, Origin::Configured, &one.key).into_owned();
        }
    }
}

fn rate(rule: &Rule) -> responses::Rate {
    let capacity = rule.capacity();
    let window_ms = window_ms(rule);
    responses::Rate {
        rate: rule.rate().to_string(),
        burst: burst(rule),
        capacity,
        window_ms,
        concurrency: rule.rate().concurrency(),
    }
}

/// All limits. `changes` has those that were set through the API.
pub fn limits(
    limits: &Limits,
    changes: &BTreeMap<String, ChangeView>,
    default: Option<OnPartition>,
) -> responses::Limits {
    responses::Limits {
        limits: limits.iter().map(|(name, l)| limit(name, l, changes.get(name), default)).collect(),
        off: Vec::new(),
    }
}

/// The `limits` as the body of `POST /v1/config/check`.
#[must_use]
pub fn limit_definitions(limits: &Limits) -> responses::Limits {
    self::limits(limits, &BTreeMap::new(), None)
}

/// All limits of the node, with their switches.
pub fn limits_in_force(api: &Api) -> responses::Limits {
    let off = api.driver.node().table().switched_off().into_iter().map(|off| responses::OffLimit {
        limit: off.limit,
        inline: off.is_inline,
        since: format_instant(off.since),
        until: off.until.map(format_instant),
    });
    let all = limits(&api.driver.limits(), &api.control.changes(), api.driver.on_partition()).limits;
    responses::Limits { off: off.collect(), limits: all.into_iter().map(|limit| with_origin(api, limit)).collect() }
}

/// Marks a limit that comes from `--limit`.
pub fn with_origin(api: &Api, limit: responses::Limit) -> responses::Limit {
    responses::Limit { from_flag: limit.source != "api" && api.control.has_limit_flag(&limit.name), ..limit }
}

fn window_ms(rule: &Rule) -> u64 {
    if rule.is_concurrency() { 0 } else { rule.window().as_millis_ceil() }
}

fn burst(rule: &Rule) -> Option<u64> {
    (!rule.algorithm().windowed() && !rule.rate().is_blocked_or_unlimited()).then(|| rule.capacity())
}

/// One limit. `change` is present if it was set through the API. `default` is the cluster's.
pub fn limit(name: &str, limit: &Limit, change: Option<&ChangeView>, default: Option<OnPartition>) -> responses::Limit {
    let rule = limit.rule();
    let spec = rule.spec();
    let overrides = limit.overrides().into_iter().map(|(key, rule)| responses::Override { key, rate: rate(rule) });
    let plan = |name: &str, rule: &Rule| responses::Plan {
        name: name.to_owned(),
        included: rule.spec().included,
        rate: rate(rule),
    };
    let on_partition = rule.on_partition(default).as_str();

    responses::Limit {
        name: name.to_owned(),
        algorithm: spec.algorithm.as_str().to_owned(),
        rate: spec.rate.to_string(),
        burst: burst(rule),
        capacity: rule.capacity(),
        window_ms: window_ms(rule),
        concurrency: rule.rate().concurrency(),
        accuracy: spec.accuracy.as_str().to_owned(),
        max_overshoot: match spec.accuracy {
            Accuracy::Bounded { max_overshoot } => Some(max_overshoot),
            Accuracy::Strict | Accuracy::Gossip => None,
        },
        confirm_wait_ms: millis(spec.base_wait()),
        confirm_wait_adapts: spec.confirm_wait.is_none(),
        on_partition: on_partition.to_owned(),
        inherited_on_partition: spec.chosen_on_partition().is_none().then(|| on_partition.to_owned()),
        enforce: spec.enforce,
        secret: limit.has_secret_keys().then_some(true),
        protect_usage: limit.protects_usage().then_some(true),
        notify_at: limit.notify_at().map(<[u16]>::to_vec),
        included: spec.included,
        max_delay_ms: spec.max_delay.map(Nanos::as_millis_ceil),
        lease_ttl_ms: spec.lease_ttl.as_millis_ceil(),
        reserve: spec.reserve.iter().map(|r| (r.priority.clone(), r.fraction)).collect(),
        timezone: rule.anchor().map(|anchor| anchor.zone.name().to_owned()),
        starts: rule.anchor().map(|anchor| anchor.starts.to_string()),
        history: spec.history,
        ban: spec.ban.map(|ban| responses::BanRule {
            after: ban.after,
            r#for: ban.time.to_string(),
            then: limit.ban_growth().map(|growth| growth.later.iter().map(Nanos::to_string).collect()),
            forget: limit.ban_growth().map(|growth| growth.forget.to_string()),
        }),
        overrides: overrides.collect(),
        plans: limit.plans().map(|(name, rule)| plan(name, rule)).collect(),
        source: if change.is_some() { "api" } else { "file" }.to_owned(),
        from_flag: false,
        changed_at: change.map(|change| format_instant(change.at)),
        changed_by: change.map(|change| change.by.clone()),
    }
}

/// A key that this node knows.
pub fn key(limit: &str, key: &str, e: &Explanation) -> responses::Key {
    responses::Key {
        limit: limit.to_owned(),
        key: key.to_owned(),
        algorithm: e.algorithm.to_owned(),
        accuracy: e.accuracy.to_owned(),
        rate: e.rate.to_string(),
        capacity: e.capacity,
        level: e.level,
        unacked: e.unacked,
        allowance: finite(e.allowance),
        weight: finite(e.weight),
        demand: e.demand,
        bound: finite(e.bound),
        window: e.window,
        last_denied: e.denied.map(|reason| reason.as_str().to_owned()),
        last_denied_age_ms: e.denied.map(|_| e.denied_age.as_secs_ceil() * 1000),
        replicas: e.replicas.iter().map(replica_view).collect(),
        ..responses::Key::default()
    }
}

fn replica_view(r: &ReplicaCount) -> responses::Replica {
    responses::Replica {
        node: r.replica.node.to_string(),
        incarnation: r.replica.incarnation,
        granted: r.granted,
        refunded: r.refunded,
        recent: r.recent,
        demand: r.demand,
        age_ms: millis(r.age),
    }
}

/// A key that this node doesn't know, so that it has all its tokens.
pub fn unknown_key(limit: &str, key: &str, rule: &Rule) -> responses::Key {
    responses::Key {
        limit: limit.to_owned(),
        key: key.to_owned(),
        algorithm: rule.algorithm().as_str().to_owned(),
        accuracy: rule.spec().accuracy.as_str().to_owned(),
        rate: rule.rate().to_string(),
        capacity: rule.capacity(),
        level: rule.capacity() as f64,
        ..responses::Key::default()
    }
}

/// Adds the plan, the usage, the next reset and the ban of a key to its state.
pub fn with_usage(state: responses::Key, usage: &KeyUsage) -> responses::Key {
    responses::Key {
        plan: usage.plan.as_deref().map(str::to_owned),
        used: usage.used,
        resets_at: usage.resets_at.map(|wall| format_instant(Nanos(wall).as_millis_ceil())),
        banned_until: usage.rule.banned_until().map(format_instant),
        ..state
    }
}

/// The most keys that `GET /v1/top` lists.
pub const TOP_MAX: usize = 1000;

/// What `GET /v1/top` sorts the keys by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Granted,
    Denied,
    Demand,
    Waiting,
}

/// The busiest keys, busiest first.
pub fn top(api: &Api, order: Order, n: usize) -> responses::Top {
    let (table, now) = (api.driver.node().table(), api.driver.now().at);
    let crowds = api.driver.crowds();
    let ((by, keys), span) = table.with_span(now, || {
        let (by, mut keys) = match order {
            Order::Granted => ("granted", table.top(TopBy::Granted, n, Some(now))),
            Order::Denied => ("denied", table.top(TopBy::Denied, n, Some(now))),
            Order::Demand => ("demand", busiest(api, n)),
            Order::Waiting => ("waiting", Vec::new()),
        };
        keys.extend(with_counts(api, unlisted(&crowds, &keys, n)));
        (by, keys)
    });

    let mut waits: BTreeMap<_, (usize, Nanos)> = BTreeMap::new();
    for Crowd { limit, key, waiting, longest_wait, .. } in &crowds {
        // requests that name different plans have a crowd each
        let (all, longest) = waits.entry((limit.as_str(), key.as_str())).or_insert((0, Nanos::ZERO));
        *all += waiting;
        *longest = (*longest).max(*longest_wait);
    }

    // the keys of a removed limit are not in this list, so an unknown limit is one that requests define
    let keys = keys.into_iter().map(|k| {
        let wait = waits.get(&(k.limit.as_str(), k.key.as_str())).copied();
        top_key(api, order, &k, wait)
    });
    responses::Top {
        by: by.to_owned(),
        keys: keys.collect(),
        span_ms: span.length.as_millis_ceil(),
        lower_bounds: span.has_lower_bounds,
        ..responses::Top::default()
    }
}

/// The keys of `crowds` that fill `listed` up to `n`. A key has no demand while all its callers wait.
fn unlisted(crowds: &[Crowd], listed: &[TopKey], n: usize) -> Vec<(KeyName, f64)> {
    let mut names = BTreeSet::from_iter(listed.iter().map(|top| (&top.limit, &top.key)));
    let new = crowds.iter().filter(|crowd| names.insert((&crowd.limit, &crowd.key))).take(n - listed.len());
    new.map(|crowd| (KeyName { limit: crowd.limit.clone(), origin: crowd.origin, key: crowd.key.clone() }, 0.0))
        .collect()
}

/// The keys with the most demand. Those of a removed limit are left out, because they may have been secret.
fn busiest(api: &Api, n: usize) -> Vec<TopKey> {
    let limits = api.driver.limits();
    let mut busy = api.journal.busy_keys.list();
    busy.retain(|(name, _)| name.origin == Origin::Inline || limits.find(&name.limit).is_some());
    busy.truncate(n);
    with_counts(api, busy)
}

/// Looks up the counts of `keys`, each of which comes with its demand.
fn with_counts(api: &Api, keys: Vec<(KeyName, f64)>) -> Vec<TopKey> {
    let table = api.driver.node().table();
    let handles = Vec::from_iter(keys.iter().map(|(name, _)| table.handle(&name.limit, name.origin, &name.key)));
    let counts = table.keys_by_handle(&handles.iter().copied().collect());

    let keys = keys.into_iter().zip(handles).map(|((name, demand), handle)| {
        let (granted, denied) = counts.get(&handle).map_or((0, 0), |known| (known.granted, known.denied));
        TopKey { limit: name.limit, key: name.key, granted, denied, demand }
    });
    keys.collect()
}

/// `wait` has the number of callers that wait for the key, and the longest of their waits.
fn top_key(api: &Api, order: Order, k: &TopKey, wait: Option<(usize, Nanos)>) -> responses::TopKey {
    responses::TopKey {
        key: api.secret_keys.shown_key(&k.limit, Origin::Inline, &k.key).into_owned(),
        secret: api.secret_keys.is_secret_key(&k.limit, Origin::Inline, &k.key),
        waiting: wait.map_or(0, |(waiting, _)| waiting),
        longest_wait_ms: wait.map(|(_, longest)| longest.as_millis_ceil()),
        limit: k.limit.clone(),
        granted: k.granted,
        denied: k.denied,
        demand: (order == Order::Demand).then_some(k.demand),
    }
}

/// `None` for infinity, which JSON doesn't have.
fn finite(value: f64) -> Option<f64> {
    value.is_finite().then_some(value)
}

#[cfg(test)]
mod tests {

    use spillgate_core::decision::Reason;
    use spillgate_core::limit::{Algorithm, OverrideSpec, Reserve, RuleSpec};
    use spillgate_core::view::ReplicaId;

    use super::*;
    use serde::Serialize;
    use serde_json::{Value, json};

    fn value(of: &impl Serialize) -> Value {
        serde_json::to_value(of).unwrap()
    }

    #[test]
    fn the_view_of_limits_has_every_configured_setting() {
        let mut spec = RuleSpec::new(Algorithm::TokenBucket, "100/s".parse().unwrap());
        spec.burst = Some(200);
        spec.reserve = vec![Reserve { priority: "low".into(), fraction: 0.2 }];
        let premium = OverrideSpec { key: "premium-*".into(), rate: Some("1000/s".parse().unwrap()), burst: None };
        let api = Limit::new("api", spec, &[premium]).unwrap();
        let daily = RuleSpec::new(Algorithm::FixedWindow, "1M/d".parse().unwrap());
        let daily = Limit::new("daily", daily, &[]).unwrap();
        let change = ChangeView { at: 1500, by: "alice".into() };
        let changes = BTreeMap::from([("daily".into(), change)]);
        let json = value(&limits(&Limits::new([api, daily]).unwrap(), &changes, None));
        let expected = json!({
            "name": "api", "algorithm": "token-bucket", "rate": "100/s", "burst": 200, "capacity": 200,
            "window_ms": 2000, "accuracy": "bounded", "max_overshoot": 0.05, "confirm_wait_ms": 20.0,
            "confirm_wait_adapts": true, "inherited_on_partition": "continue",
            "on_partition": "continue", "enforce": true, "max_delay_ms": null, "lease_ttl_ms": 60_000, "concurrency": null, "reserve": {"low": 0.2},
            "timezone": null, "starts": null, "ban": null, "plans": [],
            "overrides": [{"key": "premium-*", "rate": "1000/s", "burst": 1000, "capacity": 1000, "window_ms": 1000, "concurrency": null}],
            "source": "file", "changed_at": null, "changed_by": null,
        });
        assert_eq!(json["limits"][0], expected);
        assert_eq!(json["limits"][1]["burst"], Value::Null);
        assert_eq!(json["limits"][1]["on_partition"], "share");
        let changed = ["source", "changed_at", "changed_by"].map(|member| json["limits"][1][member].clone());
        assert_eq!(changed, ["api", "1970-01-01T00:00:01.5Z", "alice"]);
        assert_eq!(json["limits"][1]["window_ms"], 86_400_000);
    }

    #[test]
    fn a_key_is_explained_and_infinity_is_null() {
        let explanation = Explanation {
            algorithm: "token-bucket",
            accuracy: "gossip",
            rate: "10/s".parse().unwrap(),
            capacity: 10,
            level: -1.5,
            unacked: 0.25,
            allowance: f64::INFINITY,
            weight: 0.5,
            demand: 3.0,
            bound: f64::INFINITY,
            window: None,
            denied: Some(Reason::Partition),
            denied_age: Nanos(2_000_000_001),
            replicas: vec![ReplicaCount {
                replica: ReplicaId { node: "a".into(), incarnation: 7 },
                granted: 12,
                refunded: 1,
                recent: 5,
                demand: 3.0,
                age: Nanos(1_234_567),
            }],
        };

        let json = value(&key("api", "k", &explanation));
        assert_eq!((&json["level"], &json["allowance"], &json["bound"]), (&json!(-1.5), &Value::Null, &Value::Null));
        assert_eq!((&json["last_denied"], &json["last_denied_age_ms"]), (&json!("partition"), &json!(3000)));
        let replica = json!({
            "node": "a", "incarnation": 7, "granted": 12, "refunded": 1, "recent": 5, "demand": 3.0, "age_ms": 1.234,
        });
        assert_eq!(json["replicas"], json!([replica]));

        let rule = Limit::new("api", RuleSpec::new(Algorithm::TokenBucket, explanation.rate), &[]).unwrap();
        let json = value(&unknown_key("api", "k", rule.rule()));
        assert_eq!((&json["level"], &json["replicas"]), (&json!(10.0), &json!([])));
    }
}
