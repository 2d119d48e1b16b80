//! Reads `[[limit]]` with its overrides and plans, and reports errors of the core at the right line.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::slice;

use spillgate_core::limit::{
    Accuracy, Algorithm, Anchor, Ban, Limit, LimitError, Limits, MAX_OVERSHOOT_DEFAULT, OnPartition, Origin,
    OverrideSpec, PlanSpec, Reserve, Rule, RuleSpec,
};
use spillgate_core::rate::Rate;
use spillgate_gateways::ratelimit::Domains;
use spillgate_responses::Warning;
use spillgate_toml::{Place, Problem, may_be_secret};

use super::bans::read_ban;
use super::billing;
use super::flagged_limit::Flag;
use super::keys::known;
use super::kinds::Kind;
use super::overrides::{LIMIT_FLAG, Overrides};
use super::placed::Placed;
use super::retention;
use super::section::Section;

/// Where the text of a limit comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    /// A file or a request.
    New,
    /// A record, from a disk or a peer. A node has accepted the limit, so it applies even if its rows expire early.
    Stored,
}

/// Reads all limits: those of the file, then those of `envoy` and of flags whose names are new. A flag changes the limit
/// of its name. Also returns the names of those with `secret = false`.
pub(super) fn read_limits(
    root: &Section<'_>,
    envoy: &Domains,
    overrides: &Overrides,
    input: Input,
) -> (Limits, BTreeSet<String>) {
    let mut limits = BTreeMap::new();
    let mut public = BTreeSet::new();
    let sections = root.tables("limit", "name");
    let names: Vec<_> = sections.iter().map(|s| s.text("name")).collect();
    report_repeated(&sections, &names, "name");
    for (section, name) in sections.iter().zip(&names) {
        let flag = name.as_ref().and_then(|name| Flag::find(overrides, name.value));
        let secret = section.flag("secret").map(|flag| flag.value);
        let Some(limit) = read_limit(section, name.as_ref(), flag, input) else { continue };

        let name = limit.rule().limit().to_owned();
        if secret == Some(false) {
            public.insert(name.clone());
        }
        limits.insert(name, limit.with_secret_keys(secret == Some(true)));
    }

    for limit in envoy.limits() {
        let name = limit.rule().limit();
        if limits.contains_key(name) {
            continue;
        }

        let flagged = |flag: Flag<'_>| Limit::new(name, flag.applied_to(limit.rule().spec()), &[]);
        match Flag::find(overrides, name).map_or_else(|| Ok(limit.clone()), flagged) {
            Ok(limit) => _ = limits.insert(name.to_owned(), limit),
            Err(error) => root.report(Place::Flag(LIMIT_FLAG), &format!("limit {name:?}: {error}")),
        }
    }

    let mut by_flag = HashSet::new();
    for limit in &overrides.limits {
        let name = limit.rule().limit();
        if !by_flag.insert(name) {
            root.report(Place::Flag(LIMIT_FLAG), &format!("limit \"{name}\" is given twice: give each name once"));
        }
        limits.entry(name.to_owned()).or_insert_with(|| limit.clone());
    }
    (Limits::new(limits.into_values()).expect("a map's keys differ, and so do the names"), public)
}

/// Reports the concurrency limits of a node that shares its limits only through Redis.
pub(super) fn report_unshared(root: &Section<'_>, limits: &Limits) {
    for (name, _) in limits.iter().filter(|(_, limit)| limit.rule().is_concurrency()) {
        root.report(root.place(known!("redis")), &format!("limit {name:?}: {NEEDS_CLUSTER}"));
    }
}

/// Reports the thresholds of a node that shares its limits only through a store.
pub(super) fn report_unshared_thresholds(root: &Section<'_>, limits: &Limits) {
    for (name, _) in limits.iter().filter(|(_, limit)| limit.notify_at().is_some_and(|all| !all.is_empty())) {
        root.report(root.place(known!("limit")), &format!("limit {name:?}: {NOTIFY_NEEDS_CLUSTER}"));
    }
}

