//! The replicated store of what callers change at run time: limits, and the settings, bans and top-ups of keys.
//!
//! Each of these is a [`Record`], and every node has all records. The store is a last-writer-wins map: of two records
//! with the same name, the later one wins, in whatever order they arrive. A removal is a record too (a tombstone),
//! until it is forgotten. `exchange.rs` brings records to all nodes, and the node's driver writes them to disk.
//! Only the settings, the top-ups and the past plans of a key are merged one by one, see `patches.rs`, `top_ups.rs` and
//! `plan_changes.rs`.
//!
//! The records of keys are spread over hash buckets, so that work on the records does not hold up checks. Each bucket
//! has its own lock, and a *digest*, which is a hash of its records. The limits have one further bucket. No other lock
//! is taken while a bucket's lock is held.
//!
//! The store knows nothing about rules. [`crate::requests::key_changes`] and [`crate::requests::bans`] check a change against its limit.

mod additions;
mod ban_steps;
mod billed;
mod bucket;
mod due;
mod exchange;
mod expired_rows;
mod imports;
mod limits;
mod message;
mod networks;
mod patches;
mod plan_changes;
mod pull;
mod record;
mod replaced_rates;
mod scheduled;
mod secret_marks;
mod switches;
#[cfg(test)]
mod tests;
mod top_ups;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};

pub(crate) use self::additions::AdditionStep;
pub use self::ban_steps::BanStep;
use self::bucket::RecordBucket;
pub use self::bucket::{Counts, KeysByPlan};
pub use self::exchange::{COMPARE_EVERY, PULL_TIMEOUT};
pub(crate) use self::exchange::{Exchange, PulledFrom};
pub(crate) use self::expired_rows::RowLength;
use self::limits::ACCEPTED_BYTES_MAX;
pub use self::limits::{AUTHOR_BYTES_MAX, LIMITS_MAX, LimitChange, LimitsFull};
pub use self::patches::Setting;
pub(crate) use self::plan_changes::PlanChange;
use self::record::REMOVAL_REMEMBERED;
pub use self::record::{Author, Kind, LIMIT_BYTES_MAX, Record, RecordError, Subject, Value, batches, decode, encode};
pub use self::switches::SwitchedOff;
pub(crate) use self::top_ups::TopUp;
use crate::model::time::{Nanos, Now};

/// The most keys that can have settings.
pub const SETTINGS_MAX: usize = 2_000_000;
/// The most keys that can be banned at a time.
pub const BANS_MAX: usize = 200_000;
/// The most records that a node stores. This leaves room for records of deletions, and for records that several nodes
/// have accepted at the same time.
pub const RECORDS_MAX: usize = 5_000_000;
/// The time in which a record reaches all nodes that respond, also if it is lost once.
const TRANSIT_MILLIS_MAX: u64 = 30_000;
const KEY_BUCKETS: usize = 1024;
/// The index of the bucket that has the limits.
const LIMITS_BUCKET: usize = KEY_BUCKETS;
/// One call of [`Records::expire`] visits no further bucket once this many records have ended or been forgotten.
const EXPIRED_PER_CALL: usize = 16_384;

/// Where records come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This node has made the records, so it sends them to its peers.
    Own,
    /// The records are copies from a peer or from the disk.
    Copy,
}

/// The result of merging records.
#[derive(Debug, Default)]
pub struct Merged {
    /// The records that have changed the store. The caller should write them to disk.
    pub updates: Vec<Record>,
    /// Why the message, or the last invalid record in it, was rejected. All valid records have been merged.
    pub rejected: Option<RecordError>,
}

/// The settings that a key had before a merge gave it other ones.
#[derive(Debug)]
pub(crate) struct Replaced {
    /// The index of the key's new record in [`Merged::updates`].
    pub update: usize,
    /// `None` if the key had no record.
    pub before: Option<Value>,
}

/// What one record has done to the store.
#[derive(Debug, PartialEq, Eq)]
enum Effect {
    None,
    Changed { before: Option<Value> },
}

/// All records of a node.
#[derive(Debug)]
pub struct Records {
    buckets: Box<[RwLock<RecordBucket>]>,
    /// The sums of the buckets' [`Counts`].
    counts: [AtomicUsize; 3],
    /// From this wall-clock time until `idle_until`, no bucket has work for [`Self::expire`].
    idle_from: AtomicU64,
    idle_until: AtomicU64,
    /// The bucket at which [`Self::expire`] continues.
    next_expired: AtomicUsize,
    banned_prefixes: networks::BannedPrefixes,
    due: due::DueTimes,
    /// The records that the node has made without a caller who could save them.
    unsaved: Mutex<Vec<Record>>,
}

