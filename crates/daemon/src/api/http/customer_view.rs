//! Reads a customer: a key under all limits that have plans. Nothing here writes.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Limit, format_instant};
use spillgate_core::time::Nanos;
use spillgate_responses::{Customer, CustomerLimit, KeySettings};

use crate::api::Api;
use crate::api::problem::Problem;

/// The settings that stand for a customer. Of the limits with a plan for it, the metered one with the longest period comes
/// first. `None` if it has no settings under any limit with plans.
pub(super) fn settings(api: &Api, key: &str) -> Option<KeySettings> {
    let limits = api.driver.limits();
    let now = api.driver.now();
    let found = limits.with_plans().filter_map(|limit| {
        let rule = limit.rule();
        let settings = KeySettings::find(api.driver.node().records(), rule.limit(), key, now)?;
        Some(((settings.plan.is_some(), rule.is_metered(), rule.window()), settings))
    });

    let mut all = Vec::from_iter(found);
    all.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
    let mut all = all.into_iter().map(|(_, settings)| settings);

    // the calendar or the next plan may be under a limit that lacks the present plan
    all.next().map(|first| {
        all.fold(first, |sum, other| KeySettings {
            timezone: sum.timezone.or(other.timezone),
            starts: sum.starts.or(other.starts),
            scheduled: sum.scheduled.or(other.scheduled),
            ..sum
        })
    })
}

pub(super) async fn customer(api: &Api, key: &str) -> Result<Customer, Problem> {
    let all = api.driver.limits();
    let mut limits = Vec::new();
    for limit in all.with_plans() {
        limits.push(under(api, limit, key).await?);
    }

    let KeySettings { plan, timezone, starts, expires_at, scheduled, .. } = settings(api, key).unwrap_or_default();
    Ok(Customer { key: key.to_owned(), plan, timezone, starts, expires_at, scheduled, limits, ..Customer::default() })
}

/// What `key` has under one limit. While Redis decides, the usage is the one in Redis.
async fn under(api: &Api, limit: &Limit, key: &str) -> Result<CustomerLimit, Problem> {
    let name = limit.rule().limit();
    let named = LimitRef::Named(name);
    let node = api.driver.node();

    let stored = api.driver.stored_state(named, key).await.map_err(|error| api.operator_problem(&error))?;
    let mut usage = node.usage(named, key, api.driver.now()).map_err(|error| api.operator_problem(&error))?;
    if let Some(stored) = stored {
        usage.set_used(stored.used, stored.decision.reset_after, stored.wall);
    }

    let rule = &usage.rule;
    let capacity = (!rule.rate().is_unlimited()).then(|| rule.capacity());
    let row = node.metering().running(name, key, None, api.driver.now()).ok();
    Ok(CustomerLimit {
        limit: name.to_owned(),
        plan: usage.plan.clone(),
        rate: rule.plain().rate().to_string(),
        capacity,
        used: usage.used,
        remaining: capacity.map(|capacity| capacity.saturating_sub(usage.used)),
        included: row.and_then(|row| row.included()),
        resets_at: usage.resets_at.map(|wall| format_instant(Nanos(wall).as_millis_ceil())),
    })
}
