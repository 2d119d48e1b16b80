//! One bucket of the record store: a subset of the records, with their digest and their deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use super::limits::LimitChange;
use super::patches;
use super::record::{Kind, Record, Subject, Value, decode, hash};

/// How many records there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Keys with settings.
    pub settings: usize,
    /// Banned keys.
    pub bans: usize,
    /// Records of all kinds, including records that only remember a deletion.
    pub records: usize,
}

/// The number of keys with settings, by the name of the limit and the plan that the settings name.
pub type KeysByPlan = BTreeMap<(String, Option<String>), usize>;

#[derive(Debug, Default)]
pub(super) struct RecordBucket {
    /// Encoded values by name.
    records: BTreeMap<Box<[u8]>, Box<[u8]>>,
    /// The times at which records end or are forgotten, each with the record's name.
    deadlines: BTreeSet<(u64, Box<[u8]>)>,
    /// The hashes of all records, combined by XOR.
    digest: u64,
    /// The wall-clock time of the last call of [`Self::advance`], in milliseconds. `counts` describes the records at
    /// this time.
    time: u64,
    counts: Counts,
    keys_by_plan: KeysByPlan,
    /// The same for the plans that keys are scheduled to get.
    keys_by_next_plan: KeysByPlan,
    /// The number of bans under each configured limit. The empty name stands for all limits that requests define.
    bans: BTreeMap<Box<str>, usize>,
    /// The total size in bytes of the records of limits that are set.
    limit_bytes: usize,
    /// The names of the records of limits that are set. Deletions are left out, because there may be many more of them.
    set_limits: BTreeSet<Box<[u8]>>,
    /// The records that have ended, or apply again, since the last call of [`Self::take_changed`].
    changed: Vec<Record>,
}

impl RecordBucket {
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    pub const fn counts(&self) -> Counts {
        self.counts
    }

    pub const fn keys_by_plan(&self) -> &KeysByPlan {
        &self.keys_by_plan
    }

    pub const fn keys_by_next_plan(&self) -> &KeysByPlan {
        &self.keys_by_next_plan
    }

    pub fn bans_under(&self, limit: &str) -> usize {
        self.bans.get(limit).copied().unwrap_or(0)
    }

    pub const fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// The records of the limits that are set, in order.
    pub fn set_limits(&self) -> impl Iterator<Item = Record> {
        self.set_limits
            .iter()
            .filter_map(|name| Some(Record { name: name.clone(), value: self.records.get(name)?.clone() }))
    }

    pub fn value(&self, name: &[u8]) -> Option<Value> {
        decode(self.records.get(name)?).ok()
    }

    /// The value of the record if it applies at the bucket's time.
    pub fn current(&self, name: &[u8]) -> Option<Value> {
        self.value(name).filter(|value| value.applies_at(self.time))
    }

    /// The records whose names come after `name`, in order.
    pub fn after(&self, name: &[u8]) -> impl Iterator<Item = Record> {
        let later = self.records.range::<[u8], _>((Bound::Excluded(name), Bound::Unbounded));
        later.map(|(name, value)| Record { name: name.clone(), value: value.clone() })
    }

    pub fn record(&self, name: &[u8]) -> Option<(Record, Value)> {
        let record = Record { name: name.into(), value: self.records.get(name)?.clone() };
        decode(&record.value).ok().map(|value| (record, value))
    }

    /// Returns a record that has the latest settings, top-ups or changes of plans of `record` and of the known one, if neither has them all.
    pub fn combine(&self, record: &Record, value: &Value) -> Option<Record> {
        let (known, known_value) = self.record(&record.name)?;
        let mut both = [(record, value), (&known, &known_value)];
        both.sort_by_key(|(record, value)| (value.version, &record.value));
        let [(earlier, earlier_value), (later, later_value)] = both;
        match record.subject()?.kind {
            Kind::TopUp => super::top_ups::merge(earlier_value, later, later_value),
            Kind::PlanChanges => super::plan_changes::merge(earlier_value, later, later_value),
            _ => patches::merge(earlier, earlier_value, later, later_value),
        }
    }

    /// Stores the record unless a later one is known. Returns whether the bucket has changed. `value` is the record's
    /// decoded value.
    pub fn merge(&mut self, record: &Record, value: &Value) -> bool {
        let known = self.record(&record.name);
        if let Some((known, known_value)) = &known {
            if known == record || rank(known, known_value) > rank(record, value) {
                return false;
            }
            self.remove(known, known_value);
        }
        // a record that is too old to be kept still removes an older record
        if !value.is_kept_at(self.time) {
            return known.is_some();
        }
        self.account(record, value, 1);
        self.deadlines.extend(value.deadlines().map(|time| (time, record.name.clone())));
        self.records.insert(record.name.clone(), record.value.clone());
        true
    }

