//! The journal of changes. Each kind of change has its own list, so that frequent ones push out no others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;
use spillgate_core::limit::format_instant;
use spillgate_core::time::{Instant, Nanos, Now};

use crate::responses::ChangeRow;

/// The most rows of one kind.
const ROWS_MAX: usize = 200;
/// The most bytes of a value.
const VALUE_BYTES_MAX: usize = 500;
/// An import comes in batches. A batch belongs to the last one's row if it follows within this time.
const BATCH_PAUSE_MAX: Nanos = Nanos::from_secs(30);
/// The most log lines of one kind in a second.
const LINES_MAX: u32 = 100;

#[derive(Default)]
pub struct Changes {
    /// By `action` and `routine`.
    lists: Mutex<BTreeMap<(String, bool), List>>,
    /// The log lines of each kind in the running second, including those that were left out.
    lines: Mutex<BTreeMap<String, u32>>,
}

#[derive(Default)]
struct List {
    /// The oldest first.
    rows: VecDeque<ChangeRow>,
    added_at: Instant,
}

impl Changes {
    /// Adds a change that was made `now`. Its `node` stays empty.
    pub fn add(&self, mut row: ChangeRow, now: Now) {
        row.at = format_instant(now.wall_millis());
        if let (Some(before), Some(after)) = (&mut row.before, &mut row.after)
            && before.len().max(after.len()) > VALUE_BYTES_MAX
        {
            (*before, *after) = (only_in(before, after), only_in(after, before));
        }
        for value in row.before.iter_mut().chain(&mut row.after).filter(|value| value.len() > VALUE_BYTES_MAX) {
            *value = format!("{}…", &value[..value.floor_char_boundary(VALUE_BYTES_MAX)]);
        }

        let mut lists = self.lists.lock();
        let list = lists.entry((row.action.clone(), row.routine)).or_default();
        let pause = now.at.since(std::mem::replace(&mut list.added_at, now.at));
        if let Some(ChangeRow { keys: Some(imported), limit, by, .. }) = list.rows.back_mut()
            && *limit == row.limit
            && *by == row.by
            && pause < BATCH_PAUSE_MAX
        {
            *imported += row.keys.unwrap_or(0);
            return;
        }

        if list.rows.len() == ROWS_MAX {
            list.rows.pop_front();
        }
        list.rows.push_back(row);
    }

    /// The latest `n` rows of each kind, the latest first.
    pub fn latest(&self, n: usize) -> Vec<ChangeRow> {
        self.lists.lock().values().flat_map(|list| list.rows.iter().rev().take(n)).cloned().collect()
    }

    /// Whether the log has room for another line of this `kind`.
    pub fn may_log(&self, kind: &str) -> bool {
        let mut lines = self.lines.lock();
        let count = lines.entry(kind.to_owned()).or_default();
        *count = count.saturating_add(1);
        *count <= LINES_MAX
    }

    /// Logs how many lines were left out, and makes room for new ones. Call this every second.
    pub fn end_second(&self) {
        let lines = std::mem::take(&mut *self.lines.lock());
        for (kind, count) in lines.into_iter().filter(|(_, count)| *count > LINES_MAX) {
            tracing::info!(kind, count = count - LINES_MAX, "further changes were not logged");
        }
    }
}

/// The first setting of `own`, and those that `other` lacks.
pub fn only_in(own: &str, other: &str) -> String {
    let known = BTreeSet::from_iter(other.split(", "));
    let settings = own.split(", ").enumerate().filter(|(index, one)| *index == 0 || !known.contains(one));
    Vec::from_iter(settings.map(|(_, one)| one)).join(", ")
}
