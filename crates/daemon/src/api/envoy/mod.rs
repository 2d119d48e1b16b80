//! Envoy's rate limit service: takes descriptors, and returns one verdict and a status for each descriptor.

pub mod calls;
mod find;
pub mod grpc;
mod headers;
pub mod json;
mod message;
mod rule_count;

use std::sync::atomic::Ordering::Relaxed;

use std::collections::BTreeMap;

use spillgate_core::decision::{Check, Decision};
use spillgate_core::limit::COST_MAX;
use spillgate_core::time::Nanos;
use spillgate_gateways::EnvoyHeaders;
use spillgate_recording::Action;

use self::find::{MatchedDescriptor, MatchedRule, find};
use self::grpc::{Code, Failure, of_problem};
use self::message::{
    CurrentLimit, DescriptorStatus, Duration, OK, OVER_LIMIT, RateLimitRequest, RateLimitResponse, unit_of,
};
use self::rule_count::{Reading, RuleCount, denied_check};
use super::Api;
use super::hold::Hold;
use super::request::{CHECKS_MAX, Mode};
use super::server::rights::Rights;
use super::unavailable::{Fallback, unavailable};
use crate::api::gate::Operation;

/// Decides a request with all its descriptors. If one of them denies it, the others are not charged.
pub async fn should_rate_limit(
    api: &Api,
    rights: Rights,
    request: RateLimitRequest,
) -> Result<RateLimitResponse, Failure> {
    let n = request.descriptors.len();
    if request.domain.is_empty() || n == 0 || n > CHECKS_MAX {
        let text =
            format!("the domain is {:?} and there are {n} descriptors, it must have 1 to {CHECKS_MAX}", request.domain);
        return Err((Code::InvalidArgument, text));
    }

    let gateways = api.control.gateways();
    let admitted = api.admit(Operation::Check);
    let asked = find(api, &gateways.domains, &request)?;
    api.journal.has_served_envoy.store(true, Relaxed);

    // a starting node has no counts to give tokens back to, and its cluster may have a limit with the domain's name
    let may_lack_limit =
        |one: &MatchedDescriptor| matches!(one.rule, MatchedRule::Nothing) && !gateways.domains.has(&request.domain);
    if admitted.is_err() && asked.iter().any(|one| one.gives_back || may_lack_limit(one)) {
        if gateways.shadow_mode {
            let statuses = asked.iter().map(|one| status(one, None)).collect();
            return Ok(RateLimitResponse { overall_code: OK, response_headers_to_add: Vec::new(), statuses });
        }
        admitted.map_err(of_problem)?;
    }

    for one in asked.iter().filter(|one| one.gives_back) {
        for limit in
            check(one, 0).map(|check| check.limit).into_iter().chain(one.rule_count.as_ref().map(RuleCount::limit))
        {
            api.reject_if_protected(limit, rights).map_err(of_problem)?;
        }
    }

    let mut decisions = decide(api, &asked).await?;
    let is_undecided = allow_undecided(&mut decisions);
    let finish = |(asked, decision): (_, &mut Option<Decision>)| {
        let period = decision.as_mut().map(|decision| end_with_window(api, asked, decision));
        status(asked, decision.as_ref().zip(period))
    };

    let statuses: Vec<_> = asked.iter().zip(&mut decisions).map(finish).collect();
    let is_over = is_over(&asked, &statuses) && !gateways.shadow_mode;
    if is_undecided && !is_over && !gateways.shadow_mode {
        return Err(of_problem(unavailable()));
    }
    record(api, &asked, &decisions, is_over, gateways.shadow_mode);

    let mut headers = match gateways.headers {
        EnvoyHeaders::Policy if !gateways.shadow_mode => headers::policy(api, &asked, &decisions, is_over),
        EnvoyHeaders::Numbers => headers::numbers(&statuses, is_over),
        EnvoyHeaders::Policy | EnvoyHeaders::None => Vec::new(),
    };
    if is_over && gateways.headers != EnvoyHeaders::None {
        headers.push(headers::no_store());
    }

    Ok(RateLimitResponse {
        overall_code: if is_over { OVER_LIMIT } else { OK },
        response_headers_to_add: headers,
        statuses,
    })
}

/// Adds the decisions to the journal. A quota that is used up denies nothing while another one serves the request.
fn record(api: &Api, asked: &[MatchedDescriptor], decisions: &[Option<Decision>], is_over: bool, is_shadow: bool) {
    for (one, decision) in asked.iter().zip(decisions).filter(|(one, _)| !one.gives_back) {
        let Some(decision) = decision else { continue };
        let Some(check) = check(one, decision.cost) else { continue };

        // a cost that the request states is charged also after a denial
        let (action, cost) = if one.has_cost { (Action::Count, one.hits) } else { (Action::Check, check.cost) };
        api.driver.add_to_recordings(action, &Check { cost, ..check }, Some(decision));

        if decision.allowed || is_over || is_shadow {
            api.keeper.add_to_journal(&check, &Decision { allowed: decision.allowed || is_shadow, ..*decision }, None);
        }
    }
}

