//! Resets of a key.
//!
//! Each reset has a *mark*, a number that is greater than the marks of earlier resets. Counts and pieces carry the
//! sender's last mark. So a node can tell whether a count or a piece was made before or after a reset, by whichever
//! path the reset reaches the node.
//!
//! A node forgets a mark in stages. Each stage is long enough for all members to hear of the previous stage. First the
//! node accepts counts without the mark again. Then it stops sending the mark.
//!
//! After the last stage, only a joining node can bring counts from before the reset, because it was cut off or has a
//! snapshot. So the entry and its mark are kept for as long as these old counts matter, and the joining node compares
//! the marks.

use std::sync::Arc;

use super::{Entry, Flag};
use crate::algorithm::{CLOCK_TOLERANCE, Meter};
use crate::amount::Amount;
use crate::counts::{AWAY_MAX, Count, Counted, Counter, Slot};
use crate::limit::{Algorithm, Period, Rule};
use crate::metering::Numbered;
use crate::time::{Instant, Nanos, Now};
use crate::wire::LastReset;

/// A reset, and how this node forgets it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reset {
    pub last: LastReset,
    /// When the last of the four stages ends.
    pub ends: Instant,
    /// The length of a stage.
    pub stage: Nanos,
}

impl LastReset {
    /// The wall-clock time of the reset.
    const fn made(self) -> u64 {
        Nanos::from_millis(self.mark.saturating_sub(1)).0
    }

    /// Whether the key was reset while the clock showed a time in `period`.
    pub fn was_made_in(self, period: Period) -> bool {
        self.mark > 0 && period.includes(self.made())
    }

    /// Whether tokens that were used before the reset would still count under the rule, and a joining node could still
    /// bring their counts.
    pub fn matters(self, rule: &Rule, now: Now) -> bool {
        if self.mark == 0 {
            return false;
        }
        let made = Nanos(self.made());
        let counted_until = match rule.algorithm() {
            Algorithm::FixedWindow | Algorithm::CalendarWindow => {
                Nanos(rule.part_start(rule.part_at(made.0).saturating_add(1)))
            }
            _ => made.plus(rule.window()),
        };
        Nanos(now.wall) < counted_until.min(made.plus(AWAY_MAX))
    }
}

impl Entry {
    /// The last reset, unless more than `stages` whole stages of forgetting it have passed.
    fn reset_within(&self, stages: u64, now: Now) -> Option<Reset> {
        self.cold()?.reset.filter(|reset| now.at.plus(reset.stage.times(3 - stages)) < reset.ends)
    }

    /// The last reset that the entry knows of, however long ago that was.
    pub fn last_reset(&self) -> LastReset {
        self.cold().and_then(|cold| cold.reset).map(|reset| reset.last).unwrap_or_default()
    }

    /// Whether the entry must be kept because of its last reset. Without the entry, peers would ignore this node's
    /// counts for lack of the mark, or a joining node could bring counts from before the reset.
    pub fn was_reset(&self, now: Now) -> bool {
        self.reset_within(3, now).is_some() || self.last_reset().matters(&self.rule, now)
    }

    /// Notes which report has brought the last reset, if `count` is the first with its mark.
    pub(super) fn note_carrier(&mut self, count: &Count) {
        let reset = self.shared.as_mut().and_then(|shared| shared.cold.as_mut()?.reset.as_mut());
        if let Some(Reset { last, .. }) = reset.filter(|reset| reset.last.mark == count.reset) {
            last.carrier.get_or_insert((count.slot.run, count.slot.report));
        }
    }

    /// The mark to send to peers.
    pub fn reset_mark(&self, now: Now) -> u64 {
        self.reset_within(1, now).map_or(0, |reset| reset.last.mark)
    }

    /// Resets the key at a node with peers. The peers hear of the reset with the next report.
    pub fn announce_reset(&mut self, stage: Nanos, now: Now) {
        self.repeat_reset(self.next_mark(now), stage, now);
    }

