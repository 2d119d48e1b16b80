//! Checks new settings of keys against their limit, and turns them into [`records`](crate::model::records).

use std::collections::BTreeSet;

use crate::model::decision::{CheckError, validate};
use crate::model::limit::{KeySettings, Limit, Limits, Rule, SettingsError};
use crate::model::records::{Kind, RECORDS_MAX, Record, Records, SETTINGS_MAX, Setting, Subject};
use crate::model::time::{Nanos, Now};

/// Settings that would expire within this time before the end of a metered period last until the period ends.
const LAST_MINUTE: Nanos = Nanos::from_secs(60);
/// The shortest period to which [`LAST_MINUTE`] applies. In a shorter period, a minute is too large a part to add.
const ROUNDED_PERIOD_MIN: Nanos = Nanos::from_secs(3600);

/// New settings for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// The key.
    pub key: String,
    /// The new settings. They replace all earlier settings of the key.
    pub settings: KeySettings,
    /// When the settings expire, in milliseconds since the Unix epoch. `None` means never.
    pub expires_at: Option<u64>,
    /// The change that the key is to wait for, in place of any other.
    pub scheduled: Option<Scheduled>,
    /// For a patch, the settings that it changes. The others must be as this node has them.
    pub named: Option<Vec<Setting>>,
}

/// A change that waits for its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scheduled {
    /// In milliseconds since the Unix epoch.
    pub at: u64,
    /// The plan, the rate and the burst that the key then gets. Its calendar stays.
    pub settings: KeySettings,
}

impl Scheduled {
    /// The change that `key` waits for under `limit`.
    #[must_use]
    pub fn of(all: &Records, limit: &str, key: &str, now: Now) -> Option<Self> {
        let value = all.scheduled(limit, key, now)?;
        Some(Self { at: value.ends?, settings: KeySettings::decode(&value.content)? })
    }

    /// Checks the change against `limit`, and returns its actual time and its encoded settings. The key has the `rule`
    /// until then.
    fn checked(&self, limit: &Limit, rule: &Rule, now: Now) -> Result<(u64, Vec<u8>), SettingsError> {
        let settings = self.settings.without_calendar();
        let settings = if settings == KeySettings::default() { settings } else { settings.checked(limit)? };
        Ok((with_period(rule, self.at, now), settings.encode()))
    }
}

impl KeyChange {
    /// Whether the change sets nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.settings == KeySettings::default() && self.expires_at.is_none() && self.scheduled.is_none()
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
    /// The records of the changes that change something.
    pub records: Vec<Record>,
    /// How many of the keys get settings or a scheduled change.
    pub set: usize,
    /// How many of the keys have no settings yet.
    pub new: usize,
    /// How many of the keys lose all they have.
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
    let mut set = 0;
    let mut new = 0;
    let mut removed = 0;

    for (index, change) in changes.iter().enumerate() {
        let key = &change.key;
        validate(key, 0).map_err(|error| KeysError::Key(index, error))?;
        let has_settings = all.get(Subject { kind: Kind::Settings, limit, key }, now).is_some();

        if !change.is_empty() {
            records.extend(records_of(change, known, all, now).map_err(|error| KeysError::Settings(index, error))?);
            set += 1;
            new += usize::from(!has_settings);
        } else if has_settings || all.scheduled(limit, key, now).is_some() {
            records.extend(removal(all, limit, key, change.named.as_deref(), now));
            removed += 1;
        }

        if !keys.insert(key) {
            return Err(KeysError::Repeated(index));
        }
    }

    let counts = all.counts();
    // New settings may take only half of the remaining room for records. The other half is kept for deletions, bans and
    // the changes of peers.
    let room = SETTINGS_MAX.saturating_sub(counts.settings).min(RECORDS_MAX.saturating_sub(counts.records) / 2);
    if new > room { Err(KeysError::Full { new, room }) } else { Ok(Prepared { records, set, new, removed, room }) }
}

/// Checks a change that sets something, and makes its records.
fn records_of(change: &KeyChange, limit: &Limit, all: &Records, now: Now) -> Result<Vec<Record>, SettingsError> {
    let KeyChange { key, settings, expires_at, scheduled, named } = change;
    let subject = Subject { kind: Kind::Settings, limit: limit.rule().limit(), key };

    let only_waits = *settings == KeySettings::default() && expires_at.is_none();
    let settings = if only_waits { settings.clone() } else { settings.checked(limit)? };
    let rule = || settings.rule_for(limit, key);
    let scheduled = scheduled.as_ref().map(|change| change.checked(limit, &rule(), now)).transpose()?;

    let ends = if only_waits { Some(0) } else { expires_at.map(|at| with_period(&rule(), at, now)) };
    let whole = all.make(subject, settings.encode(), ends, now);
    Ok(all.schedule(narrowed(all, whole, named.as_deref()), scheduled, now))
}

/// Returns the actual end of settings that were set to expire or to change at `millis`. `rule` is the rule that they give
/// the key.
///
/// An expiry in the last minute of a metered period is moved to the end of that period. Billing systems write 23:59:59
/// for the end of a month. If the settings expired then, the month's usage would be listed under the plan of its last
/// second.
#[must_use]
pub fn with_period(rule: &Rule, millis: u64, now: Now) -> u64 {
    let at = Nanos::from_millis(millis);
    let has_long_metered_periods = rule.is_metered() && rule.window() >= ROUNDED_PERIOD_MIN;
    let will_expire = at.0 > now.wall && at != Nanos::MAX;
    if !has_long_metered_periods || !will_expire {
        return millis;
    }
    let ends = Nanos(rule.period(rule.part_at(at.0)).ends);
    if ends.since(at) <= LAST_MINUTE { ends.as_millis_ceil() } else { millis }
}

/// The records that remove the settings of a key, or only those that are `named`. Its scheduled change goes too.
#[must_use]
pub fn removal(all: &Records, limit: &str, key: &str, named: Option<&[Setting]>, now: Now) -> Vec<Record> {
    let whole = all.make(Subject { kind: Kind::Settings, limit, key }, Vec::new(), Some(0), now);
    all.schedule(narrowed(all, whole, named), None, now)
}

fn narrowed(all: &Records, whole: Record, named: Option<&[Setting]>) -> Record {
    match named {
        Some(named) => all.narrow(&whole, named),
        None => whole,
    }
}