/// Why a node with a central store and without a cluster can't have thresholds.
pub const NOTIFY_NEEDS_CLUSTER: &str =
    "notify_at needs all usage, which nodes that only share a store lack; add [cluster]";

/// Why a node with Redis and without a cluster can't have a concurrency limit.
pub const NEEDS_CLUSTER: &str = "Redis keeps no leases, so each node would grant the whole concurrency; add [cluster]";

/// Reports every section that has the same value of `key` as an earlier one.
pub(super) fn report_repeated(sections: &[Section<'_>], values: &[Option<Placed<&str>>], key: &str) {
    let mut first = HashMap::new();
    for (section, value) in sections.iter().zip(values) {
        let Some(Placed { value, place }) = value else { continue };
        if let Some(Place::Line(line)) = first.get(value) {
            let what = if may_be_secret(key, value) { key.to_owned() } else { format!("{key} {value:?}") };
            section.report(*place, &format!("the {what} stands already on line {line}: give each once"));
        }
        first.entry(*value).or_insert(*place);
    }
}

/// Reads a limit completely before it returns, so that all errors are reported at once.
fn read_limit(
    section: &Section<'_>,
    name: Option<&Placed<&str>>,
    flag: Option<Flag<'_>>,
    input: Input,
) -> Option<Limit> {
    let (ban, ban_growth) = read_ban(&section.table("ban")).unzip();
    let spec = read_rule(section, ban, flag);
    let billed = spec.as_ref().filter(|_| input == Input::New);
    let rate_of = |section: &Section<'_>| {
        let rate = read_rate(section)?;
        if let Some(Err(text)) = billed.map(|limit| retention::check_rate(limit, rate)) {
            section.report(section.place(known!("rate")), &text);
        }
        Some(rate)
    };

    let sections = section.tables("override", "key");
    let keys: Vec<_> = sections.iter().map(|s| s.text("key")).collect();
    report_repeated(&sections, &keys, "key");
    let overrides: Vec<_> =
        sections.iter().zip(&keys).map(|(s, key)| read_override(s, key.as_ref(), rate_of(s))).collect();

    let plan_sections = section.tables("plan", "name");
    let plans: Vec<_> = plan_sections.iter().map(|s| read_plan(s, rate_of(s))).collect();
    let protects_usage = section.flag("protect_usage").is_some_and(|flag| flag.value);
    let notify_at = billing::read_notify_at(section);

    let name = name?.value;
    let spec = spec?;
    // checks the limit without its overrides first, so that later errors belong to the overrides
    if let Err(error) = Rule::new(name, Origin::Configured, spec.clone()) {
        let place = if flag.is_some() { Place::Flag(LIMIT_FLAG) } else { section.place(key_at_fault(&error)) };
        section.report(place, &error.to_string());
        return None;
    }
    for (section, one) in sections.iter().zip(&overrides) {
        if let Some(one) = one
            && let Err(error) = Limit::new(name, spec.clone(), slice::from_ref(one))
        {
            section.report(section.place(key_at_fault(&error)), &error.to_string());
        }
    }

    let overrides: Vec<_> = overrides.into_iter().collect::<Option<_>>()?;
    // all errors have been reported above: those of single overrides, and repeated keys
    let limit = Limit::new(name, spec, &overrides).ok()?;
    let limit = limit.with_protected_usage(protects_usage).with_notify_at(notify_at.as_deref());
    let mut limit = limit.with_ban_growth(ban_growth.flatten());
    for (section, plan) in plan_sections.iter().zip(&plans) {
        let Some(plan) = plan else { continue };
        if let Err(error) = limit.add_plan(plan) {
            section.report(section.place(key_at_fault(&error)), &error.to_string());
        } else if let Some(rule) = limit.find_plan(&plan.name) {
            billing::check_included(section, rule);
        }
    }

    billing::check_included(section, limit.rule());
    billing::check_thresholds(section, &limit);
    Some(limit)
}

