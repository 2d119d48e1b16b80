//! Reads and checks the `ban` of a limit.

use spillgate_core::internals::bans::BanGrowth;
use spillgate_core::limit::{Algorithm, Ban, Limits, Rule};
use spillgate_core::time::Nanos;

use super::keys::known;
use super::section::Section;

/// Returns the first ban, and how later ones differ if `for` is a list.
pub(super) fn read_ban(section: &Section<'_>) -> Option<(Ban, Option<BanGrowth>)> {
    if !section.is_present() {
        return None;
    }

    let after = section.count("after");
    let times = section.durations("for");
    let forget = section.duration("forget");
    let times = times?.value;
    let (first, later) = times.split_first()?;
    let ban = Ban { after: after?.value, time: *first };

    if !section.is_list("for") {
        if forget.is_some() {
            let text = r#"forget has no meaning unless bans grow, as with for = ["15m", "4h"]"#;
            section.report(section.place(known!("forget")), text);
        }
        return Some((ban, None));
    }

    let longest = *times.iter().max()?;
    Some((ban, Some(BanGrowth { later: later.to_vec(), forget: forget.map_or(longest, |time| time.value) })))
}

/// Warns if a ban can end before its key has the `cost` of an entry with `status` again. The key is then banned again
/// without a further failure. Bans that grow don't do that.
pub(super) fn repeated_ban(name: &str, cost: u64, limits: &Limits) -> Option<String> {
    let limit = limits.find(name).filter(|limit| limit.ban_growth().is_none())?;
    let Ban { after, time } = limit.rule().spec().ban?;

    let of_overrides = limit.overrides().into_iter().map(|(_, rule)| (" under an override".to_owned(), rule));
    let of_plans = limit.plans().map(|(name, rule)| (format!(" under the plan {name:?}"), rule));
    let rules = of_overrides.chain(of_plans).chain([(String::new(), limit.rule())]);
    let refills = rules.filter_map(|(under, rule)| Some((longest_refill(rule, cost)?, under)));
    let (refill, under) = refills.max_by_key(|(refill, _)| *refill).filter(|(refill, _)| *refill > time)?;

    let refill = Nanos::from_secs(refill.as_secs_ceil());
    let requests = if after == 1 { "each request bans".to_owned() } else { format!("every {after} requests ban") };
    Some(format!(
        "limit {name:?} bans for {time}, but a key{under} may lack this entry's cost for {refill}. Until then, {requests} it \
         again, whatever the status: write for = \"{refill}\", or a list like for = [\"{time}\"]"
    ))
}

/// How long an empty key may have to wait for `cost` tokens. `None` if it is never denied for a lack of them.
fn longest_refill(rule: &Rule, cost: u64) -> Option<Nanos> {
    if cost == 0 || rule.rate().is_blocked_or_unlimited() || rule.can_never_grant(cost, 0) {
        return None;
    }

    match rule.algorithm() {
        Algorithm::TokenBucket | Algorithm::LeakyBucket => Some(rule.rate().time_for(cost)),
        Algorithm::SlidingWindow => Some(Nanos(rule.window().0.saturating_add(rule.part()))),
        Algorithm::Concurrency => None,
        _ => Some(rule.window()),
    }
}
