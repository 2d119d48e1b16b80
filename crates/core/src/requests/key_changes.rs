//! Checks new settings of keys against their limit, and turns them into [`records`](crate::model::records).

use std::collections::BTreeSet;

use crate::model::decision::{CheckError, validate};
use crate::model::limit::{KeySettings, Limits, Rule, SettingsError};
use crate::model::records::{Kind, RECORDS_MAX, Record, Records, SETTINGS_MAX, Subject};
use crate::model::time::{Nanos, Now};

/// Settings that would expire within this time before the end of a metered period last until the period ends.
const LAST_MINUTE: Nanos = Nanos::from_secs(60);
/// The shortest period to which [`LAST_MINUTE`] applies. In a shorter period, a minute is too large a part to add.
const ROUNDED_PERIOD_MIN: Nanos = Nanos::from_secs(3600);

/// New settings for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key.
    pub key: String,
    /// The new settings. They replace all earlier settings of the key.
    pub settings: KeySettings,
    /// When the settings expire, in milliseconds since the Unix epoch. `None` means never.
    pub expires_at: Option<u64>,
}

impl KeyChange {
    /// Whether the change sets nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.settings == KeySettings::default() && self.expires_at.is_none()
    }
}

/// Why a list of changes was rejected as a whole. The `usize` in a variant is the index of the offending change.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum KeysError {
    /// The limit is unknown.
    #[error(transparent)]
    Limit(CheckError),
    /// A key is empty or too long.
    #[error("{1}")]
    Key(usize, CheckError),
    /// Settings don't fit the limit.
    #[error("{1}")]
    Settings(usize, SettingsError),
    /// An earlier item has the same key.
    #[error("the key is given twice")]
    Repeated(usize),
    /// The node has no room for the settings of that many further keys.
    #[error(
        "{new} keys are new, but there is room for the settings of only {room} more; at most {SETTINGS_MAX} keys can have any"
    )]
    Full {
        /// The number of keys in the list that have no settings yet.
        new: usize,
        /// How many more keys can have settings.
        room: usize,
    },
}

/// Changes that have been checked. Merging their records applies them.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// A record for each change that changes something.
    pub records: Vec<Record>,
    /// How many of the keys have no settings yet.
    pub new: usize,
    /// How many of the records remove the settings of a key.
    pub removed: usize,
    /// How many more keys can have settings, before these changes.
    pub room: usize,
}

/// Checks new settings for keys of a configured limit. Changes nothing.
///
/// # Errors
/// [`KeysError`], for the first error.
pub fn prepare(
    limits: &Limits,
    all: &Records,
    limit: &str,
    changes: &[KeyChange],
    now: Now,
) -> Result<Prepared, KeysError> {
    let prepared = prepare_or_remove(limits, all, limit, changes, now)?;
    if let Some(index) = changes.iter().position(KeyChange::is_empty) {
        return Err(KeysError::Settings(index, SettingsError::Empty));
    }
    Ok(prepared)
}

/// Like [`prepare`], but a change that sets nothing removes the settings of its key, if the key has any.
///
/// # Errors
/// [`KeysError`], for the first error.
pub fn prepare_or_remove(
    limits: &Limits,
    all: &Records,
    limit: &str,
    changes: &[KeyChange],
    now: Now,
) -> Result<Prepared, KeysError> {
    let known = limits.find(limit).ok_or_else(|| KeysError::Limit(CheckError::unknown_limit(limit)))?;
    let mut keys = BTreeSet::new();
    let mut records = Vec::with_capacity(changes.len());
    let mut new = 0;
    let mut removed = 0;

    for (index, change @ KeyChange { key, settings, expires_at }) in changes.iter().enumerate() {
        validate(key, 0).map_err(|error| KeysError::Key(index, error))?;
        let settings = if change.is_empty() {
            None
        } else {
            Some(settings.checked(known).map_err(|error| KeysError::Settings(index, error))?)
        };
        if !keys.insert(key) {
            return Err(KeysError::Repeated(index));
        }

        let subject = Subject { kind: Kind::Settings, limit, key };
        let has_settings = all.get(subject, now).is_some();
        if let Some(settings) = settings {
            new += usize::from(!has_settings);
            let expires_at = expires_at.map(|at| with_period(&settings.rule_for(known, key), at, now));
            records.push(all.make(subject, settings.encode(), expires_at, now));
        } else if has_settings {
            removed += 1;
            records.push(removal(all, limit, key, now));
        }
    }

    let counts = all.counts();
    // New settings may take only half of the remaining room for records. The other half is kept for deletions, bans and
    // the changes of peers.
    let room = SETTINGS_MAX.saturating_sub(counts.settings).min(RECORDS_MAX.saturating_sub(counts.records) / 2);
    if new > room { Err(KeysError::Full { new, room }) } else { Ok(Prepared { records, new, removed, room }) }
}

/// Returns the actual expiry of settings that were set to expire at `millis`. `rule` is the rule that they give the
/// key.
///
/// An expiry in the last minute of a metered period is moved to the end of that period. Billing systems write 23:59:59
/// for the end of a month. If the settings expired then, the month's usage would be listed under the plan of its last
/// second.
fn with_period(rule: &Rule, millis: u64, now: Now) -> u64 {
    let at = Nanos::from_millis(millis);
    let has_long_metered_periods = rule.is_metered() && rule.window() >= ROUNDED_PERIOD_MIN;
    let will_expire = at.0 > now.wall && at != Nanos::MAX;
    if !has_long_metered_periods || !will_expire {
        return millis;
    }
    let ends = Nanos(rule.period(rule.part_at(at.0)).ends);
    if ends.since(at) <= LAST_MINUTE { ends.as_millis_ceil() } else { millis }
}

/// The record that removes the settings of a key.
#[must_use]
pub fn removal(all: &Records, limit: &str, key: &str, now: Now) -> Record {
    all.make(Subject { kind: Kind::Settings, limit, key }, Vec::new(), Some(0), now)
}