fn read_rule(section: &Section<'_>, ban: Option<Ban>, flag: Option<Flag<'_>>) -> Option<RuleSpec> {
    let algorithm = word(section, "algorithm", Algorithm::ALL, Algorithm::as_str);
    let rate = read_rate(section);
    if !section.has("rate") && !section.has("concurrency") {
        let text = format!("rate is missing; it must be {}, or else give a concurrency", Kind::Rate.expected());
        section.report(section.place(known!("rate")), &text);
    } else if section.has("concurrency") && section.has("algorithm") {
        section.report(section.place(known!("algorithm")), "algorithm has no meaning for a concurrency: leave it out");
    }

    let lease_ttl = section.duration("lease_ttl");
    let algorithm = algorithm.or(rate.map(Algorithm::default_for));
    let anchor = read_anchor(section, algorithm);
    let burst = section.count("burst");
    let history = section.count("history");
    let included = section.count("included");
    let accuracy = read_accuracy(section);
    let confirm_wait = section.duration("confirm_wait");
    let on_partition = word(section, "on_partition", OnPartition::ALL, OnPartition::as_str);
    let enforce = section.flag("enforce");
    let max_delay = section.duration("max_delay");
    let reserve = read_reserve(section);

    let mut spec = RuleSpec { anchor, ban, ..RuleSpec::new(algorithm?, rate?) };
    spec.lease_ttl = lease_ttl.map_or(spec.lease_ttl, |t| t.value);
    spec.burst = burst.map(|b| b.value);
    spec.history = history.and_then(|periods| u8::try_from(periods.value).ok());
    spec.included = included.map(|tokens| tokens.value);
    spec.accuracy = accuracy;
    spec.confirm_wait = confirm_wait.map(|t| t.value);
    if let Some(choice) = on_partition {
        spec.choose_on_partition(choice);
    }
    spec.enforce = enforce.map_or(spec.enforce, |e| e.value);
    spec.reserve = reserve;

    if let Some(flag) = flag {
        flag.report_shortening(section, &spec);
        spec = flag.applied_to(&spec);
    }
    // the key may remain in the file when the algorithm changes, but only a leaky bucket delays requests
    spec.max_delay = if spec.algorithm == Algorithm::LeakyBucket { max_delay.map(|t| t.value) } else { None };
    Some(spec)
}

/// Reads `rate` or `concurrency`.
fn read_rate(section: &Section<'_>) -> Option<Rate> {
    let rate = section.rate("rate");
    let concurrency = section.count("concurrency");
    if section.has("rate") && section.has("concurrency") {
        let text = "concurrency and rate exclude each other: make two limits if you need both";
        section.report(section.place(known!("concurrency")), text);
    }
    rate.map(|rate| rate.value).or_else(|| Rate::at_once(concurrency?.value).ok())
}

fn read_anchor(section: &Section<'_>, algorithm: Option<Algorithm>) -> Anchor {
    let other = algorithm.filter(|algorithm| *algorithm != Algorithm::CalendarWindow);
    if let Some((key, other)) = ["timezone", "starts"].into_iter().find(|key| section.has(key)).zip(other) {
        let text = format!("{key} has no meaning for {}: set algorithm = \"calendar-window\"", other.as_str());
        section.report(section.place(key), &text);
    }
    let zone = section.parsed("timezone");
    let starts = section.parsed("starts");
    Anchor {
        zone: zone.map(|zone| zone.value).unwrap_or_default(),
        starts: starts.map(|s| s.value).unwrap_or_default(),
    }
}

/// Returns the element of `all` whose name in the core is the value of `key`.
pub(super) fn word<T: Copy, const N: usize>(
    section: &Section<'_>,
    key: &str,
    all: [T; N],
    text: impl Fn(T) -> &'static str,
) -> Option<T> {
    let given = section.choice(key)?.value;
    all.into_iter().find(|one| text(*one) == given)
}