    /// Resets the key at a node without peers. The mark keeps earlier leases from being refunded.
    pub fn reset_alone(&mut self, now: Now) {
        self.follow_reset(self.next_mark(now), Nanos::ZERO, now);
    }

    fn next_mark(&self, now: Now) -> u64 {
        self.last_reset().mark.max(now.wall_millis()).saturating_add(1)
    }

    /// Restores the `last` reset from a node's disk, and the `slots` that the restored level includes.
    pub fn restore_counter(&mut self, last: LastReset, slots: &[Slot], now: Now) {
        if !slots.is_empty() {
            self.shared.get_or_insert_default().counter = slots.iter().map(|slot| slot.changed(now.at)).collect();
        }
        if last.mark > self.last_reset().mark {
            self.cold_mut().reset = Some(Reset { last, ends: now.at, stage: Nanos::ZERO });
        }
    }

    /// The wall-clock time before which the last reset has cancelled tokens that were counted in `part` under the rule
    /// `of`. 0 if it has cancelled none. A reset of a metered key only concerns the period in which it was made.
    pub fn cancelled_until(&self, of: &Arc<Rule>, part: u64, now: Now) -> u64 {
        let last = self.last_reset();
        if last.mark == 0 {
            return 0;
        }
        let (periods, stay) = (self.periods(), Numbered { rule: of, part });
        let row = (self.rule.is_metered() && of.has_periods()).then(|| periods.row_of(stay).period());
        let is_spared = row.is_some_and(|row| !periods.is_hit_by_reset(self.running(), row, last.made(), now));
        if is_spared { 0 } else { Nanos::from_millis(last.mark).0 }
    }

    /// Like [`Self::announce_reset`], for a reset that was made where the peers could not hear of it.
    pub fn repeat_reset(&mut self, mark: u64, stage: Nanos, now: Now) {
        self.follow_reset(mark, stage, now);
        self.add_pending(self.part(), Counted::default(), false);
    }

    /// Resets the key if `mark` is newer than the last reset. Returns false if a count or a piece that carries `mark`
    /// was made before the last reset.
    pub fn follow_reset(&mut self, mark: u64, stage: Nanos, now: Now) -> bool {
        if mark > self.last_reset().mark {
            let (last, ends) = (LastReset { mark, carrier: None }, now.at.plus(stage.times(4)));
            self.fill_period_at(last.made(), now);
            self.cold_mut().reset = Some(Reset { last, ends, stage });
            self.note_reset(mark);
        }
        self.reset_within(0, now).is_none_or(|reset| mark >= reset.last.mark)
    }

    /// Fills the key as of the wall-clock time `made`. A metered key loses only the usage of the period at that time.
    fn fill_period_at(&mut self, made: u64, now: Now) {
        let running = self.running().period();
        // if this node's clock is behind, the period of the reset has yet to begin
        let is_ahead = (running.ends..running.ends.saturating_add(CLOCK_TOLERANCE.0)).contains(&made);
        if !self.rule.is_metered() || !is_ahead && made >= self.periods().began(running).min(now.wall) {
            self.fill(now);
        } else {
            self.edit_periods(now, |periods, running| periods.reset(running, made, now));
        }
    }

    /// Fills the key, and drops its counts.
    pub fn fill(&mut self, now: Now) {
        self.level = Meter::full(&self.rule, self.rule.whole(), now);
        self.edit_periods_only(|periods, running| periods.reset_carried(running, now));
        self.slice.set_level(&self.rule, now, Amount::AMPLE);
        self.share_window();
        self.unreported = 0;
        self.set(Flag::MoreMeters, false);
        let Some(shared) = &mut self.shared else { return };
        shared.counter = Counter::default();
        shared.search.iter_mut().for_each(|search| search.forget_results());
        if let Some(cold) = &mut shared.cold {
            (cold.next, cold.stored, cold.credit.0, cold.owed.1) = (None, None, Amount::ZERO, Amount::ZERO);
            cold.pending.clear();
        }
    }
}
