//! Keeps the counts of a key with several windows until all members have them.
//!
//! A count is *late* if its part of the current window has expired. A key with one window drops it. But its tokens may
//! still count in a parked window, so a key with several windows reports and merges it all the same.

use super::{Entry, Flag};
use crate::crdt::{Cell, Counted, RunIndex, Runs};
use crate::model::algorithm::WindowSpan;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now, WallNanos};

impl Entry {
    /// Whether the cells and the unreported tokens outlive their part of the window.
    pub(super) fn keeps_late_counts(&self) -> bool {
        self.has_parked() && self.flags.has(Flag::Clustered)
    }

    /// The last wall-clock time of `part`, a part of the window under the rule `of` that is not live here. `None` unless
    /// the entry takes its counts as late ones.
    pub(super) fn end_of_late_part(&self, part: u64, of: &Rule, now: Now) -> Option<WallNanos> {
        if !self.keeps_late_counts() || !self.rule.has_same_parts(of) {
            return None;
        }

        let end = match self.level.span() {
            Some(_) if WindowSpan(part).is_running() => Nanos::from_millis(WindowSpan(part).end()).0,
            Some(_) => now.wall,
            None if part < self.part() => self.rule.part_start(part + 1),
            None => return None,
        };
        Some(end.saturating_sub(1).min(now.wall))
    }

    /// Follows a change of an expiring counter's window. The counts of a running window move with it, or become late.
    pub(super) fn keep_counts_of_window(&mut self, before: WindowSpan, after: WindowSpan) {
        if !before.is_running() {
            return;
        }
        if !after.is_running() {
            return self.set_unreported_aside(before.0);
        }

        let Some(shared) = &mut self.shared else { return };
        let moved = |part| if part == before.0 { after.0 } else { part };
        shared.counter = shared.counter.cells().map(|cell| Cell { part: moved(cell.part), ..cell }).collect();
        for pending in shared.cold.iter_mut().flat_map(|cold| &mut cold.pending) {
            pending.part = moved(pending.part);
        }
    }

    /// Assigns the latest unreported grants to `part`, which has just stopped being the current one.
    pub(super) fn set_unreported_aside(&mut self, part: u64) {
        if self.unreported > 0 && self.keeps_pending() {
            let counted = Counted::grant(std::mem::take(&mut self.unreported).into());
            self.add_pending(part, counted, false);
        }
    }

    /// Drops the cells of `run` that all members have, if the key has several windows. Such a key's cells don't expire.
    ///
    /// The run's newest cell stays, because it can still grow. It would then look like a new one.
    #[inline]
    pub fn drop_delivered_cells(&mut self, run: RunIndex, runs: &Runs) {
        if self.has_parked() {
            let newest = self.counter().cells().filter(|cell| cell.run == run).map(|cell| cell.serial).max();
            self.retain_cells(|cell| cell.run != run || Some(cell.serial) == newest || !runs.is_stable(cell));
        }
    }
}
