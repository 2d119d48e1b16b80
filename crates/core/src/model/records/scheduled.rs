//! The change of a key's plan, rate and burst that waits for its time.
//!
//! The change has a record of its own, which ends at that time. A peer that doesn't know such records passes them on
//! whole. When the time has come, each node writes the change into the key's settings, and gets the same record as all
//! others. So that peer gets the change too, and it survives a rollback.
//!
//! The change takes its place among the key's other changes by the time at which it was *made*. With the version `v`:
//!
//! | the version of the key's plan and rate | meaning |
//! | --- | --- |
//! | up to `v` | The change waits. |
//! | `v + 1` | The change has been applied. |
//! | `v + 2` or more | A later change has cancelled it. That change also wins at a node that hears of it only afterwards. |

use super::patches::{Content, Settings};
use super::record::{REMOVAL_REMEMBERED, TIME_MAX};
use super::{Kind, Record, Records, Setting, Subject, Value, decode, encode};
use crate::model::time::Now;

/// The settings that a scheduled change replaces.
const REPLACED: [Setting; 3] = [Setting::Plan, Setting::Rate, Setting::Burst];

impl Settings {
    fn rate_version(&self) -> u64 {
        self.versions[Setting::Plan as usize].max(self.versions[Setting::Rate as usize])
    }

    /// Whether a scheduled `change` has yet to be applied to these settings. An expiry that comes first cancels it, unless
    /// the change was made with that expiry in place.
    fn awaits(&self, change: &Value) -> bool {
        let expires_first = self.expiry.is_some() && self.expiry <= change.ends;
        let has_later_expiry = self.versions[Setting::Expiry as usize] > change.version;
        self.rate_version() <= change.version && !(expires_first && has_later_expiry)
    }

    fn raise_versions(&mut self, least: u64) {
        for setting in REPLACED {
            self.versions[setting as usize] = self.versions[setting as usize].max(least);
        }
    }
}

const fn subject<'a>(kind: Kind, limit: &'a str, key: &'a str) -> Subject<'a> {
    Subject { kind, limit, key }
}

impl Records {
    /// The record of a key's scheduled change, unless it is deleted. It may have been applied or cancelled.
    fn last_scheduled(&self, limit: &str, key: &str) -> Option<Value> {
        let name = subject(Kind::Scheduled, limit, key).name();
        self.bucket(&name).read().value(&name).filter(|value| value.ends > Some(0))
    }

    /// The stored settings of a key, with the version of their record.
    fn stored_settings(&self, limit: &str, key: &str) -> (Settings, u64) {
        let name = subject(Kind::Settings, limit, key).name();
        let known = self.bucket(&name).read().record(&name);
        known.map(|(record, value)| (Settings::of(&record, &value), value.version)).unwrap_or_default()
    }

    /// The lowest version of a new record for `subject`. New settings must come after the key's scheduled change.
    pub(super) fn version_after_scheduled(&self, subject: Subject<'_>) -> u64 {
        let change = (subject.kind == Kind::Settings).then(|| self.last_scheduled(subject.limit, subject.key));
        change.flatten().map_or(0, |change| change.version + 2)
    }

    /// The change that a key waits for. Its `ends` is the time of the change, and its content has the new settings.
    #[must_use]
    pub fn scheduled(&self, limit: &str, key: &str, now: Now) -> Option<Value> {
        let change = self.last_scheduled(limit, key).filter(|change| change.applies_at(now.wall_millis()))?;
        self.stored_settings(limit, key).0.awaits(&change).then_some(change)
    }

    /// Whether a `record` has the settings after a scheduled change, from a peer whose clock is ahead. This node makes the
    /// same record soon. Taken now, it would give the new plan to the row that is about to end.
    pub(super) fn is_early(&self, record: &Record, value: &Value, now: Now) -> bool {
        if value.version <= now.wall_millis() || !record.is_of_kind(Kind::Settings) {
            return false;
        }
        let change = record.subject().and_then(|Subject { limit, key, .. }| self.scheduled(limit, key, now));
        change.is_some_and(|change| {
            change.ends == Some(value.version) && Settings::of(record, value).rate_version() == change.version + 1
        })
    }

    /// Makes the record of a key's settings after its scheduled change. `None` unless such a change is due.
    pub(crate) fn with_due_change(&self, limit: &str, key: &str, now: Now) -> Option<Record> {
        let change = self.last_scheduled(limit, key).filter(|change| !change.applies_at(now.wall_millis()))?;
        let at = change.ends?;
        let (mut settings, version) = self.stored_settings(limit, key);
        if !settings.awaits(&change) {
            return None;
        }

        if settings.expiry.take_if(|expiry| *expiry <= at).is_some() {
            settings.content = Content::default();
            settings.versions[Setting::Expiry as usize] = change.version + 1;
        }
        let Content { plan, rate, burst, .. } = decode(&change.content).ok()?;
        settings.content = Content { plan, rate, burst, ..settings.content };
        settings.raise_versions(change.version + 1);

        let version = at.max(version + 1).max(change.version + 1);
        Some(settings.record(&subject(Kind::Settings, limit, key).name(), version))
    }

    /// Deletes a key's scheduled change if it has been cancelled. It could otherwise outlast the record that has
    /// cancelled it. One that has been applied stays, because a peer may have yet to apply it.
    pub(crate) fn delete_if_cancelled(&self, limit: &str, key: &str, now: Now) {
        let Some(change) = self.last_scheduled(limit, key) else { return };
        let (settings, _) = self.stored_settings(limit, key);

        if !settings.awaits(&change) && settings.rate_version() != change.version + 1 {
            self.merge_unsaved(Self::delete_only(subject(Kind::Scheduled, limit, key), &change), now);
        }
    }

    /// Makes the records that give a key these new `settings`, and the `wanted` change in place of its scheduled one. That
    /// is a time in milliseconds since the Unix epoch, and encoded settings.
    #[must_use]
    pub fn schedule(&self, settings: Record, wanted: Option<(u64, Vec<u8>)>, now: Now) -> Vec<Record> {
        let (Some(Subject { limit, key, .. }), Ok(value)) = (settings.subject(), settings.value()) else {
            return vec![settings];
        };
        let known = self.scheduled(limit, key, now);
        if known.is_none() && wanted.is_none() {
            return vec![settings];
        }

        let mut new = Settings::of(&settings, &value);
        if let Some(known) = &known {
            let is_same = known.ends.map(|at| (at, known.content.clone())) == wanted;
            if is_same && new.awaits(known) {
                return vec![settings];
            }
            // a peer that is cut off may apply the known change
            new.raise_versions(known.version + 2);
        }

        let name = subject(Kind::Scheduled, limit, key).name();
        let version = self.next_version(&name, now).0.max(value.version);
        let (at, content) = wanted.unwrap_or_default();
        let kept_until = Some((at.max(version) + REMOVAL_REMEMBERED).min(TIME_MAX));
        let change = Record { name, value: encode(&Value { version, ends: Some(at), kept_until, content }).into() };
        vec![new.record(&settings.name, value.version), change]
    }
}

#[cfg(test)]
mod tests;
