//! Applies a patch of one key under one or several limits: at once, as a trial, from a later time, or with a new period.

use std::time::Duration;

use spillgate_core::internals::key_changes::{self, KeyChange, Scheduled};
use spillgate_core::internals::records::{Record, Setting};
use spillgate_core::limit::{KeySettings, Limit, Period, format_instant, parse_instant};
use spillgate_core::time::{Nanos, Now};
use spillgate_responses::{ScheduledChange, Warning};

use super::patch::{Known, has_rate};
use super::{ONE_CHANGE_AT_A_TIME, Outcome, apply, log, prepare, review};
use crate::api::Api;
use crate::api::problem::Problem;
use crate::api::request::{invalid, shorten};

/// The fields that a change with `from` makes wait.
const WAITING: [&str; 4] = ["plan", "rate", "burst", "concurrency"];
/// A period that is to begin now begins at least this many milliseconds later, so that the peers hear of it in time.
const NOTICE_MILLIS: u64 = 500;
/// The new plan follows this much later, so that the old period has ended even at a peer whose clock is behind.
const CLOCKS_DIFFER_BY: Nanos = Nanos::from_millis(250);

/// A request to change some settings of a key.
#[derive(Clone)]
pub(in crate::api::http) struct Patch {
    /// The values that the request has.
    pub change: KeyChange,
    /// The names of its fields, also of those that are `null`.
    pub fields: Vec<String>,
}

impl Patch {
    fn names(&self, field: &str) -> bool {
        self.fields.iter().any(|own| own == field)
    }

    fn starts_now(&self) -> bool {
        self.change.settings.starts.as_deref().is_some_and(|starts| starts.trim().eq_ignore_ascii_case("now"))
    }

    /// The part of the patch that sets the key's calendar.
    fn of_calendar(&self) -> Self {
        let settings = KeySettings::default().with_calendar_of(&self.change.settings);
        let fields = self.fields.iter().filter(|field| ["timezone", "starts"].contains(&field.as_str()));
        Self {
            change: KeyChange { key: self.change.key.clone(), settings, ..KeyChange::default() },
            fields: fields.cloned().collect(),
        }
    }

    /// The settings that the key has after this patch, with those that it keeps.
    fn completed(&self, known: &Known) -> KeyChange {
        let mut change = self.change.clone();
        change.named = Some(known.patch(&mut change, self.fields.iter().map(String::as_str)));
        change
    }
}

/// Applies the `patches` of one key at all nodes, all or none. With `from`, their plans and rates wait for that time.
///
/// A patch with `starts` `now` may take up to two seconds.
pub(in crate::api::http) fn apply_patches(
    api: &Api,
    mut patches: Vec<(&Limit, Patch)>,
    from: Option<&str>,
) -> Result<Outcome, Problem> {
    let mut backdated = None;
    if patches.iter().any(|(_, patch)| patch.starts_now()) {
        backdated = end_period(api, &mut patches, from)?;
    }

    let _alone = ONE_CHANGE_AT_A_TIME.lock();
    let now = api.driver.now();
    let now = Now { wall: backdated.unwrap_or(now.wall), ..now };
    let (records, warnings) = prepare_all(api, &patches, from, now)?;

    let persistent = apply(api, records)?;
    patches.iter().take(1).for_each(|(limit, _)| log(limit.rule().limit(), &warnings));
    Ok(Outcome { persistent, warnings })
}

/// Replaces `now` in the `starts` of the patches by a time.
///
/// If the key has usage, its running period must end with it, under its present plan. So this sets a billing day that is a
/// moment ahead, waits for it, and returns that wall-clock time.
fn end_period(api: &Api, patches: &mut [(&Limit, Patch)], from: Option<&str>) -> Result<Option<u64>, Problem> {
    let now = api.driver.now();
    let mut waits = false;
    for (limit, patch) in patches.iter().filter(|(_, patch)| patch.starts_now()) {
        waits |= may_have_row(api, limit, &patch.change.key, now)?;
    }
    let second = if waits { (now.wall_millis() + NOTICE_MILLIS).div_ceil(1000) } else { now.wall_millis() / 1000 };

    for (limit, patch) in patches.iter_mut().filter(|(_, patch)| patch.starts_now()) {
        patch.change.settings.starts = Some(local_time(api, limit, patch, second * 1000)?);
    }
    if !waits {
        return Ok(None);
    }

    let alone = ONE_CHANGE_AT_A_TIME.lock();
    prepare_all(api, patches, from, now)?;
    let calendars = patches.iter().filter(|(_, patch)| patch.change.settings.starts.is_some());
    let calendars = Vec::from_iter(calendars.map(|(limit, patch)| (*limit, patch.of_calendar())));
    apply(api, prepare_all(api, &calendars, None, api.driver.now())?.0)?;
    drop(alone);

    let starts = Nanos::from_secs(second);
    std::thread::sleep(Duration::from(starts.plus(CLOCKS_DIFFER_BY).since(Nanos(api.driver.now().wall))));
    Ok(Some(starts.0))
}