    fn remove(&mut self, record: &Record, value: &Value) {
        self.account(record, value, -1);
        for time in value.deadlines() {
            self.deadlines.remove(&(time, record.name.clone()));
        }
        self.records.remove(&record.name);
    }

    /// Adds a record to the digest and the statistics if `change` is 1, or takes it out if `change` is -1.
    fn account(&mut self, record: &Record, value: &Value, change: isize) {
        self.digest ^= hash(&record.name, &record.value);
        self.counts.records = self.counts.records.wrapping_add_signed(change);
        if value.applies_at(self.time) {
            self.count(record, value, change);
        }
    }

    /// Like [`Self::account`], but only for the statistics of the records that apply.
    fn count(&mut self, record: &Record, value: &Value, change: isize) {
        debug_assert!(matches!(change, 1 | -1));
        match record.subject() {
            Some(Subject { kind: Kind::Settings, limit, .. }) => {
                count_plan(&mut self.keys_by_plan, limit, value, change);
                self.counts.settings = self.counts.settings.wrapping_add_signed(change);
            }
            Some(Subject { kind: Kind::Scheduled, limit, .. }) => {
                count_plan(&mut self.keys_by_next_plan, limit, value, change);
            }
            Some(Subject { kind: kind @ (Kind::Ban | Kind::InlineBan | Kind::NetworkBan), limit, .. }) => {
                let limit = if kind == Kind::InlineBan { "" } else { limit };
                match self.bans_under(limit).wrapping_add_signed(change) {
                    0 => self.bans.remove(limit),
                    bans => self.bans.insert(limit.into(), bans),
                };
                self.counts.bans = self.counts.bans.wrapping_add_signed(change);
            }
            Some(Subject { kind: Kind::Limit, .. }) => {
                if change > 0 {
                    self.set_limits.insert(record.name.clone());
                } else {
                    self.set_limits.remove(&record.name);
                }
                self.limit_bytes = self.limit_bytes.wrapping_add_signed(change * record.size().cast_signed());
            }
            Some(Subject {
                kind:
                    Kind::TopUp
                    | Kind::Off
                    | Kind::BanStep
                    | Kind::Import
                    | Kind::SecretMark
                    | Kind::BilledBatch
                    | Kind::ReplacedRate
                    | Kind::PlanChanges
                    | Kind::Addition
                    | Kind::ExpiredRows,
                ..
            })
            | None => {}
        }
    }

    /// Sets the bucket's time, forward or back. Visits only the records that have a deadline in between.
    pub fn advance(&mut self, millis: u64) {
        let before = std::mem::replace(&mut self.time, millis);
        let passed = self.deadlines.range(first_after(before.min(millis))..first_after(before.max(millis)));
        for (time, name) in passed.cloned().collect::<Vec<_>>() {
            let Some((record, value)) = self.record(&name) else { continue };
            if value.ends == Some(time) {
                self.count(&record, &value, if millis > before { -1 } else { 1 });
                self.changed.push(record.clone());
            }
            if value.kept_until == Some(time) {
                self.remove(&record, &value);
            }
        }
    }

    pub fn take_changed(&mut self) -> Vec<Record> {
        std::mem::take(&mut self.changed)
    }

    /// The times at which neither [`Self::advance`] nor [`Self::take_changed`] has anything to do.
    pub fn idle(&self) -> Range<u64> {
        let start = self.deadlines.range(..first_after(self.time)).next_back().map_or(0, |(time, _)| *time);
        let end = self.deadlines.range(first_after(self.time)..).next().map_or(u64::MAX, |(time, _)| *time);
        start..if self.changed.is_empty() { end } else { 0 }
    }
}

/// Adds `change` to the number of keys with the plan that `value` names.
fn count_plan(all: &mut KeysByPlan, limit: &str, value: &Value, change: isize) {
    // The plan is the first field of `KeySettings`, so it can be decoded alone.
    let name = (limit.to_owned(), decode(&value.content).unwrap_or_default());
    let keys = all.remove(&name).unwrap_or(0).wrapping_add_signed(change);
    if keys > 0 {
        all.insert(name, keys);
    }
}

/// The lowest possible deadline that is later than `millis`.
fn first_after(millis: u64) -> (u64, Box<[u8]>) {
    (millis + 1, Box::default())
}

/// Of two records with the same name, the one with the higher rank wins. Two changes of a limit with the same version
/// are ordered by their fields, and all releases must use the same order.
fn rank<'r>(record: &'r Record, value: &Value) -> (u64, Option<LimitChange>, &'r [u8]) {
    (value.version, LimitChange::of(record), &record.value)
}
