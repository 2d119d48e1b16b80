//! Checks new settings of keys against their limit, and makes their [`records`](crate::records).

use std::collections::BTreeSet;

use crate::decision::{CheckError, validate};
use crate::limit::{KeySettings, Limits, SettingsError};
use crate::records::{Kind, RECORDS_MAX, Record, Records, SETTINGS_MAX, Subject};
use crate::time::Now;

/// New settings for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key.
    pub key: String,
    /// Replace all that the key had.
    pub settings: KeySettings,
    /// When they end, in milliseconds since the Unix epoch.
    pub expires_at: Option<u64>,
}

/// Why no key of a list has got its settings. A number is the index in that list.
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
    /// The new keys don't fit.
    #[error(
        "{new} keys are new, but there is room for the settings of only {room} more; at most {SETTINGS_MAX} keys can have any"
    )]
    Full {
        /// The keys that have no settings yet.
        new: usize,
        /// How many more keys can have settings.
        room: usize,
    },
}

/// Changes that have been checked. Merging their records applies them.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// A record for each change.
    pub records: Vec<Record>,
    /// How many of the keys have no settings yet.
    pub new: usize,
    /// How many more keys can have settings, before these changes.
    pub room: usize,
}

/// Checks new settings for keys of a configured limit. Changes nothing.
///
/// # Errors
/// [`KeysError`], for the first mistake.
pub fn prepare(
    limits: &Limits,
    all: &Records,
    limit: &str,
    changes: &[KeyChange],
    now: Now,
) -> Result<Prepared, KeysError> {
    let known = limits.find(limit).ok_or_else(|| KeysError::Limit(CheckError::unknown_limit(limit)))?;
    let (mut keys, mut records, mut new) = (BTreeSet::new(), Vec::with_capacity(changes.len()), 0);
    for (index, KeyChange { key, settings, expires_at }) in changes.iter().enumerate() {
        validate(key, 0).map_err(|error| KeysError::Key(index, error))?;
        let settings = settings.checked(known).map_err(|error| KeysError::Settings(index, error))?;
        if !keys.insert(key) {
            return Err(KeysError::Repeated(index));
        }
        let subject = Subject { kind: Kind::Settings, limit, key };
        new += usize::from(all.get(subject, now).is_none());
        records.push(all.make(subject, settings.encode(), *expires_at, now));
    }
    let counts = all.counts();
    // half of what is left is for deletions, bans and the changes of peers
    let room = SETTINGS_MAX.saturating_sub(counts.settings).min(RECORDS_MAX.saturating_sub(counts.records) / 2);
    if new > room { Err(KeysError::Full { new, room }) } else { Ok(Prepared { records, new, room }) }
}

/// The record that removes the settings of a key.
#[must_use]
pub fn removal(all: &Records, limit: &str, key: &str, now: Now) -> Record {
    all.make(Subject { kind: Kind::Settings, limit, key }, Vec::new(), Some(0), now)
}
