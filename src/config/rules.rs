//! Reads `[[rule]]`, the rules that gateways refer to by name.

use std::collections::BTreeMap;

use axum::http::Method;
use spillgate_core::limit::{Limit, Limits, NAME_BYTES_MAX};
use spillgate_toml::Problem;
use toml::de::DeValue;

use super::keys::known;
use super::limits::report_repeated;
use super::placed::Placed;
use super::section::Section;
use crate::gateways::{
    AddressLists, GatewayRule, Key, ListError, Listed, PARTS, Part, PathPattern, RuleLimit, Unavailable,
};

/// Reads all rules. The limits that they name may be missing, because callers can set limits while the node runs.
/// Paths and methods that can't match are added to `dead`.
pub(super) fn read_rules(
    root: &Section<'_>,
    limits: &Limits,
    dead: &mut Vec<Problem>,
) -> BTreeMap<String, GatewayRule> {
    let sections = root.tables("rule", "name");
    let names: Vec<_> = sections.iter().map(|s| s.text("name")).collect();
    report_repeated(&sections, &names, "name");
    let rules = sections.iter().zip(names).filter_map(|(section, name)| {
        let (rule, name) = (read_rule(section, limits, dead), name?);
        check_name(section, &name);
        Some((name.value.to_owned(), rule))
    });
    rules.collect()
}

fn check_name(section: &Section<'_>, name: &Placed<&str>) {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    if !(1..=NAME_BYTES_MAX).contains(&name.value.len()) || !name.value.chars().all(fits) {
        let text = format!("the name must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_', '.' or ':'");
        section.report(name.place, &text);
    }
}

fn read_rule(section: &Section<'_>, limits: &Limits, dead: &mut Vec<Problem>) -> GatewayRule {
    let counted = section.tables("limits", "limit");
    if section.is_empty("limits") {
        section.report(section.place(known!("limits")), "limits is empty: name one limit at least");
    }
    let count = |key: &str, default: u64| section.count(key).map_or(default, |n| n.value);
    let unavailable = section.choice("unavailable").map(|word| word.value);
    let is_secret = section.flag("secret").is_some_and(|flag| flag.value);
    let counted = counted.iter().filter_map(|section| read_counted(section, limits, dead));
    GatewayRule {
        limits: counted.map(|one| RuleLimit { is_secret: is_secret || one.is_secret, ..one }).collect(),
        trusted_hops: usize::try_from(count("trusted_hops", 1)).unwrap_or(1),
        deny_status: u16::try_from(count("deny_status", 429)).unwrap_or(429),
        unavailable: Unavailable::ALL.into_iter().find(|u| Some(u.as_str()) == unavailable).unwrap_or_default(),
        public: section.flag("public").is_some_and(|flag| flag.value),
        addresses: read_addresses(section),
        allows_preflights: section.choice("preflight").is_some_and(|word| word.value == "allow"),
    }
}

fn read_addresses(section: &Section<'_>) -> AddressLists {
    let mut lists = AddressLists::default();
    for (name, listed) in [("exempt", Listed::Exempt), ("deny", Listed::Denied)] {
        section.list_explained(name, |item| lists.add(item.as_str().ok_or(ListError::Malformed)?, listed));
    }
    lists
}

fn read_counted(section: &Section<'_>, limits: &Limits, dead: &mut Vec<Problem>) -> Option<RuleLimit> {
    let limit = section.text("limit");
    let key = section.has("key").then(|| section.list("key", PARTS, parts)).flatten();
    let plan = section.parsed::<Part>("plan");
    let cost = section.count("cost");
    let is_secret = section.flag("secret").is_some_and(|flag| flag.value);
    let methods = section.list("method", "a method like \"POST\"", |item| {
        item.as_str()?.parse::<Method>().ok().map(|method| method.to_string())
    });
    let path = section.text("path");
    for list in ["key", "method"].into_iter().filter(|list| section.is_empty(list)) {
        section.report(section.place(list), &format!("{list} is empty: leave it out for its default"));
    }
    if let Some(path) = path.as_ref().filter(|path| !path.value.starts_with(['/', '*'])) {
        section.report(path.place, &format!("path {:?} must begin with / or *", path.value));
    }
    let mut note = |key: &str, text: &str, mistake: Option<&str>| {
        dead.extend(
            mistake.map(|why| Problem::new(section.place(key), format!("{key} {text:?} matches no request: {why}"))),
        );
    };
    path.iter().for_each(|path| note("path", path.value, PathPattern::mistake(path.value)));
    methods.iter().flat_map(|all| &all.value).for_each(|text| note("method", text, RuleLimit::method_mistake(text)));
    let limit = limit?.value.to_owned();
    if limits.find(&limit).is_some_and(|known| known.rule().is_concurrency()) {
        let text = format!("limit {limit:?} limits concurrency, but a gateway does not say when a request has ended");
        section.report(section.place(known!("limit")), &text);
    }
    if let (Some(cost), Some(known)) = (&cost, limits.find(&limit))
        && can_never_grant(known, cost.value)
    {
        let capacity = known.rule().capacity();
        let text =
            format!("cost {} is above the capacity {capacity} of limit {limit:?}: all would be refused", cost.value);
        section.report(cost.place, &text);
    }
    Some(RuleLimit {
        limit,
        key: Key(key.map_or_else(|| vec![vec![Part::Address]], |key| key.value)),
        is_secret,
        plan: plan.map(|plan| plan.value),
        cost: cost.map_or(1, |cost| cost.value),
        methods: methods.map_or_else(Vec::new, |methods| methods.value),
        path: path.map(|path| PathPattern::new(path.value)),
    })
}

/// Reads one part, or a list of parts that are joined.
fn parts(item: &DeValue<'_>) -> Option<Vec<Part>> {
    let part = |item: &DeValue<'_>| item.as_str()?.parse().ok();
    match item.as_array() {
        Some(items) => {
            items.iter().map(|item| part(item.get_ref())).collect::<Option<Vec<_>>>().filter(|p| !p.is_empty())
        }
        None => part(item).map(|part| vec![part]),
    }
}

/// Returns whether no request can ever get `cost` tokens from the limit. Limits that grant nothing on purpose don't
/// count.
fn can_never_grant(limit: &Limit, cost: u64) -> bool {
    !limit.rule().rate().is_blocked()
        && limit.rule().can_never_grant(cost, 0)
        && limit.overrides().iter().all(|(_, rule)| rule.can_never_grant(cost, 0))
        && limit.plans().all(|(_, rule)| rule.can_never_grant(cost, 0))
}