impl Default for Records {
    fn default() -> Self {
        let buckets = (0..=LIMITS_BUCKET).map(|_| RwLock::default()).collect();
        Self {
            buckets,
            counts: Default::default(),
            idle_from: AtomicU64::new(0),
            idle_until: AtomicU64::new(u64::MAX),
            next_expired: AtomicUsize::new(0),
            banned_prefixes: Default::default(),
            due: Default::default(),
            unsaved: Mutex::default(),
        }
    }
}

impl Records {
    /// The numbers of settings, bans and records.
    #[must_use]
    #[inline]
    pub fn counts(&self) -> Counts {
        let [settings, bans, records] = self.counts.each_ref().map(|count| count.load(Relaxed));
        Counts { settings, bans, records }
    }

    /// How many keys have settings, for each limit and plan. The time that this takes does not grow with the keys.
    #[must_use]
    pub fn keys_by_plan(&self) -> KeysByPlan {
        self.sum_by_plan(RecordBucket::keys_by_plan)
    }

    /// Like [`Self::keys_by_plan`], for the plans that keys are scheduled to get.
    #[must_use]
    pub fn keys_by_next_plan(&self) -> KeysByPlan {
        self.sum_by_plan(RecordBucket::keys_by_next_plan)
    }

    fn sum_by_plan(&self, of_bucket: impl Fn(&RecordBucket) -> &KeysByPlan) -> KeysByPlan {
        let mut all = KeysByPlan::new();
        for bucket in &self.buckets {
            for (name, keys) in of_bucket(&bucket.read()) {
                match all.get_mut(name) {
                    Some(sum) => *sum += keys,
                    None => _ = all.insert(name.clone(), *keys),
                }
            }
        }
        all
    }

    /// The number of bans under a configured limit, or with `None` under all limits that requests define.
    pub(crate) fn bans_under(&self, limit: Option<&str>) -> usize {
        self.buckets.iter().map(|bucket| bucket.read().bans_under(limit.unwrap_or_default())).sum()
    }

    fn bucket(&self, name: &[u8]) -> &RwLock<RecordBucket> {
        let index = if record::is_limit(name) { LIMITS_BUCKET } else { record::hash(name, &[]) as usize % KEY_BUCKETS };
        &self.buckets[index]
    }

    fn change<T>(&self, bucket: &RwLock<RecordBucket>, change: impl FnOnce(&mut RecordBucket) -> T) -> T {
        let mut bucket = bucket.write();
        let numbers = |Counts { settings, bans, records }| [settings, bans, records];
        let before = numbers(bucket.counts());
        let result = change(&mut bucket);
        for ((sum, before), after) in self.counts.iter().zip(before).zip(numbers(bucket.counts())) {
            sum.fetch_add(after.wrapping_sub(before), Relaxed);
        }
        self.narrow_idle(&bucket.idle());
        result
    }

    fn narrow_idle(&self, of_bucket: &Range<u64>) {
        self.idle_from.fetch_max(of_bucket.start, Relaxed);
        self.idle_until.fetch_min(of_bucket.end, Relaxed);
    }

    /// Whether [`Self::expire`] or [`Self::due`] has work by that wall-clock time, in milliseconds.
    pub(crate) fn is_expiry_due(&self, by: u64) -> bool {
        self.idle_until.load(Relaxed) <= by || self.has_due(by)
    }

    /// The value that applies to `subject` now.
    #[must_use]
    pub fn get(&self, subject: Subject<'_>, now: Now) -> Option<Value> {
        self.latest(subject, now).filter(|value| value.applies_at(now.wall_millis()))
    }

    /// The value of `subject`, even if it has ended. Settings include a scheduled change that is due.
    fn latest(&self, subject: Subject<'_>, now: Now) -> Option<Value> {
        if subject.kind == Kind::Settings
            && self.has_due(now.wall_millis())
            && let Some(changed) = self.with_due_change(subject.limit, subject.key, now)
        {
            return changed.value().ok();
        }

        let name = subject.name();
        self.bucket(&name).read().value(&name)
    }

    /// The record of `subject`, even if it is a deletion or has ended.
    #[must_use]
    pub fn stored(&self, subject: Subject<'_>) -> Option<Record> {
        let name = subject.name();
        self.bucket(&name).read().record(&name).map(|(record, _)| record)
    }

    /// Like [`Self::get`], for a caller that does not have the current time. A record may seem to apply until the first
    /// tick after its end.
    pub(crate) fn current(&self, subject: Subject<'_>) -> Option<Value> {
        let name = subject.name();
        self.bucket(&name).read().current(&name)
    }

