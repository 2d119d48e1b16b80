//! Changes that name only some settings of a key: the key keeps the others.

use spillgate_core::internals::key_changes::{KeyChange, Scheduled};
use spillgate_core::internals::records::{Kind, Setting, Subject};
use spillgate_core::limit::{KeySettings, format_instant};
use spillgate_core::rate::Rate;

use crate::api::Api;
use crate::api::problem::Problem;
use crate::api::request::invalid;

/// The settings that a key has before a change.
#[derive(Default)]
pub(in crate::api::http) struct Known {
    pub settings: KeySettings,
    /// When they end, in milliseconds since the Unix epoch.
    pub ends: Option<u64>,
    pub scheduled: Option<Scheduled>,
}

impl Known {
    /// What `key` has under `limit`, for a change that follows.
    pub fn of(api: &Api, limit: &str, key: &str) -> Self {
        let node = api.driver.node();
        let now = api.driver.now();
        node.make_due_change(limit, key, now);

        let value = node.records().get(Subject { kind: Kind::Settings, limit, key }, now);
        Self {
            settings: value.as_ref().and_then(|value| KeySettings::decode(&value.content)).unwrap_or_default(),
            ends: value.and_then(|value| value.ends),
            scheduled: Scheduled::of(node.records(), limit, key, now),
        }
    }

    /// The scheduled change that outlasts a `change` which leaves the plan alone. An expiry that comes first cancels it.
    pub fn scheduled_after(&self, change: &KeyChange) -> Option<Scheduled> {
        let new_expiry = change.expires_at.filter(|at| Some(*at) != self.ends);
        self.scheduled.clone().filter(|scheduled| new_expiry.is_none_or(|at| scheduled.at < at))
    }

    /// The trial of a key without settings is an expiry, which would also end a calendar that `change` gives the key. This turns
    /// that expiry into a scheduled return. It fails if the key has another scheduled change.
    pub fn save_calendar_from_expiry(&self, change: &mut KeyChange) -> Result<(), Problem> {
        let has_calendar = |settings: &KeySettings| settings.starts.is_some() || settings.timezone.is_some();
        let is_first_calendar = has_calendar(&change.settings) && !has_calendar(&self.settings);
        let Some(at) = change.expires_at.filter(|_| is_first_calendar && has_rate(&change.settings)) else {
            return Ok(());
        };

        if change.scheduled.is_some() {
            return Err(invalid(format!(
                "the key's settings expire at {}, and its calendar would end with them; set the calendar after that, or \
                 let the scheduled change take effect at that time",
                format_instant(at)
            )));
        }
        change.expires_at = None;
        change.scheduled = Some(Scheduled { at, settings: KeySettings::default() });
        change.named.iter_mut().for_each(|named| named.push(Setting::Expiry));
        Ok(())
    }

    /// Whether `new` has the same plan or rate, however it is spelled.
    pub fn has_rate_of(&self, new: &KeySettings) -> bool {
        let plan = |settings: &KeySettings| settings.plan.as_deref().map(|plan| plan.trim().to_ascii_lowercase());
        plan(&self.settings) == plan(new) && rate(&self.settings) == rate(new)
    }

    /// Completes the `change` of one key, whose request has these `fields`. A plan or a rate replaces the key's burst, and
    /// ends its expiry. Returns the settings that change.
    pub fn patch<'f>(&self, change: &mut KeyChange, fields: impl Iterator<Item = &'f str>) -> Vec<Setting> {
        let replaced: &[_] = if has_rate(&change.settings) { &[Setting::Burst, Setting::Expiry] } else { &[] };
        self.complete(change, fields, replaced)
    }

    /// Like [`Self::patch`], for an item of a list. A list repeats what has not changed, so only another plan or rate ends
    /// the expiry. A rate leaves the burst.
    pub fn patch_from_list<'f>(&self, change: &mut KeyChange, fields: impl Iterator<Item = &'f str>) -> Vec<Setting> {
        let is_new = has_rate(&change.settings) && !self.has_rate_of(&change.settings);
        self.complete(change, fields, if is_new { &[Setting::Expiry] } else { &[] })
    }

    /// Gives `change` the known settings that it neither sets nor removes. It removes `fields` and those `replaced`.
    fn complete<'f>(
        &self,
        KeyChange { settings, expires_at, .. }: &mut KeyChange,
        fields: impl Iterator<Item = &'f str>,
        replaced: &[Setting],
    ) -> Vec<Setting> {
        let mut named =
            Vec::from_iter(fields.filter_map(|field| self.setting_of(field)).chain(replaced.iter().copied()));
        if has_rate(settings) {
            named.extend([Setting::Plan, Setting::Rate]);
        }
        if settings.plan.is_some() {
            named.push(Setting::Burst);
        }

        let known = &self.settings;
        keep(&mut settings.plan, known.plan.as_ref(), Setting::Plan, &mut named);
        keep(&mut settings.rate, known.rate.as_ref(), Setting::Rate, &mut named);
        keep(&mut settings.burst, known.burst.as_ref(), Setting::Burst, &mut named);
        keep(&mut settings.timezone, known.timezone.as_ref(), Setting::Timezone, &mut named);
        keep(&mut settings.starts, known.starts.as_ref(), Setting::Starts, &mut named);

        // an expiry goes with the last setting that it could end
        let ends = self.ends.filter(|_| *settings != KeySettings::default());
        keep(expires_at, ends.as_ref(), Setting::Expiry, &mut named);
        named
    }

    /// The setting that a field removes. A rate and a concurrency share one, but neither field removes the other's value.
    fn setting_of(&self, field: &str) -> Option<Setting> {
        let is_concurrency = rate(&self.settings).map(|rate| rate.concurrency().is_some());
        match field {
            "plan" => Some(Setting::Plan),
            "rate" if is_concurrency != Some(true) => Some(Setting::Rate),
            "concurrency" if is_concurrency != Some(false) => Some(Setting::Rate),
            "burst" => Some(Setting::Burst),
            "timezone" => Some(Setting::Timezone),
            "starts" => Some(Setting::Starts),
            "expires_at" => Some(Setting::Expiry),
            _ => None,
        }
    }
}

/// Notes a `setting` with a `new` value as `named`. One that is not named keeps its `known` value.
fn keep<T: Clone>(new: &mut Option<T>, known: Option<&T>, setting: Setting, named: &mut Vec<Setting>) {
    if new.is_some() {
        named.push(setting);
    } else if !named.contains(&setting) {
        *new = known.cloned();
    }
}

/// Whether the settings have a plan, a rate or a concurrency.
pub(super) const fn has_rate(settings: &KeySettings) -> bool {
    settings.plan.is_some() || settings.rate.is_some()
}

fn rate(settings: &KeySettings) -> Option<Rate> {
    settings.rate.as_deref()?.parse().ok()
}
