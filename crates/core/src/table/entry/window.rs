//! The window of an expiring counter, which begins with a key's first grant.
//!
//! All gauges and all PN-counter cells of an entry belong to the same window. `model/algorithm/counter.rs` explains how the
//! windows of several nodes are merged.

use super::Entry;
use crate::crdt::Counted;
use crate::model::algorithm::WindowSpan;
use crate::model::limit::Rule;
use crate::model::time::Now;
use crate::store::Account;

impl Entry {
    /// Begins a window if the key has an expiring counter and none is running. Returns whether it did.
    #[inline(always)]
    pub fn begin_window(&mut self, now: Now) -> bool {
        let Some(span) = self.level.span().filter(|span| !span.is_running()) else { return false };
        self.set_window(span.begun(&self.rule, now));
        true
    }

    /// Begins, moves or ends the window of an expiring counter.
    ///
    /// If a running window moves, its cells and unreported tokens are assigned to the new span. If it ends, they are
    /// dropped, unless the key has several windows.
    #[inline(never)]
    pub(super) fn set_window(&mut self, span: WindowSpan) {
        let before = self.level.span().unwrap_or_default();
        self.level.set_span(span);
        self.share_window();

        if self.keeps_late_counts() {
            self.keep_counts_of_window(before, span);
        } else {
            self.move_or_drop_counts(before.is_running(), span);
        }
        if !span.is_running() {
            self.forget_search_results();
        }
    }

    fn move_or_drop_counts(&mut self, was_running: bool, span: WindowSpan) {
        if !span.is_running() {
            self.unreported = 0;
        }
        let Some(shared) = &mut self.shared else { return };
        shared.counter.retain(|_| was_running && span.is_running());
        shared.counter.move_to(span.0);
        if let Some(cold) = &mut shared.cold {
            // A pending increase of zero tokens outlives the window, because its purpose is to tell the peers of a
            // reset.
            cold.pending.retain(|pending| span.is_running() || pending.counted == Counted::default());
            for pending in &mut cold.pending {
                pending.part = span.0;
            }
        }
    }

    /// Copies the level's window to the entry's other gauges: those of the slice, of a recount, and of a central store.
    pub(super) fn share_window(&mut self) {
        let Some(span) = self.level.span() else { return };
        self.slice.set_span(span);
        let Some(cold) = self.cold_if_any() else { return };
        if let Some(divided) = cold.division.level_mut() {
            divided.set_span(span);
        }
        if let Some(stored) = cold.account.as_deref_mut().and_then(Account::level_mut) {
            stored.set_span(span);
        }
    }

    /// Merges this entry's window with a peer's window. Returns whether the peer's window is the one that is running
    /// now, so that the peer's tokens belong in it.
    pub fn merge_window(&mut self, theirs: WindowSpan, now: Now) -> bool {
        self.roll(now);
        let Some(mut own) = self.level.span() else { return false };
        if theirs.is_too_far(&self.rule, now) {
            return false;
        }

        let mut theirs = theirs.at(&self.rule, now);
        if own.is_running() && own.precedes(theirs, &self.rule) {
            own = own.to_ended();
            self.set_window(own);
        } else if theirs.precedes(own, &self.rule) {
            theirs = theirs.to_ended();
        }
        let merged = own.merge(theirs, &self.rule);
        if merged != own {
            self.set_window(merged);
        }

        let is_extended = |span: WindowSpan| span.is_running() && span.end() < merged.end();
        let is_extended_by_ended = is_extended(own) && !theirs.is_running();
        if is_extended(theirs) || is_extended_by_ended {
            // The merged window ends later than some node expects. Queue an update of zero tokens, because otherwise no
            // message might tell the peers of that.
            self.add_pending(merged.0, Counted::default(), false);
        }
        theirs.is_running()
    }

    /// Translates `part`, a part of the window under the rule `of`, into the part of this entry's window that the
    /// `counted` tokens belong in.
    ///
    /// For an expiring counter, this may merge or begin a window. Returns `None` if there is no running window for the
    /// tokens.
    pub(super) fn part_for(&mut self, part: u64, of: &Rule, counted: Counted, now: Now) -> Option<u64> {
        let is_same = self.rule.has_same_parts(of) && of.algorithm().windowed();
        if self.level.span().is_none() {
            return Some(if is_same { part } else { self.part() });
        }
        let theirs = WindowSpan(part);
        let is_too_far = || theirs.is_running() && theirs.is_too_far(&self.rule, now);
        if is_same && !is_too_far() {
            let is_running_here = theirs.is_running() && self.merge_window(theirs, now);
            return is_running_here.then(|| self.part());
        }
        // The sender has another algorithm, or its window lies too far ahead. So the tokens are treated as taken now.
        self.roll(now);
        if counted.granted > counted.refunded {
            self.begin_window(now);
        }
        let present = self.part();
        WindowSpan(present).is_running().then_some(present)
    }
}
