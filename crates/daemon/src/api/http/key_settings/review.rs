//! Compares new settings of a key with those that it has. Rejects a loss of a plan or of rows, and warns of lesser slips.

use spillgate_config::retention;
use spillgate_core::decision::LimitRef;
use spillgate_core::internals::key_changes::KeyChange;
use spillgate_core::limit::{KeySettings, Limit, format_instant};
use spillgate_responses::Warning;

use super::patch::{Known, has_rate};
use crate::api::Api;
use crate::api::problem::Problem;
use crate::api::request::invalid;

/// Rejects a plan or a rate that would cost the key its rows, or the plan that it has.
///
/// `names_rate` says that the change is a patch with a plan or a rate. That counts as new even if the key has it.
pub(super) fn reject_loss(limit: &Limit, known: &Known, change: &KeyChange, names_rate: bool) -> Result<(), Problem> {
    let new = &change.settings;
    let keeps_rate = known.has_rate_of(new);

    let scheduled = change.scheduled.iter().filter(|own| Some(*own) != known.scheduled.as_ref());
    for settings in scheduled.map(|own| &own.settings).chain([new]).filter(|own| !known.has_rate_of(own)) {
        let of_plan = settings.plan.as_deref().and_then(|plan| limit.find_plan(plan.trim())).map(|plan| plan.rate());
        let rate = of_plan.or_else(|| settings.rate.as_deref()?.parse().ok());
        rate.map_or(Ok(()), |rate| retention::check_rate(limit.rule().spec(), rate)).map_err(invalid)?;
    }

    let Some(ends) = change.expires_at else { return Ok(()) };
    let Some(earlier) = name_of_rate(&known.settings) else { return Ok(()) };
    let differs = name_of_rate(new).is_some() && !(keeps_rate && known.settings.burst == new.burst);
    let is_lost = match known.ends {
        None => differs || names_rate && has_rate(new),
        Some(known_end) => differs && ends < known_end,
    };
    if !is_lost {
        return Ok(());
    }

    Err(invalid(format!(
        "the key's {earlier} lasts beyond {}, and would not return when the new settings expire; leave out the expiry, \
         and change the key back later; or to cancel its {earlier}, first set only the expiry",
        format_instant(ends)
    )))
}

/// Rejects a new scheduled change while a peer would not make it in time.
pub(super) fn reject_for_old_peer(
    known: &Known,
    change: &KeyChange,
    has_old_peer: impl FnOnce() -> bool,
) -> Result<(), Problem> {
    if change.scheduled.is_some() && change.scheduled != known.scheduled && has_old_peer() {
        return Err(invalid("a node of the cluster is too old for scheduled changes; upgrade all nodes first"));
    }
    Ok(())
}

/// Like `plan gold`. `None` if the settings change only the key's calendar.
fn name_of_rate(settings: &KeySettings) -> Option<String> {
    let plan = settings.plan.as_ref().map(|plan| format!("plan {plan}"));
    let rate = || Some(format!("rate {}", settings.rate.as_ref()?));

    plan.or_else(rate).or_else(|| Some(format!("burst {}", settings.burst?)))
}

/// Warns of an address that is not its own key, and of settings that end.
pub(super) fn warnings(api: &Api, limit: &Limit, known: &Known, change: &KeyChange) -> Vec<Warning> {
    let mut warnings = api.key_warnings(LimitRef::Named(limit.rule().limit()), &change.key);

    match change.expires_at {
        Some(ends) if ends <= api.driver.now().wall_millis() => warnings.push(Warning::expired(&format_instant(ends))),
        Some(ends) => warnings.extend(lost_at(ends, known, &change.settings)),
        None => {}
    }
    warnings
}

/// Warns if the `known` settings of a key would have outlasted the `end` of its `new` ones, and differ from them.
fn lost_at(end: u64, known: &Known, new: &KeySettings) -> Option<Warning> {
    if [new, &KeySettings::default()].contains(&&known.settings) || known.ends.is_some_and(|ends| ends <= end) {
        return None;
    }

    Some(Warning::not_restored(name_of_rate(&known.settings).as_deref().unwrap_or("settings")))
}

/// Warns if a change moves the periods of a key only because it leaves out the key's `starts` or `timezone`.
pub(super) fn dropped_calendar(limit: &Limit, known: &Known, change: &KeyChange) -> Option<Warning> {
    let KeyChange { key, settings, .. } = change;
    let known = &known.settings;
    let lacks = |known: &Option<String>, new: &Option<String>| known.is_some() && new.is_none();
    let dropped = match (lacks(&known.starts, &settings.starts), lacks(&known.timezone, &settings.timezone)) {
        (true, true) => "starts and timezone",
        (true, false) => "starts",
        (false, true) => "timezone",
        (false, false) => return None,
    };

    let starts = settings.starts.clone().or_else(|| known.starts.clone());
    let timezone = settings.timezone.clone().or_else(|| known.timezone.clone());
    let kept = KeySettings { timezone, starts, ..settings.clone() };
    let [with, without] = [&kept, settings].map(|one| one.rule_for(limit, key));
    (!with.has_same_parts(&without)).then(|| Warning::calendar_changed(dropped))
}