    /// When the record of `subject` ended, if it has expired and is still remembered. A deletion has no end.
    #[must_use]
    pub fn expired_at(&self, subject: Subject<'_>, now: Now) -> Option<u64> {
        let name = subject.name();
        self.bucket(&name).read().value(&name)?.ends.filter(|ends| (1..=now.wall_millis()).contains(ends))
    }

    /// The wall-clock time at which the record of `subject` was last made, deleted or has expired.
    pub(crate) fn changed_at(&self, subject: Subject<'_>, now: Now) -> Option<u64> {
        Some(Nanos::from_millis(self.latest(subject, now)?.changed_at(now.wall_millis())).0)
    }

    /// Returns a version that wins over the known record called `name`, even if the clock is behind. Also returns the
    /// known record's value.
    fn next_version(&self, name: &[u8], now: Now) -> (u64, Option<Value>) {
        let known = self.bucket(name).read().value(name);
        (known.as_ref().map_or(0, |known| known.version + 1).max(now.wall_millis()), known)
    }

    /// Makes a record that wins over the known record of `subject`. The record applies until `ends`, which is 0 for a
    /// deletion.
    #[must_use]
    pub fn make(&self, subject: Subject<'_>, content: Vec<u8>, ends: Option<u64>, now: Now) -> Record {
        let name = subject.name();
        let (version, known) = self.next_version(&name, now);
        let version = version.max(self.version_after_scheduled(subject));
        let kept_until = ends.map(|ends| match subject.kind {
            Kind::Settings | Kind::Scheduled | Kind::Limit | Kind::Off | Kind::SecretMark | Kind::ReplacedRate => {
                ends.max(now.wall_millis()) + REMOVAL_REMEMBERED
            }
            Kind::Ban
            | Kind::InlineBan
            | Kind::NetworkBan
            | Kind::BanStep
            | Kind::TopUp
            | Kind::Import
            | Kind::BilledBatch
            | Kind::PlanChanges
            | Kind::Addition
            | Kind::ExpiredRows => ends.max(known.and_then(|known| known.kept_until).unwrap_or(0)),
        });
        Record { name, value: encode(&Value { version, ends, kept_until, content }).into() }
    }

    /// Makes a deletion of the `known` record of `subject` alone. A later record wins, even if it is still in transit.
    pub(crate) fn delete_only(subject: Subject<'_>, known: &Value) -> Record {
        let value =
            Value { version: known.version + 1, ends: Some(0), kept_until: known.kept_until, content: Vec::new() };
        Record { name: subject.name(), value: encode(&value).into() }
    }

    /// Makes a deletion for a record of `subject` that a peer may have made until now, and that is still in transit.
    /// `None` if the store has too many deletions already.
    pub(crate) fn delete_in_transit(&self, subject: Subject<'_>, now: Now) -> Option<Record> {
        self.delete_unheard(subject, TRANSIT_MILLIS_MAX, now)
    }

    /// Makes a deletion for a record of `subject` that this node may only hear of within so many `millis`. `None` if the
    /// store has too many deletions already.
    #[must_use]
    pub fn delete_unheard(&self, subject: Subject<'_>, millis: u64, now: Now) -> Option<Record> {
        let counts = self.counts();
        if counts.records >= counts.settings + counts.bans + BANS_MAX {
            return None;
        }
        let name = subject.name();
        let (version, known) = self.next_version(&name, now);
        // also wins over a record of this millisecond
        let version = version.max(now.wall_millis() + 1);
        let kept_until = known.and_then(|known| known.kept_until).max(Some(now.wall_millis() + millis));
        Some(Record { name, value: encode(&Value { version, ends: Some(0), kept_until, content: Vec::new() }).into() })
    }

    /// Takes in each record unless a later one is known.
    pub(crate) fn merge(&self, records: Vec<Record>, now: Now) -> Merged {
        self.merge_and_compare(records, now).0
    }

    /// Like [`Self::merge`], but also returns the former settings of the keys whose settings have changed.
    pub(crate) fn merge_and_compare(&self, records: Vec<Record>, now: Now) -> (Merged, Vec<Replaced>) {
        let mut merged = Merged { updates: Vec::with_capacity(records.len()), rejected: None };
        let mut replaced = Vec::new();

        for mut record in records {
            match self.merge_one(&mut record, now) {
                Ok(Effect::None) => {}
                Ok(Effect::Changed { before }) => {
                    if record.is_of_kind(Kind::Settings) || record.is_of_kind(Kind::Scheduled) {
                        self.due.replace(&record, before.as_ref());
                    }
                    if record.is_of_kind(Kind::Settings) {
                        replaced.push(Replaced { update: merged.updates.len(), before });
                    }
                    merged.updates.push(record);
                }
                Err(error) => merged.rejected = Some(error),
            }
        }
        (merged, replaced)
    }

