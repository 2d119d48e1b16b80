//! Finds the limit and the key for each descriptor.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use spillgate_core::limit::{CAPACITY_MAX, Origin, Rule, Zone};
use spillgate_gateways::ratelimit::{Domains, Grant, limit_name, rate, window};
use spillgate_gateways::{key_of, text_of};

use super::message::{Descriptor, Override, RateLimitRequest, seconds_of};
use super::rule_count::RuleCount;
use crate::api::Api;
use crate::api::envoy::grpc::{Code, Failure};
use crate::api::request::{Limit, shorten};

/// A descriptor, and the rule that applies to it.
pub(super) struct MatchedDescriptor {
    pub rule: MatchedRule,
    /// The key that is counted.
    pub key: String,
    pub hits: u64,
    /// Whether the request states a cost. Envoy does so if the cost is known only afterwards.
    pub has_cost: bool,
    /// Whether the hits are given back instead of taken.
    pub gives_back: bool,
    /// The limit's name in the response.
    pub name: String,
    /// For a rule of a file, the limit's name in headers.
    pub policy: Option<String>,
    /// The group of a quota. Quotas deny a request only if every group has one over its limit.
    pub quota: Option<String>,
    /// For a descriptor with its own limit, its count under the configured rule.
    pub rule_count: Option<RuleCount>,
}

/// The rule that applies to a descriptor.
pub(super) enum MatchedRule {
    /// No rule applies.
    Nothing,
    /// A rule that grants everything.
    Unlimited,
    /// A limit.
    Limit(Limit<'static>),
}

/// Finds the rule for each descriptor of `request`, in their order.
///
/// # Errors
/// A rule that the request defines is invalid.
pub(super) fn find(
    api: &Api,
    domains: &Domains,
    request: &RateLimitRequest,
) -> Result<Vec<MatchedDescriptor>, Failure> {
    let default = u64::from(request.hits_addend.max(1));
    let mut asked = Vec::new();
    let mut names = Vec::new();
    let mut replaced = HashSet::new();
    for descriptor in &request.descriptors {
        let values: Vec<_> = descriptor.entries.iter().map(|entry| text_of(&entry.value)).collect();
        let entries: Vec<_> = descriptor.entries.iter().zip(&values).map(|(e, value)| (&*e.key, &**value)).collect();
        let grant = match &descriptor.limit {
            None => domains.find(&request.domain, &entries),
            Some(_) => None,
        };
        names.push(grant.as_ref().map_or("", |(grant, _)| &grant.name));
        replaced.extend(grant.iter().flat_map(|(grant, _)| &grant.replaces).map(String::as_str));

        let hits = descriptor.hits_addend.unwrap_or(default).min(CAPACITY_MAX);
        let mut one = MatchedDescriptor {
            hits,
            has_cost: descriptor.hits_addend.is_some() || default > 1,
            gives_back: descriptor.is_negative_hits,
            ..match_descriptor(api, domains, &request.domain, descriptor, grant)?
        };
        if let MatchedRule::Limit(Limit::Inline(own)) = &one.rule {
            let configured = configured_count(domains, &request.domain, &entries, &one.key);
            one.rule_count = configured.and_then(|(limit, key)| RuleCount::find(api, limit, key, own));
        }
        asked.push(one);
    }

    for (one, _) in asked.iter_mut().zip(names).filter(|(_, name)| replaced.contains(name)) {
        one.rule = MatchedRule::Nothing;
        one.quota = None;
    }
    Ok(asked)
}

/// The limit and the key under which a descriptor is counted if it comes without a limit of its own. `None` if it
/// shares that count with other descriptors, as under `share_threshold`.
fn configured_count<'a>(
    domains: &'a Domains,
    domain: &'a str,
    entries: &[(&str, &str)],
    whole: &str,
) -> Option<(&'a str, String)> {
    if !domains.has(domain) {
        return Some((domain, whole.to_owned()));
    }
    let (grant, key) = domains.find(domain, entries)?;
    (key == key_of(entries.iter().map(|(_, value)| value))).then_some((grant.limit.as_deref()?, key))
}

