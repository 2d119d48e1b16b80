//! Resets of a key.
//!
//! Each reset has a mark that is greater than those before. Counts and pieces carry the sender's last mark. So a node
//! can tell whether they come from before or after a reset, by whichever path the reset reaches it.
//!
//! A node forgets a mark in stages, each long enough for all members to hear of the one before. First it accepts counts
//! without the mark again. Then it stops sending the mark. Then it may drop the entry.

use super::Entry;
use crate::algorithm::Meter;
use crate::amount::Amount;
use crate::counts::{Counted, Counter};
use crate::time::{Instant, Nanos, Now};

/// The last reset of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reset {
    pub mark: u64,
    /// When this node begins to forget it.
    pub fades: Instant,
    /// The length of a stage.
    pub stage: Nanos,
}

impl Entry {
    /// The last reset, unless that many stages of forgetting it have passed.
    pub(super) fn reset_within(&self, stages: u64, now: Now) -> Option<Reset> {
        self.rare()?.reset.filter(|reset| now.at < reset.fades.plus(reset.stage.times(stages)))
    }

    /// Whether the entry must stay for its last reset. Peers would ignore counts without the mark.
    pub fn was_reset(&self, now: Now) -> bool {
        self.reset_within(3, now).is_some()
    }

    /// The mark to send to peers.
    pub fn reset_mark(&self, now: Now) -> u64 {
        self.reset_within(1, now).map_or(0, |reset| reset.mark)
    }

    /// Resets the key at a node with peers. They hear of it with the next report.
    pub fn announce_reset(&mut self, stage: Nanos, now: Now) {
        let last = self.rare().and_then(|rare| rare.reset).map_or(0, |reset| reset.mark);
        self.follow_reset(last.saturating_add(1).max(now.wall / 1_000_000), stage, now);
        self.add_pending(self.part(), Counted::default(), false);
    }

    /// Resets the key if `mark` is new. Returns false if a count or a piece with that mark precedes the last reset.
    pub fn follow_reset(&mut self, mark: u64, stage: Nanos, now: Now) -> bool {
        if mark > self.rare().and_then(|rare| rare.reset).map_or(0, |reset| reset.mark) {
            self.fill(now);
            self.rare_mut().reset = Some(Reset { mark, fades: now.at.plus(stage), stage });
        }
        self.reset_within(0, now).is_none_or(|reset| mark >= reset.mark)
    }

    /// Fills the key, and drops its counts.
    pub fn fill(&mut self, now: Now) {
        self.level = Meter::full(&self.rule, self.rule.whole(), now);
        self.slice.set_level(&self.rule, now, Amount::MAX);
        self.share_window();
        (self.unreported, self.has_more_meters) = (0, false);
        let Some(shared) = &mut self.shared else { return };
        shared.counter = Counter::default();
        shared.search.iter_mut().for_each(|search| search.forget_results());
        if let Some(rare) = &mut shared.rare {
            (rare.next, rare.stored, rare.credit.0, rare.owed.1) = (None, None, Amount::ZERO, Amount::ZERO);
            rare.pending.clear();
        }
    }
}