    /// If the store has changed, `record` is what it has now.
    fn merge_one(&self, record: &mut Record, now: Now) -> Result<Effect, RecordError> {
        let mut value = record.value()?;
        if record.is_limit() && LimitChange::of(record).is_none() {
            return Err(RecordError("the change of a limit has a name or a time out of range".to_owned()));
        }
        if self.is_early(record, &value, now) {
            return Ok(Effect::None);
        }
        self.banned_prefixes.note(record, &value);

        self.change(self.bucket(&record.name), |bucket| {
            if self.counts().records >= RECORDS_MAX && bucket.value(&record.name).is_none() {
                return Err(RecordError(format!("this node has {RECORDS_MAX} records already")));
            }
            if value.ends.is_none() && bucket.limit_bytes() >= ACCEPTED_BYTES_MAX {
                return Err(RecordError(format!("this node has {ACCEPTED_BYTES_MAX} bytes of limits already")));
            }
            bucket.advance(now.wall_millis());
            let before = bucket.value(&record.name);
            if before.is_some()
                && let Some(combined) = bucket.combine(record, &value)
            {
                value = combined.value()?;
                *record = combined;
            }
            Ok(if bucket.merge(record, &value) { Effect::Changed { before } } else { Effect::None })
        })
    }

    /// Merges a record that no caller saves, and keeps it for [`Self::take_unsaved`].
    fn merge_unsaved(&self, record: Record, now: Now) {
        self.keep_unsaved(self.merge(vec![record], now).updates);
    }

    /// Keeps merged `records` for [`Self::take_unsaved`].
    pub(crate) fn keep_unsaved(&self, records: Vec<Record>) {
        self.unsaved.lock().extend(records);
    }

    /// The records that the node has made by itself since the last call, and that its driver has to save.
    pub(crate) fn take_unsaved(&self) -> Vec<Record> {
        std::mem::take(&mut self.unsaved.lock())
    }

    /// Forgets the records whose time is up. Returns the records that have ended since the last call, or that apply
    /// again because the clock was set back. If there are very many, the next call continues where this call has
    /// stopped.
    pub(crate) fn expire(&self, now: Now) -> Vec<Record> {
        let mut changed = Vec::new();
        let millis = now.wall_millis();
        if (self.idle_from.load(Relaxed)..self.idle_until.load(Relaxed)).contains(&millis) {
            return changed;
        }
        self.idle_from.store(0, Relaxed);
        self.idle_until.store(u64::MAX, Relaxed);
        let first = self.next_expired.load(Relaxed);
        let records = self.counts().records;
        for index in (first..self.buckets.len()).chain(0..first) {
            let idle = self.buckets[index].read().idle();
            let work = changed.len().max(records.saturating_sub(self.counts().records));
            if idle.contains(&millis) || work >= EXPIRED_PER_CALL {
                self.narrow_idle(&idle);
                continue;
            }
            self.change(&self.buckets[index], |bucket| {
                bucket.advance(millis);
                changed.append(&mut bucket.take_changed());
            });
            self.next_expired.store(index + 1, Relaxed);
        }
        changed
    }

    /// The records of keys that apply now, in the order of their subjects. The records of limits are left out. The list
    /// begins after `after`, and ends before the first subject that is not `within` the range.
    pub fn list(
        &self,
        after: Subject<'_>,
        within: impl Fn(Subject<'_>) -> bool,
        now: Now,
    ) -> impl Iterator<Item = Record> {
        let applies = move |record: &Record| record.value().is_ok_and(|value| value.applies_at(now.wall_millis()));
        self.list_stored(after, within).filter(applies)
    }

    /// Like [`Self::list`], but also with deletions, and with records that have ended.
    pub fn list_stored(
        &self,
        after: Subject<'_>,
        within: impl Fn(Subject<'_>) -> bool,
    ) -> impl Iterator<Item = Record> {
        let next = move |index: usize, after: &[u8]| {
            let record = self.buckets[index].read().after(after).next()?;
            record.subject().is_some_and(&within).then_some(Reverse((record, index)))
        };
        let after = after.name();
        let mut heads: BinaryHeap<_> = (0..KEY_BUCKETS).filter_map(|index| next(index, &after)).collect();
        let first = move || {
            let Reverse((record, index)) = heads.pop()?;
            heads.extend(next(index, &record.name));
            Some(record)
        };
        std::iter::from_fn(first)
    }

    /// All records, one bucket at a time.
    pub fn chunks(&self) -> impl Iterator<Item = Vec<Record>> {
        self.buckets.iter().map(|bucket| bucket.read().after(&[]).collect())
    }

    /// A hash of all records. Nodes with the same records have the same digest.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.buckets.iter().fold(0, |digest, bucket| digest ^ bucket.read().digest())
    }
}
