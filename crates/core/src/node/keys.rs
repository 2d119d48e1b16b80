//! The settings of single keys, and the records of peers.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Node;
use super::check::validate;
use crate::decision::{CheckError, LimitRef};
use crate::limit::{Algorithm, KeySettings, Origin, SettingsError};
use crate::records::{Kind, RECORDS_MAX, Record, RecordError, Records, SETTINGS_MAX, Subject};
use crate::time::{Nanos, Now};
use crate::view::KeyUsage;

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

/// Changes that have been checked. [`Node::merge`] applies them.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// A record for each change.
    pub records: Vec<Record>,
    /// How many of the keys have no settings yet.
    pub new: usize,
    /// How many more keys can have settings, before these changes.
    pub room: usize,
}

impl Node {
    /// The settings and bans of all keys.
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Checks new settings for keys of a configured limit. Changes nothing.
    ///
    /// # Errors
    /// [`KeysError`], for the first mistake.
    pub fn prepare_settings(&self, limit: &str, changes: &[KeyChange], now: Now) -> Result<Prepared, KeysError> {
        let limits = self.limits();
        let known = limits.find(limit).ok_or_else(|| KeysError::Limit(CheckError::unknown_limit(limit)))?;
        let (mut keys, mut records, mut new) = (BTreeSet::new(), Vec::with_capacity(changes.len()), 0);
        for (index, KeyChange { key, settings, expires_at }) in changes.iter().enumerate() {
            validate(key, 0).map_err(|error| KeysError::Key(index, error))?;
            let settings = settings.checked(known).map_err(|error| KeysError::Settings(index, error))?;
            if !keys.insert(key) {
                return Err(KeysError::Repeated(index));
            }
            let subject = Subject { kind: Kind::Settings, limit, key };
            new += usize::from(self.records.get(subject, now).is_none());
            records.push(self.records.make(subject, settings.encode(), *expires_at, now));
        }
        let counts = self.records.counts();
        // half of what is left is for deletions, bans and the changes of peers
        let room = SETTINGS_MAX.saturating_sub(counts.settings).min(RECORDS_MAX.saturating_sub(counts.records) / 2);
        if new > room { Err(KeysError::Full { new, room }) } else { Ok(Prepared { records, new, room }) }
    }

    /// The record that removes the settings of a key. [`Node::merge`] applies it.
    #[must_use]
    pub fn prepare_removal(&self, limit: &str, key: &str, now: Now) -> Record {
        self.records.make(Subject { kind: Kind::Settings, limit, key }, Vec::new(), Some(0), now)
    }

    /// Applies records of this node, of a peer or of an earlier run, and leaves those in `records` that were news. What
    /// their keys have used stays used.
    ///
    /// # Errors
    /// The last record that was refused. All others have been applied.
    pub fn merge(&self, records: &mut Vec<Record>, now: Now) -> Result<(), RecordError> {
        let mut result = Ok(());
        records.retain(|record| self.records.merge(record, now).map_err(|error| result = Err(error)).unwrap_or(false));
        records.iter().for_each(|record| self.renew_rule(record, now));
        result
    }

    /// Ends the settings and bans whose time is up.
    pub(super) fn expire_records(&self, now: Now) {
        self.records.expire(now).iter().for_each(|record| self.renew_rule(record, now));
    }

    /// Gives the entry of a record's key the rule that applies now.
    fn renew_rule(&self, record: &Record, now: Now) {
        let Some(Subject { kind, limit, key }) = record.subject() else { return };
        let id =
            self.hasher.hash(limit, if kind == Kind::InlineBan { Origin::Inline } else { Origin::Configured }, key);
        self.shard(id).lock().renew_rule(id, key, now, |entry| self.cover_debt(entry, now));
    }

    /// What a key has used, and under which rule. Without a plan in `limit`, that of the key's last check applies.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn usage(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<KeyUsage, CheckError> {
        validate(key, 0)?;
        let id = self.key_id(limit, key);
        let mut shard = self.shard(id).lock();
        let last_plan = shard.last_plan(id, limit);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = shard.catalog.rule(limit, key, now)?.into_owned();
        let plan = shard.catalog.plan_of(&rule, key, now);
        let mut usage = KeyUsage { rule: Arc::clone(&rule), plan, used: 0, resets_at: None };
        let mut reset_after = Nanos::ZERO;
        let id = if rule.is_concurrency() { id.of_slots() } else { id };
        if let Some(known) = shard.place(id) {
            let place = if rule.rate().is_fixed() { known } else { shard.locate(id, limit, key, now)? };
            let entry = shard.at(place, now);
            usage.used = entry.rule.capacity().saturating_sub_signed(entry.levels(now).total.floor());
            let whole = entry.rule.whole();
            reset_after = entry.known().wait_for(&entry.rule, whole, now, whole).max(entry.window_left(now));
        }
        usage.resets_at = match rule.algorithm() {
            _ if rule.rate().is_fixed() || rule.is_concurrency() || !rule.algorithm().windowed() => None,
            Algorithm::FixedWindow | Algorithm::CalendarWindow => Some(rule.part_start(rule.part_at(now.wall) + 1)),
            _ => (reset_after > Nanos::ZERO).then(|| now.wall.saturating_add(reset_after.0)),
        };
        Ok(usage)
    }
}
