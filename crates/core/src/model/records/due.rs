//! The times at which the settings of keys change by themselves: by a scheduled change, or by their expiry.
//!
//! A time stays listed until the node has dealt with it. That may be much later, for example after a restart.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::{Record, Records, Subject, Value};
use crate::model::time::Now;

/// A record that ends at a time, in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Due {
    pub at: u64,
    name: Box<[u8]>,
}

impl Due {
    /// `None` for a record that has never applied, or that lasts for ever.
    fn of(record: &Record, value: &Value) -> Option<Self> {
        let is_change = record.is_of_kind(super::Kind::Scheduled);
        let at = value.ends.filter(|ends| *ends > if is_change { 0 } else { value.version })?;
        Some(Self { at, name: record.name.clone() })
    }

    pub fn subject(&self) -> Option<Subject<'_>> {
        Subject::of(&self.name)
    }
}

#[derive(Debug)]
pub(super) struct DueTimes {
    all: Mutex<BTreeSet<Due>>,
    /// The first of those times. Checks read it, so it needs no lock.
    first: AtomicU64,
}

impl Default for DueTimes {
    fn default() -> Self {
        Self { all: Mutex::default(), first: AtomicU64::new(u64::MAX) }
    }
}

impl DueTimes {
    /// Lists the end of a new `record`, in place of the end of the value that it had `before`.
    pub fn replace(&self, record: &Record, before: Option<&Value>) {
        let old = before.and_then(|value| Due::of(record, value));
        let new = record.value().ok().and_then(|value| Due::of(record, &value));
        if old == new {
            return;
        }

        self.edit(|all| {
            if let Some(old) = &old {
                all.remove(old);
            }
            all.extend(new);
        });
    }

    fn edit(&self, edit: impl FnOnce(&mut BTreeSet<Due>)) {
        let mut all = self.all.lock();
        edit(&mut all);
        self.first.store(all.first().map_or(u64::MAX, |first| first.at), Relaxed);
    }
}

impl Records {
    /// Whether [`Self::due`] has anything by that time, in milliseconds since the Unix epoch.
    #[inline]
    pub(crate) fn has_due(&self, by: u64) -> bool {
        self.due.first.load(Relaxed) <= by
    }

    /// The scheduled changes and the expiries whose time has come, the oldest first. [`Self::finish`] must follow.
    pub(crate) fn due(&self, most: usize, now: Now) -> Vec<Due> {
        self.due.all.lock().iter().take_while(|due| due.at <= now.wall_millis()).take(most).cloned().collect()
    }

    /// Takes what the node has dealt with off the list.
    pub(crate) fn finish(&self, done: &[Due]) {
        self.due.edit(|all| done.iter().for_each(|due| _ = all.remove(due)));
    }
}
