//! Decides the rows of a recording: those that `spillgate tune` has just collected, and those of a file that it has saved.

use std::sync::Arc;

use spillgate_core::decision::{Check, CheckError};
use spillgate_core::internals::records::{Kind, Source, Subject};
use spillgate_core::limit::{CAPACITY_MAX, COST_MAX, KeySettings};
use spillgate_core::node::{Attempt, Node};
use spillgate_core::rate::parse_tokens;
use spillgate_core::time::{Nanos, Now};
use spillgate_recording::Action;

use super::routed::RoutedLimit;
use super::tally::Verdict;

/// Gives the keys of a saved recording their own rates, unless the configuration has some for them. Returns a note if
/// the limit can't have such a rate.
pub(super) fn set_own_rates(node: &Node, routed: &RoutedLimit) -> Option<String> {
    let limit = routed.limit.rule().limit();
    let now = Now::at(Nanos::ZERO);
    let mut note = None;

    for (key, text) in &routed.own_rates {
        let key = &*routed.keys[*key];
        let subject = Subject { kind: Kind::Settings, limit, key };
        let has_override = !Arc::ptr_eq(routed.limit.rule_for(key), routed.limit.rule());
        if has_override || node.records().get(subject, now).is_some() {
            continue;
        }

        let (rate, burst) = text.split_once(':').map_or((&**text, None), |(rate, burst)| (rate, parse_tokens(burst)));
        match (KeySettings { rate: Some(rate.to_owned()), burst, ..KeySettings::default() }).checked(&routed.limit) {
            Ok(settings) => {
                _ = node.merge(vec![node.records().make(subject, settings.encode(), None, now)], Source::Own, now)
            }
            Err(error) => note = Some(format!("The own rates of some keys don't fit the limit {limit}: {error}.")),
        }
    }
    note
}

/// Does at `node` what the recorded request has done.
///
/// A cluster may deny a request while its key's last tokens are at other nodes, and a single node would not. So the
/// tokens that were `stranded` for the request are out of its reach here too. Under a looser limit, the key has more.
pub(super) fn decide(
    node: &Node,
    action: Action,
    check: &Check<'_>,
    stranded: u32,
    now: Now,
) -> Result<Verdict, CheckError> {
    let Check { limit, key, cost, .. } = *check;
    let peek = || node.check(&Check { cost: 0, ..*check }, now, Attempt::First);

    if stranded > 0 && (cost..=stranded.into()).contains(&peek()?.remaining) {
        return Ok(Verdict { is_denied: true, ..Verdict::default() });
    }

    match action {
        Action::Check | Action::Count | Action::Peek => return decide_check(node, action, check, now),
        Action::Probe | Action::DeniedElsewhere => {
            let found = peek()?;
            if found.reason.is_some() || found.remaining < cost {
                return decide_check(node, action, check, now);
            }
            return Ok(Verdict { is_denied_elsewhere: action == Action::DeniedElsewhere, ..Verdict::default() });
        }
        Action::Banned => return Ok(Verdict { is_denied: true, is_banned: true, ..Verdict::default() }),
        Action::Charge | Action::Surcharge | Action::Earlier => _ = node.charge(limit, key, cost, now)?,
        Action::Start => {
            let found = peek()?;
            let excess = found.used.saturating_sub(found.capacity.saturating_add(cost));
            node.refund(limit, key, excess.min(CAPACITY_MAX), now)?;
        }
        Action::Report => _ = node.charge(limit, key, cost.min(peek()?.remaining), now)?,
        Action::Refund => _ = node.refund(limit, key, cost, now)?,
        Action::Reset => {
            node.reset(limit, key, now)?;
            node.lift_ban(limit, key, now);
        }
    }
    Ok(Verdict::default())
}

fn decide_check(node: &Node, action: Action, check: &Check<'_>, now: Now) -> Result<Verdict, CheckError> {
    // Envoy may state a cost that is too large for a check
    let asked = Check { cost: check.cost.min(COST_MAX), ..*check };
    let mut decision = node.check(&asked, now, Attempt::First)?;
    let is_banned = node.note_denial(&asked, &mut decision, now).is_some();

    if action == Action::Count && decision.reason.is_some() {
        node.count_denied(check, &decision, now)?;
    }
    Ok(Verdict::of(&decision, is_banned))
}