/// Whether `key` may have a running row at any node. Fails if that row can't end now.
fn may_have_row(api: &Api, limit: &Limit, key: &str, now: Now) -> Result<bool, Problem> {
    let name = limit.rule().limit();
    let rows = api.driver.node().metering().rows(name, key, now);
    let has_row = rows.iter().any(|row| row.period.ends > now.wall && (row.used > 0 || row.extra > 0));
    let settings = Known::of(api, name, key).settings;

    // the usage of such a key follows a new calendar only once it has a rate again, and would then be in the new period
    if has_row && !settings.rule_for(limit, key).has_counts() {
        return Err(invalid(format!(
            "the key's rate under limit {name:?} is 0, so its period can't end now; first give it the plan under which \
             its usage is to be billed"
        )));
    }

    // a peer may have usage that it has yet to report
    Ok(has_row || settings.plan.is_some())
}

/// What the clocks in the key's time zone show at that millisecond, once it has the `patch`.
fn local_time(api: &Api, limit: &Limit, patch: &Patch, millis: u64) -> Result<String, Problem> {
    let known = Known::of(api, limit.rule().limit(), &patch.change.key);
    let zone = match patch.completed(&known).settings.timezone {
        Some(name) => name.parse().map_err(|error| invalid(format!("{error}")))?,
        None => limit.rule().spec().anchor.zone.clone(),
    };

    let time = zone.local_time_at(millis).filter(|time| zone.instant_of(*time) == Some(millis));
    let twice = || invalid(format!("the clocks in {} have shown this time an hour ago; try again later", zone.name()));
    Ok(time.ok_or_else(twice)?.to_string())
}

