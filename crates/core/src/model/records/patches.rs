//! Merges the settings of a key one by one, so that changes of different settings at different nodes all last.
//!
//! The record of a patch has all settings of its key, followed by a version for each. In any other record, all settings
//! have the record's own version. A record that is made of two gets a version above both, so that it replaces them.

use std::cmp::Reverse;

use bincode::{Decode, Encode};

use super::Records;
use super::record::{Kind, REMOVAL_REMEMBERED, Record, Subject, TIME_MAX, Value, decode, decode_first, encode};

/// A setting that a patch can change by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The key's plan.
    Plan,
    /// Its rate or concurrency.
    Rate,
    /// Its burst.
    Burst,
    /// The time zone of its calendar.
    Timezone,
    /// The start of its periods.
    Starts,
    /// The end of all its settings.
    Expiry,
}

/// The fields of `KeySettings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Content {
    pub plan: Option<String>,
    pub rate: Option<String>,
    pub burst: Option<u64>,
    pub timezone: Option<String>,
    pub starts: Option<String>,
}

/// The version of each [`Setting`]. 0 if it has never been changed.
type Versions = [u64; 6];

/// The settings in a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub content: Content,
    pub expiry: Option<u64>,
    pub versions: Versions,
}

fn stored_versions(record: &Record) -> Option<Versions> {
    let (_, rest) = decode_first::<Value>(&record.value).ok()?;
    if rest.is_empty() { None } else { decode(rest).ok() }
}

impl Settings {
    pub fn of(record: &Record, value: &Value) -> Self {
        let versions = stored_versions(record).unwrap_or([u64::MAX; 6]).map(|version| version.min(value.version));
        match value.ends {
            Some(0) => Self { versions, ..Self::default() },
            expiry => Self { content: decode(&value.content).unwrap_or_default(), expiry, versions },
        }
    }

    /// Takes the later version of each setting.
    ///
    /// An expiry removes settings without a new version. So at equal versions, the side that knows the later change of the
    /// expiry is right, and else the side that lacks the setting.
    fn merged(&self, other: &Self) -> Self {
        fn later<T: Ord + Clone>([own, other]: [(u64, u64); 2], own_value: &T, other_value: &T) -> T {
            if (own, Reverse(own_value)) > (other, Reverse(other_value)) { own_value } else { other_value }.clone()
        }
        let versions = |setting: Setting| {
            [self, other].map(|one| (one.versions[setting as usize], one.versions[Setting::Expiry as usize]))
        };
        let plan = later(versions(Setting::Plan), &self.content.plan, &other.content.plan);
        let rate = later(versions(Setting::Rate), &self.content.rate, &other.content.rate);
        let burst = later(versions(Setting::Burst), &self.content.burst, &other.content.burst);
        let timezone = later(versions(Setting::Timezone), &self.content.timezone, &other.content.timezone);
        let starts = later(versions(Setting::Starts), &self.content.starts, &other.content.starts);
        // a plan has its own rate and burst
        let content = if plan.is_some() {
            Content { plan, rate: None, burst: None, timezone, starts }
        } else {
            Content { plan, rate, burst, timezone, starts }
        };
        let is_empty = content == Content::default();
        Self {
            content,
            expiry: if is_empty { None } else { later(versions(Setting::Expiry), &self.expiry, &other.expiry) },
            versions: std::array::from_fn(|index| self.versions[index].max(other.versions[index])),
        }
    }

    pub fn record(&self, name: &[u8], version: u64) -> Record {
        let ends = if self.content == Content::default() { Some(0) } else { self.expiry };
        let kept_until = ends.map(|ends| (ends.max(version) + REMOVAL_REMEMBERED).min(TIME_MAX));
        let value = Value { version, ends, kept_until, content: encode(&self.content) };
        Record { name: name.into(), value: encode(&(value, self.versions)).into() }
    }
}

/// Returns a record with the latest settings of two records of one name. `None` if the `later` record has them already, or
/// if the records have no settings.
pub(super) fn merge(earlier: &Record, earlier_value: &Value, later: &Record, later_value: &Value) -> Option<Record> {
    let has_patch = || stored_versions(later).or_else(|| stored_versions(earlier)).is_some();
    if later.subject()?.kind != Kind::Settings || !has_patch() {
        return None;
    }
    let older = Settings::of(earlier, earlier_value);
    // settings that had expired before the later change neither return, nor end that change too
    if older.expiry.is_some_and(|at| at <= later_value.version) {
        return None;
    }
    let newest = Settings::of(later, later_value);
    let merged = newest.merged(&older);
    (merged != newest).then(|| merged.record(&later.name, later_value.version + 1))
}

impl Records {
    /// Turns a record with all settings of a key into one that changes only those that are `named`. The others must be as
    /// this node has them. A peer that has changed them meanwhile keeps its change.
    #[must_use]
    pub fn narrow(&self, whole: &Record, named: &[Setting]) -> Record {
        debug_assert!(matches!(whole.subject(), Some(Subject { kind: Kind::Settings, .. })));
        let Ok(value) = whole.value() else { return whole.clone() };
        let known = self.bucket(&whole.name).read().record(&whole.name);
        let mut versions = known.map(|(known, value)| Settings::of(&known, &value).versions).unwrap_or_default();
        for setting in named {
            versions[*setting as usize] = value.version;
        }
        Settings { versions, ..Settings::of(whole, &value) }.record(&whole.name, value.version)
    }
}

#[cfg(test)]
mod tests;
