//! The records whose names have the same hash, with their digest.

use std::collections::BTreeMap;

use super::record::{Kind, Record, Value, decode, hash};

/// How many records there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Keys with settings.
    pub settings: usize,
    /// Banned keys.
    pub bans: usize,
    /// All records, also those that only remember a deletion.
    pub records: usize,
}

#[derive(Debug)]
pub(super) struct Bucket {
    /// Encoded values by name.
    pub records: BTreeMap<Box<[u8]>, Box<[u8]>>,
    /// The hashes of all records, combined by XOR.
    pub digest: u64,
    /// Has the records that applied at the time `expired`.
    pub counts: Counts,
    pub expired: u64,
    /// No record ends or is forgotten between `expired` and this time.
    pub due: u64,
}

impl Default for Bucket {
    fn default() -> Self {
        Self { records: BTreeMap::new(), digest: 0, counts: Counts::default(), expired: 0, due: u64::MAX }
    }
}

impl Bucket {
    pub fn value(&self, name: &[u8]) -> Option<Value> {
        decode(self.records.get(name)?).ok()
    }

    /// Keeps the record unless a later one is known. Returns whether it did. `value` is the record's.
    pub fn merge(&mut self, record: &Record, value: &Value) -> bool {
        let rank = |bytes| (decode::<Value>(bytes).map_or(0, |value| value.version), bytes);
        if self.records.get(&record.name).is_some_and(|known| rank(known) >= (value.version, &record.value)) {
            return false;
        }
        self.remove(&record.name);
        self.account(&record.name, &record.value, value, 1);
        self.due = self.due.min(self.next_event(value));
        self.records.insert(record.name.clone(), record.value.clone());
        true
    }

    fn remove(&mut self, name: &[u8]) {
        if let Some((value, bytes)) = self.value(name).zip(self.records.remove(name)) {
            self.account(name, &bytes, &value, -1);
        }
    }

    /// Adds a record to the digest and the counts, or takes it out.
    fn account(&mut self, name: &[u8], bytes: &[u8], value: &Value, change: isize) {
        self.digest ^= hash(name, bytes);
        self.counts.records = self.counts.records.wrapping_add_signed(change);
        if value.applies_at(self.expired) {
            self.count(name, change);
        }
    }

    fn count(&mut self, name: &[u8], change: isize) {
        let count = match name.first() {
            Some(kind) if *kind == Kind::Settings as u8 => &mut self.counts.settings,
            _ => &mut self.counts.bans,
        };
        *count = count.wrapping_add_signed(change);
    }

    fn next_event(&self, value: &Value) -> u64 {
        let ends = value.ends.filter(|ends| *ends > self.expired);
        ends.into_iter().chain(value.kept_until).min().unwrap_or(u64::MAX)
    }

    /// Forgets the records whose time is up. Adds those to `changed` that have ended since the last call, or that apply
    /// again because the clock was set back.
    pub fn expire(&mut self, millis: u64, changed: &mut Vec<Record>) {
        let before = std::mem::replace(&mut self.expired, millis);
        let (mut forgotten, first) = (Vec::new(), changed.len());
        self.due = u64::MAX;
        for (name, bytes) in &self.records {
            let Ok(value) = decode::<Value>(bytes) else { continue };
            if value.applies_at(before) != value.applies_at(millis) {
                changed.push(Record { name: name.clone(), value: bytes.clone() });
            }
            if value.is_kept_at(millis) {
                self.due = self.due.min(self.next_event(&value));
            } else {
                forgotten.push(name.clone());
            }
        }
        changed[first..].iter().for_each(|record| self.count(&record.name, if millis > before { -1 } else { 1 }));
        forgotten.iter().for_each(|name| self.remove(name));
    }
}