/// Checks the patches, and returns their records and warnings.
fn prepare_all(
    api: &Api,
    patches: &[(&Limit, Patch)],
    from: Option<&str>,
    now: Now,
) -> Result<(Vec<Record>, Vec<Warning>), Problem> {
    let at = from.map(|from| time_of(api, patches, from, now)).transpose()?;
    let has_old_peer = api.driver.has_peer_without_customers();
    let mut records = Vec::new();
    let mut warnings = Vec::<Warning>::new();

    for (limit, patch) in patches {
        let name = limit.rule().limit();
        let known = Known::of(api, name, &patch.change.key);
        let mut change = match at {
            Some(at) if at > now.wall_millis() => waiting(&known, patch, at),
            _ => immediate(&known, patch, has_old_peer, now)?,
        };
        if !patch.names("expires_at") && !has_old_peer {
            known.save_calendar_from_expiry(&mut change)?;
        }

        let names_rate = has_rate(&patch.change.settings);
        let prepared = prepare(api, name, std::slice::from_ref(&change), true, now).map_err(|(problem, _)| problem)?;
        review::reject_loss(limit, &known, &change, names_rate && patch.change.expires_at == change.expires_at)?;
        review::reject_for_old_peer(&known, &change, || has_old_peer)?;

        if prepared.records.is_empty() {
            // a peer may have the setting that the patch removes
            let all = api.driver.node().records();
            records.extend(key_changes::removal(all, name, &change.key, change.named.as_deref(), now));
        }
        records.extend(prepared.records);

        let keeps_burst = change.settings.burst.is_some() || change.scheduled.is_some();
        let drops_burst = names_rate && !patch.names("burst") && !keeps_burst;
        let dropped = if drops_burst { known.settings.burst.map(Warning::burst_dropped) } else { None };
        for warning in dropped.into_iter().chain(review::warnings(api, limit, &known, &change)) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    Ok((records, warnings))
}

/// The change for a patch that takes effect at once. One with a plan or a rate and an expiry is a trial.
fn immediate(known: &Known, patch: &Patch, has_old_peer: bool, now: Now) -> Result<KeyChange, Problem> {
    let mut change = patch.completed(known);
    let given = &patch.change.settings;
    let trial_ends = patch.change.expires_at.filter(|at| *at > now.wall_millis());

    if let Some(ends) = trial_ends
        && (has_rate(given) || given.burst.is_some())
        && let Some(trial) = trial(known, &change, ends, has_old_peer)?
    {
        return Ok(trial);
    }

    let replaces_rate = change.named.iter().flatten().any(|setting| matches!(setting, Setting::Plan | Setting::Rate));
    if !patch.names("scheduled") && !replaces_rate {
        change.scheduled = known.scheduled_after(&change);
    }
    Ok(change)
}

/// Turns a `change` that expires into one with a scheduled return. `None` if the expiry costs the key nothing.
fn trial(known: &Known, change: &KeyChange, ends: u64, has_old_peer: bool) -> Result<Option<KeyChange>, Problem> {
    let is_same = known.has_rate_of(&change.settings) && known.settings.burst == change.settings.burst;
    let outlasts = known.ends.is_none_or(|known_end| ends < known_end);

    let former = match &known.scheduled {
        _ if change.scheduled.is_some() => {
            return Err(invalid("a plan or a rate with expires_at is a trial: leave out scheduled"));
        }
        Some(_) if is_same && !outlasts => return Ok(None),
        // the key keeps what it has for another time
        Some(scheduled) if is_same => scheduled.settings.clone(),
        Some(scheduled) => {
            let scheduled = ScheduledChange::from(scheduled.clone()).describe();
            return Err(invalid(format!(
                "the key has a scheduled change ({scheduled}), and can't have the end of a trial too; first cancel that \
                 change by setting the plan that the key is to return to"
            )));
        }
        None => {
            let former = known.settings.without_calendar();
            let has_nothing_to_keep = former.with_calendar_of(&change.settings) == KeySettings::default();
            let is_repeated = is_same && has_rate(&former);
            if has_old_peer || !outlasts || has_nothing_to_keep || is_repeated {
                return Ok(None);
            }
            former
        }
    };

    let scheduled = Some(Scheduled { at: ends, settings: former });
    Ok(Some(KeyChange { expires_at: known.ends.filter(|known_end| ends < *known_end), scheduled, ..change.clone() }))
}

/// The change for a patch whose plan or rate takes effect `at` that millisecond. Its calendar does so at once.
fn waiting(known: &Known, patch: &Patch, at: u64) -> KeyChange {
    let settings = patch.completed(known).settings.without_calendar();

    // a plan or a rate ends the expiry that would end it
    let mut at_once = patch.of_calendar();
    if patch.names("expires_at") || has_rate(&patch.change.settings) && known.ends >= Some(at) {
        at_once.fields.push("expires_at".to_owned());
    }
    let changes_nothing = known.ends.is_none() && settings == known.settings.without_calendar();
    let scheduled = (!changes_nothing).then_some(Scheduled { at, settings });
    KeyChange { scheduled, ..at_once.completed(known) }
}

/// The millisecond that `from` stands for. It is the same under all limits.
fn time_of(api: &Api, patches: &[(&Limit, Patch)], from: &str, now: Now) -> Result<u64, Problem> {
    if !patches.iter().any(|(_, patch)| WAITING.iter().any(|field| patch.names(field))) {
        return Err(invalid("from needs a plan, a rate, a burst or a concurrency, because only these can wait"));
    }
    if patches.iter().any(|(_, patch)| patch.change.expires_at.is_some() || patch.change.scheduled.is_some()) {
        return Err(invalid("a key has at most one scheduled change, so from excludes an expiry and scheduled"));
    }

    let period = billing_period(api, patches, now);
    if from.trim().eq_ignore_ascii_case("period-end") {
        let unmetered = || invalid("from period-end needs a metered limit with plans; give a time instead");
        return Ok(Nanos(period.ok_or_else(unmetered)?.ends).as_millis_ceil());
    }

    parse_instant(from).map_err(|_| {
        let example = format_instant(now.wall_millis().div_ceil(86_400_000) * 86_400_000);
        invalid(format!("from {:?} must be period-end, or a time with an offset like {example:?}", shorten(from)))
    })
}

/// The key's longest running period under the metered limits of the `patches`, or else under all with plans.
fn billing_period(api: &Api, patches: &[(&Limit, Patch)], now: Now) -> Option<Period> {
    let (_, first) = patches.first()?;
    let key = &first.change.key;
    let period_under = |limit: &Limit| {
        let known = Known::of(api, limit.rule().limit(), key);
        let patch = patches.iter().find(|(own, _)| own.rule().limit() == limit.rule().limit());
        let settings =
            patch.map_or_else(|| known.settings.clone(), |(_, patch)| patch.of_calendar().completed(&known).settings);

        // a rate of 0 has no periods
        let own = settings.rule_for(limit, key);
        let calendar = || KeySettings { rate: Some(limit.rule().rate().to_string()), ..KeySettings::default() };
        let rule =
            if own.rate().is_blocked() { calendar().with_calendar_of(&settings).rule_for(limit, key) } else { own };
        rule.period(rule.part_at(now.wall))
    };

    let limits = api.driver.limits();
    let is_metered = |limit: &&Limit| limit.rule().is_metered();
    let length = |period: &Period| period.ends - period.starts;
    let own = patches.iter().map(|(limit, _)| *limit).filter(is_metered).map(period_under).max_by_key(length);
    own.or_else(|| limits.with_plans().filter(is_metered).map(period_under).max_by_key(length))
}