/// Keeps the descriptors that the node could not decide from being over their limits. Returns whether there are any.
fn allow_undecided(decisions: &mut [Option<Decision>]) -> bool {
    let mut has_any = false;
    for decision in decisions.iter_mut().flatten().filter(|decision| decision.is_unavailable()) {
        decision.allowed = true;
        decision.reason = None;
        has_any = true;
    }
    has_any
}

/// Lets what can never be granted be repeated when the window ends, as envoyproxy/ratelimit does. Envoy has no way to
/// say "never". Returns the period to report, in which every month has 30 days.
fn end_with_window(api: &Api, asked: &MatchedDescriptor, decision: &mut Decision) -> Nanos {
    /// The shortest day. The periods of a calendar vary only if they are days or longer.
    const DAY_MIN: Nanos = Nanos::from_secs(22 * 3600);
    let now = api.driver.now();
    let window = decision.window.0.max(1);
    let check = if decision.window >= DAY_MIN { check(asked, 0) } else { None };
    let rule =
        check.and_then(|check| api.driver.node().usage(check.limit, check.key, now).ok()).map(|usage| usage.rule);
    let (left, period) = match rule.filter(|rule| rule.anchor().is_some()) {
        Some(rule) => (Nanos(rule.part_start(rule.part_at(now.wall) + 1) - now.wall), rule.window()),
        None => (Nanos(window - now.wall % window), decision.window),
    };

    if decision.retry_after == Nanos::MAX {
        decision.retry_after = left;
    }
    if decision.capacity == 0 {
        decision.reset_after = left;
    }
    period
}

/// Returns a decision for each descriptor that has a limit.
async fn decide(api: &Api, asked: &[MatchedDescriptor]) -> Result<Vec<Option<Decision>>, Failure> {
    let mut decisions = vec![None; asked.len()];
    let readings = refund_and_read_rule_counts(api, asked).await?;

    let is_firm = |one: &MatchedDescriptor| one.quota.is_none() && !one.gives_back;
    let firm = asked.iter().zip(&readings).map(|(one, reading)| match reading {
        _ if !is_firm(one) => None,
        Some(Reading { denial: Some(_), .. }) => Some(denied_check()),
        _ => check(one, one.hits.min(COST_MAX)),
    });
    ask(api, firm.collect(), Mode::All, &mut decisions).await?;
    let is_denied = decisions.iter().flatten().any(|decision| !decision.allowed);

    let hits = |one: &MatchedDescriptor| if is_denied || one.gives_back { 0 } else { one.hits.min(COST_MAX) };
    let others = asked.iter().map(|one| if is_firm(one) { None } else { check(one, hits(one)) });
    ask(api, others.collect(), Mode::Each, &mut decisions).await?;
    charge(api, asked, &mut decisions).await?;

    for ((one, reading), own) in asked.iter().zip(&readings).zip(&mut decisions) {
        if let (Some(rule_count), Some(reading), Some(own)) = (&one.rule_count, reading, own) {
            let is_taken = !one.gives_back && (one.has_cost || !is_denied);
            rule_count.settle(api, if is_taken { one.hits } else { 0 }, reading, own).await?;
        }
    }

    Ok(decisions)
}

/// Gives negative hits back. Then reads each descriptor's [`RuleCount`].
async fn refund_and_read_rule_counts(api: &Api, asked: &[MatchedDescriptor]) -> Result<Vec<Option<Reading>>, Failure> {
    for one in asked.iter().filter(|one| one.gives_back) {
        if let Some(check) = check(one, 0) {
            api.driver.refund(check.limit, check.key, one.hits).await.map_err(|e| of_problem(api.problem(&e)))?;
        }
        if let Some(rule_count) = &one.rule_count {
            rule_count.refund(api, one.hits).await?;
        }
    }
    let mut readings = Vec::with_capacity(asked.len());
    for (i, one) in asked.iter().enumerate() {
        // a request may have the same descriptor twice
        let same = asked[..=i].iter().filter(|other| other.rule_count == one.rule_count && !other.gives_back);
        readings.push(match &one.rule_count {
            Some(rule_count) => Some(rule_count.read(api, same.map(|other| other.hits).sum()).await?),
            None => None,
        });
    }
    Ok(readings)
}

