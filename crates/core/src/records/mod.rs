//! The settings and bans of single keys. Every node has all of them.
//!
//! Each is a [`Record`]. Of two records with the same name, the later one wins, in whatever order they arrive. A node
//! sends its changes to all peers, and finds lost ones by comparing digests, see [`exchange`]. Records are spread over
//! buckets with a lock and a digest each, so that no work on them holds up checks.

mod bucket;
pub mod exchange;
mod record;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::RwLock;

use self::bucket::Bucket;
pub use self::bucket::Counts;
pub use self::record::{Kind, Record, RecordError, Subject, Value, decode, encode};
use crate::time::Now;

/// The most keys that can have settings.
pub const SETTINGS_MAX: usize = 2_000_000;
/// The most keys that can be banned at a time.
pub const BANS_MAX: usize = 200_000;
/// The most records, with those that remember deletions and those that peers have accepted at the same time.
pub const RECORDS_MAX: usize = 5_000_000;
/// For how many milliseconds the end of a key's settings is remembered: 30 days. A node that comes back later with its
/// data directory brings the settings back.
const SETTINGS_REMEMBERED: u64 = 30 * 86_400_000;
const BUCKETS: usize = 1024;
/// How many buckets one call of [`Records::expire`] looks through.
const EXPIRED_PER_CALL: usize = 16;

/// All records of a node.
#[derive(Debug)]
pub struct Records {
    buckets: Box<[RwLock<Bucket>]>,
    /// The sums of the buckets' [`Counts`].
    counts: [AtomicUsize; 3],
    /// No bucket is due before this time.
    due: AtomicU64,
}

impl Default for Records {
    fn default() -> Self {
        let buckets = (0..BUCKETS).map(|_| RwLock::default()).collect();
        Self { buckets, counts: Default::default(), due: AtomicU64::new(u64::MAX) }
    }
}

impl Records {
    /// How many there are.
    #[must_use]
    #[inline]
    pub fn counts(&self) -> Counts {
        let [settings, bans, records] = self.counts.each_ref().map(|count| count.load(Relaxed));
        Counts { settings, bans, records }
    }

    fn bucket(&self, name: &[u8]) -> &RwLock<Bucket> {
        &self.buckets[record::hash(name, &[]) as usize % BUCKETS]
    }

    fn change<T>(&self, bucket: &RwLock<Bucket>, change: impl FnOnce(&mut Bucket) -> T) -> T {
        let mut bucket = bucket.write();
        let numbers = |Counts { settings, bans, records }| [settings, bans, records];
        let (before, result) = (numbers(bucket.counts), change(&mut bucket));
        for ((sum, before), after) in self.counts.iter().zip(before).zip(numbers(bucket.counts)) {
            sum.fetch_add(after.wrapping_sub(before), Relaxed);
        }
        self.due.fetch_min(bucket.due, Relaxed);
        result
    }

    /// The value that applies to `subject` now.
    #[must_use]
    pub fn get(&self, subject: Subject<'_>, now: Now) -> Option<Value> {
        let name = subject.name();
        self.bucket(&name).read().value(&name).filter(|value| value.applies_at(now.wall_millis()))
    }

    /// Makes a record that wins over all that are known for `subject`. It applies until `ends`, which is 0 for a
    /// deletion.
    #[must_use]
    pub fn make(&self, subject: Subject<'_>, content: Vec<u8>, ends: Option<u64>, now: Now) -> Record {
        let (name, millis) = (subject.name(), now.wall_millis());
        let known = self.bucket(&name).read().value(&name);
        let kept_until = ends.map(|ends| match subject.kind {
            Kind::Settings => ends.max(millis) + SETTINGS_REMEMBERED,
            Kind::Ban | Kind::InlineBan => ends.max(known.as_ref().and_then(|known| known.kept_until).unwrap_or(0)),
        });
        let version = known.map_or(millis, |known| millis.max(known.version + 1));
        Record { name, value: encode(&Value { version, ends, kept_until, content }).into() }
    }

    /// Keeps the record unless a later one is known, or it is forgotten by now. Returns whether it did.
    ///
    /// # Errors
    /// The record is invalid, or there are [`RECORDS_MAX`] others.
    pub(crate) fn merge(&self, record: &Record, now: Now) -> Result<bool, RecordError> {
        let value = record.value()?;
        self.change(self.bucket(&record.name), |bucket| {
            if self.counts().records >= RECORDS_MAX && !bucket.records.contains_key(&record.name) {
                return Err(RecordError(format!("this node has {RECORDS_MAX} records already")));
            }
            // a record that ends before the bucket's time would not be counted, and so not be looked for
            if value.applies_at(now.wall_millis()) && !value.applies_at(bucket.expired) {
                bucket.expire(now.wall_millis(), &mut Vec::new());
            }
            // one that is forgotten must still replace an older one
            let matters = value.is_kept_at(now.wall_millis()) || bucket.records.contains_key(&record.name);
            Ok(matters && bucket.merge(record, &value))
        })
    }

    /// Forgets some of the records whose time is up, and returns those that have ended since the last call.
    pub(crate) fn expire(&self, now: Now) -> Vec<Record> {
        let (mut ended, millis) = (Vec::new(), now.wall_millis());
        if self.due.load(Relaxed) > millis {
            return ended;
        }
        self.due.store(u64::MAX, Relaxed);
        let mut left = EXPIRED_PER_CALL;
        for bucket in &self.buckets {
            let due = bucket.read().due;
            if due <= millis && left > 0 {
                self.change(bucket, |bucket| bucket.expire(millis, &mut ended));
                left -= 1;
            } else {
                self.due.fetch_min(due, Relaxed);
            }
        }
        ended
    }

    /// Up to `most` records that apply now, in the order of their subjects. The list begins after `after`, and ends
    /// before the first subject that is not `within` the range.
    #[must_use]
    pub fn list(&self, after: Subject<'_>, within: impl Fn(Subject<'_>) -> bool, most: usize, now: Now) -> Vec<Record> {
        let applies = |bytes: &[u8]| decode::<Value>(bytes).is_ok_and(|value| value.applies_at(now.wall_millis()));
        let next = |place: usize, after: &[u8]| {
            let bucket = self.buckets[place].read();
            let later = bucket.records.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
            let mut later = later.take_while(|(name, _)| Subject::of(name).is_some_and(&within));
            let (name, value) = later.find(|(_, value)| applies(value))?;
            Some(Reverse((name.clone(), value.clone(), place)))
        };
        let after = after.name();
        let mut heads: BinaryHeap<_> = (0..BUCKETS).filter_map(|place| next(place, &after)).collect();
        let first = || {
            let Reverse((name, value, place)) = heads.pop()?;
            heads.extend(next(place, &name));
            Some(Record { name, value })
        };
        std::iter::from_fn(first).take(most).collect()
    }

    /// All records, one bucket at a time.
    pub fn chunks(&self) -> impl Iterator<Item = Vec<Record>> {
        self.buckets.iter().map(|bucket| {
            let bucket = bucket.read();
            bucket.records.iter().map(|(name, value)| Record { name: name.clone(), value: value.clone() }).collect()
        })
    }

    /// A hash of all records. Nodes with the same records have the same digest.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.buckets.iter().fold(0, |digest, bucket| digest ^ bucket.read().digest)
    }
}