fn read_accuracy(section: &Section<'_>) -> Accuracy {
    let max_overshoot = section.fraction("max_overshoot");
    let bounded =
        Accuracy::Bounded { max_overshoot: max_overshoot.as_ref().map_or(MAX_OVERSHOOT_DEFAULT, |m| m.value) };
    let all = [Accuracy::Strict, bounded, Accuracy::Gossip];
    let accuracy = word(section, "accuracy", all, Accuracy::as_str).unwrap_or(bounded);
    if let Some(max) = max_overshoot
        && accuracy != bounded
    {
        let text = format!(
            "max_overshoot has no meaning for accuracy = \"{}\": only \"bounded\" keeps such a bound",
            accuracy.as_str()
        );
        section.report(max.place, &text);
    }
    accuracy
}

fn read_reserve(section: &Section<'_>) -> Vec<Reserve> {
    let mut reserve = Vec::new();
    for (priority, part) in section.fractions("reserve").unwrap_or_default() {
        if priority == "normal" {
            section.report(part.place, "reserve.normal: requests of priority normal are never held back; name another");
        } else if !super::values::is_name(priority) {
            let allowed = Kind::Name.expected();
            section.report(part.place, &format!("reserve: priority {priority:?} must be {allowed}"));
        } else {
            reserve.push(Reserve { priority: priority.to_owned(), fraction: part.value });
        }
    }
    reserve
}

fn read_override(section: &Section<'_>, key: Option<&Placed<&str>>, rate: Option<Rate>) -> Option<OverrideSpec> {
    let burst = section.count("burst");
    if !["rate", "burst", "concurrency"].into_iter().any(|key| section.has(key)) {
        section.report(
            section.place(known!("key")),
            "the override changes nothing: give it a rate or a concurrency, or a burst if the limit is a bucket",
        );
    }
    let key = key?.value.to_owned();
    Some(OverrideSpec { key, rate, burst: burst.map(|b| b.value) })
}

/// A plan without a rate is a name for the limit's own.
fn read_plan(section: &Section<'_>, rate: Option<Rate>) -> Option<PlanSpec> {
    let name = section.text("name");
    let burst = section.count("burst");
    let included = section.count("included").map(|tokens| tokens.value);
    Some(PlanSpec { name: name?.value.to_owned(), rate, burst: burst.map(|b| b.value), included })
}

/// Returns the key whose value the core rejected.
const fn key_at_fault(error: &LimitError) -> &'static str {
    match error {
        LimitError::Name(_) | LimitError::Duplicate(_) | LimitError::PlanName(_) => known!("name"),
        LimitError::MonthsOfOther(..) => known!("rate"),
        LimitError::Ban => known!("ban"),
        LimitError::History(_) | LimitError::HistoryOfOther(_) => known!("history"),
        LimitError::Burst(_) | LimitError::BurstOfWindow(..) | LimitError::BurstOfBlockedOrUnlimited(..) => {
            known!("burst")
        }
        LimitError::DelayOfOther(_) => known!("max_delay"),
        LimitError::MaxOvershoot(_) => known!("max_overshoot"),
        LimitError::Kind(rate) if rate.concurrency().is_some() => known!("concurrency"),
        LimitError::Kind(_) => known!("rate"),
        LimitError::NotForConcurrency(setting, _) => setting,
        LimitError::LeaseTtl(_) => known!("lease_ttl"),
        LimitError::Reserve(..) => known!("reserve"),
        LimitError::Pattern(_) | LimitError::DuplicatePattern(_) => known!("key"),
    }
}

/// Warns of each `protect_usage`, for a node without tokens.
pub(super) fn warn_of_unprotected(root: &Section<'_>, limits: &Limits, warnings: &mut Vec<Problem>) {
    for (name, _) in limits.iter().filter(|(_, limit)| limit.protects_usage()) {
        warnings.push(Problem::new(root.place(known!("http")), Warning::unprotected(name).detail));
    }
}
