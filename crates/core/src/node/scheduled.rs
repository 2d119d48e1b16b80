//! Makes the scheduled changes of settings when their time has come, and notes the usage of keys whose plans expire.
//!
//! Many keys may change at the same time, so a tick deals with only some. Checks don't wait for that: while changes are
//! left, they look up their rules, and [`Records::get`](crate::model::records::Records::get) includes what is due.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::plan_changes::Witness;
use super::{Knowledge, Node};
use crate::model::limit::Origin;
use crate::model::records::{Kind, Subject};
use crate::model::time::{Nanos, Now, WallNanos};

/// The most changes and expiries that one tick deals with. A tick must stay short, so that gossip goes on meanwhile.
const DUE_PER_TICK: usize = 256;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The node's usage shows what a key had used at an expiry after this wall-clock time. That is when the usage on its
    /// disk was saved, or else its first tick.
    watches_since: AtomicU64,
    /// Whether changes were left after the last tick.
    is_behind: AtomicBool,
}

impl State {
    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Relaxed)
    }

    /// Notes that the node has restored usage that was saved at that time.
    pub fn note_saved_usage(&self, saved: WallNanos) {
        self.watches_since.fetch_max(saved, Relaxed);
    }
}

impl Node {
    /// Deals with some of the changes and expiries that are due.
    pub(super) fn make_due_changes(&self, now: Now) {
        let state = &self.due_changes;
        let _ = state.watches_since.compare_exchange(0, now.wall, Relaxed, Relaxed);

        // a node that is starting may have a wrong time, and changes that others have cancelled
        if self.records.has_due(now.wall_millis()) && self.summary().knowledge >= Knowledge::Counts {
            self.set_behind(true);
            let all = self.records.due(DUE_PER_TICK, now);
            for due in &all {
                let is_watched = Nanos::from_millis(due.at).0 >= state.watches_since.load(Relaxed);
                let Some(subject @ Subject { kind, limit, key }) = due.subject() else { continue };
                if kind == Kind::Scheduled {
                    self.make_due_change(limit, key, now);
                } else if is_watched {
                    self.note_expiry(subject, due.at, now);
                }

                if is_watched {
                    let hash = self.table().hash(limit, Origin::Configured, key);
                    let changed = Nanos::from_millis(due.at).0;
                    self.table().lock(hash.main_count()).metered().correct_ended_rows_of(hash, limit, changed, now);
                }
            }
            self.records.finish(&all);
        }
        self.set_behind(self.records.has_due(now.wall_millis()));
    }

    fn set_behind(&self, is_behind: bool) {
        if self.due_changes.is_behind.swap(is_behind, Relaxed) != is_behind {
            self.table().each_shard().for_each(|mut shard| shard.set_rules_outdated(is_behind));
        }
    }

    /// Writes a key's scheduled change into its settings, if it is due. The next tick would do that too, but new settings
    /// must not come before it.
    #[doc(hidden)]
    pub fn make_due_change(&self, limit: &str, key: &str, now: Now) {
        if !self.records.has_due(now.wall_millis()) {
            return;
        }
        let Some(changed) = self.records.with_due_change(limit, key, now) else {
            return self.records.delete_if_cancelled(limit, key, now);
        };

        // each peer makes the same settings
        let (merged, notes) = self.merge_and_note(vec![changed], Witness::First, now);
        self.send_to_peers(&notes);
        self.records.keep_unsaved([merged.updates, notes].concat());
    }
}