/// Charges the costs that the request states and that are not charged yet. Envoy reports the cost of a response like
/// this, when it is too late to deny it.
async fn charge(api: &Api, asked: &[MatchedDescriptor], decisions: &mut [Option<Decision>]) -> Result<(), Failure> {
    for (one, decision) in asked.iter().zip(decisions) {
        if !one.has_cost || one.gives_back {
            continue;
        }
        let Some(check) = check(one, 0) else { continue };
        let Some(decision) = decision else { continue };

        // a dry run allows what it has not charged, unless it is metered
        let rule = || api.driver.node().table().rule_of(check.limit, check.key, api.driver.now());
        let is_charged =
            decision.allowed && (decision.reason.is_none() || rule().is_some_and(|rule| rule.counts_all()));
        let cost = one.hits.saturating_sub(if is_charged { decision.cost } else { 0 });
        if cost > 0 {
            let charged = take_in_full(api, &Check { cost, ..check }).await?;
            decision.remaining = charged.remaining;
            decision.reset_after = charged.reset_after;
        }
    }
    Ok(())
}

/// Takes the cost of `check` even if its key has fewer tokens. A starting node does that provisionally.
async fn take_in_full(api: &Api, check: &Check<'_>) -> Result<Decision, Failure> {
    let charged = if api.admit(Operation::Change).is_ok() {
        api.driver.charge(check.limit, check.key, check.cost).await.map(|(decision, _)| decision)
    } else {
        api.driver.node().provisional().charge(check, api.driver.now())
    };
    charged.map_err(|error| of_problem(api.problem(&error)))
}

/// Decides the descriptors that have one of the `checks`. By default, Envoy lets a request pass that gets no decision. So a
/// node without a share decides provisionally.
async fn ask(
    api: &Api,
    checks: Vec<Option<Check<'_>>>,
    mode: Mode,
    decisions: &mut [Option<Decision>],
) -> Result<(), Failure> {
    let (places, checks): (Vec<usize>, Vec<Check<'_>>) =
        checks.into_iter().enumerate().filter_map(|(i, check)| Some((i, check?))).unzip();
    if checks.is_empty() {
        return Ok(());
    }

    let waited = api.hold_for(Fallback::Provisional, Hold::default()).waited();
    let decided = api.checks(&checks, mode, |_| Nanos::ZERO, waited, None).await;
    let mut decided = decided.map_err(|e| of_problem(api.problem_of_item(&e)))?;
    api.fall_back_for_batch(Fallback::Provisional, &checks, &mut decided, mode);

    for (i, decision) in places.into_iter().zip(decided) {
        decisions[i] = Some(decision);
    }
    Ok(())
}

fn check(asked: &MatchedDescriptor, cost: u64) -> Option<Check<'_>> {
    let MatchedRule::Limit(limit) = &asked.rule else { return None };
    Some(Check { limit: limit.as_ref(), key: &asked.key, cost, priority: "normal" })
}

/// The status of one descriptor.
fn status(asked: &MatchedDescriptor, decision: Option<(&Decision, Nanos)>) -> DescriptorStatus {
    let after = |seconds: u64| Some(Duration { seconds: i64::try_from(seconds).unwrap_or(i64::MAX) });
    match (&asked.rule, decision) {
        (MatchedRule::Limit(_), Some((d, period))) => {
            let is_over = !asked.gives_back && !d.allowed && d.reason.is_some();
            let reset = if is_over { d.retry_after.max(Nanos(1)) } else { d.reset_after };
            DescriptorStatus {
                code: if is_over { OVER_LIMIT } else { OK },
                current_limit: Some(current_limit(asked, d.capacity, period.as_secs_ceil())),
                limit_remaining: u32::try_from(d.remaining).unwrap_or(u32::MAX),
                duration_until_reset: after(reset.as_secs_ceil()),
            }
        }
        (MatchedRule::Unlimited, _) => {
            DescriptorStatus { code: OK, limit_remaining: u32::MAX, ..DescriptorStatus::default() }
        }
        _ => DescriptorStatus { code: OK, ..DescriptorStatus::default() },
    }
}

fn current_limit(asked: &MatchedDescriptor, amount: u64, seconds: u64) -> CurrentLimit {
    let (unit, unit_multiplier) = unit_of(seconds);
    let requests_per_unit = u32::try_from(amount).unwrap_or(u32::MAX);
    CurrentLimit { requests_per_unit, unit, name: asked.name.clone(), unit_multiplier }
}

/// Whether the request is denied. One ordinary rule over its limit is enough. Quotas deny it only together: each of
/// their groups needs one over its limit.
fn is_over(asked: &[MatchedDescriptor], statuses: &[DescriptorStatus]) -> bool {
    let mut groups: BTreeMap<&str, bool> = BTreeMap::new();
    for (asked, status) in asked.iter().zip(statuses) {
        let is_over = status.code == OVER_LIMIT;
        match &asked.quota {
            None if is_over => return true,
            None => {}
            Some(group) => *groups.entry(group).or_default() |= is_over,
        }
    }
    !groups.is_empty() && groups.into_values().all(|is_over| is_over)
}