/// The key of a descriptor that no rule of a file has matched.
fn whole(descriptor: &Descriptor) -> String {
    key_of(descriptor.entries.iter().map(|entry| format!("{}={}", entry.key, text_of(&entry.value))))
}

/// Finds the rule for one descriptor: the request's own rule, else that of the rule files, else the limit with the
/// domain's name.
fn match_descriptor(
    api: &Api,
    domains: &Domains,
    domain: &str,
    descriptor: &Descriptor,
    grant: Option<(&Grant, String)>,
) -> Result<MatchedDescriptor, Failure> {
    if let Some((grant, key)) = grant {
        let named = |name: &String| MatchedRule::Limit(Limit::Named(Cow::Owned(name.clone())));
        // a peer can have made it a concurrency, which must not fail the other descriptors
        let is_concurrency =
            |name: &str| api.driver.limits().find(name).is_some_and(|limit| limit.rule().is_concurrency());
        let rule = grant.limit.as_ref().filter(|name| !is_concurrency(name)).map_or(MatchedRule::Unlimited, named);
        let quota = (grant.quota && !matches!(rule, MatchedRule::Unlimited)).then(|| group(descriptor));
        return Ok(MatchedDescriptor { quota, policy: Some(grant.policy.clone()), ..matched(rule, key, &grant.name) });
    }

    let has_rules = domains.has(domain);
    Ok(match &descriptor.limit {
        // if there are rule files, they determine which domains exist
        Some(own) if has_rules || domains.is_empty() => {
            matched(bring(own, domain, domains.calendar.as_ref())?, whole(descriptor), "")
        }
        None if !has_rules && api.driver.limits().find(domain).is_some() => {
            matched(MatchedRule::Limit(Limit::Named(Cow::Owned(domain.to_owned()))), whole(descriptor), domain)
        }
        _ => {
            if !has_rules {
                warn_of_domain(domain);
                api.control.note_unknown_limit(&shorten(domain));
            }
            matched(MatchedRule::Nothing, String::new(), "")
        }
    })
}

/// A descriptor that has matched a rule, without hits so far.
fn matched(rule: MatchedRule, key: String, name: &str) -> MatchedDescriptor {
    MatchedDescriptor {
        rule,
        key,
        hits: 0,
        has_cost: false,
        gives_back: false,
        name: name.to_owned(),
        policy: None,
        quota: None,
        rule_count: None,
    }
}

/// Logs that a domain has no limit. Once for each of the first domains.
fn warn_of_domain(domain: &str) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    const LOGGED_MAX: usize = 16;
    let mut logged = LOGGED.lock();
    if logged.len() < LOGGED_MAX && !logged.contains(domain) {
        logged.insert(domain.to_owned());
        tracing::warn!(
            domain,
            "Envoy sends a domain that has neither a limit of its name nor rules: its requests are not counted"
        );
    }
}

/// Reads a rule that the request defines.
fn bring(own: &Override, domain: &str, calendar: Option<&Zone>) -> Result<MatchedRule, Failure> {
    let invalid = |why: String| (Code::InvalidArgument, why);
    let unit = seconds_of(own.unit).ok_or_else(|| invalid(format!("there is no unit {}", own.unit)))?;
    let multiplier = own.unit_multiplier.unwrap_or(1).max(1);
    let rate = rate(own.requests_per_unit, unit, multiplier).map_err(|e| invalid(e.to_string()))?;
    let spec = window(rate, multiplier, calendar);
    let rule =
        Rule::new(&limit_name(&[domain.to_owned()]), Origin::Inline, spec).map_err(|e| invalid(e.to_string()))?;
    Ok(MatchedRule::Limit(Limit::Inline(Arc::new(rule))))
}

/// The group of a quota. All quotas of one model of Envoy AI Gateway are a group, and any other quota is its own group.
fn group(descriptor: &Descriptor) -> String {
    let value = |key: &str| descriptor.entries.iter().rfind(|e| e.key == key).map_or(&[][..], |e| &e.value);
    match [value("backend_name"), value("model_name_override")] {
        [[], []] => whole(descriptor),
        model => key_of(model.map(text_of)),
    }
}
