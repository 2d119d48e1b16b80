//! The ended periods of a metered key.
//!
//! When a period ends, its usage and its slots leave the entry's level for an [`Ended`]. A count that arrives late is
//! added there. A run's slots of a period don't change once the period has ended at that run: each later count begins a
//! new slot. So the slots can be dropped when all members have reported beyond the period's end. A run that was ended
//! for its silence has not, so its slots stay. Without them, the counts that it brings back would be added twice.

use std::sync::Arc;

use crdts::{CmRDT as _, CvRDT as _};

use super::{Entry, Flag, Pending, Reporter};
use crate::amount::Amount;
use crate::counts::{Count, Counted, Counter, Runs, Slot};
use crate::limit::{Period, Rule};
use crate::time::Now;
use crate::wire::CopiedPeriod;

/// A period that has ended, with its usage.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The rule that the key had at the end of the period.
    pub rule: Arc<Rule>,
    /// The number of the period under `rule`.
    pub part: u64,
    pub used: Amount,
    open: Option<Box<Open>>,
}

/// The counts of an ended period that peers may still need or send.
#[derive(Clone, Debug, Default)]
struct Open {
    counter: Counter,
    pending: Vec<Pending>,
}

impl Ended {
    pub const fn new(rule: Arc<Rule>, part: u64, used: Amount) -> Self {
        Self { rule, part, used, open: None }
    }

    pub fn period(&self) -> Period {
        self.rule.period(self.part)
    }

    fn has_length_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rule, &other.rule) || self.rule.period_tag() == other.rule.period_tag()
    }

    pub fn slots(&self) -> &[Slot] {
        self.open.as_ref().map_or(&[], |open| open.counter.slots())
    }

    pub(super) fn pending(&self) -> &[Pending] {
        self.open.as_ref().map_or(&[], |open| &open.pending)
    }

    /// Whether peers may still need or send counts of this period.
    pub const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether this node has counts of the period that it has not reported.
    pub fn has_unreported(&self) -> bool {
        !self.pending().is_empty()
    }

    /// Whether the period has anything to bill.
    pub fn is_used(&self) -> bool {
        self.used > Amount::ZERO || self.rule.extra() > 0
    }

    /// The usage that is in no slot, see [`Entry::base`].
    pub fn base(&self) -> Amount {
        let slots = self.slots().iter().filter(|slot| !slot.is_restored).map(|slot| slot.counted.net());
        let own = self.pending().iter().filter(|pending| !pending.is_restored).map(|pending| pending.counted.net());
        (self.used - slots.chain(own).sum()).max(Amount::ZERO)
    }

    /// Adds slots and unreported counts whose tokens are in the usage already.
    fn keep(&mut self, slots: impl Iterator<Item = Slot>, pending: impl Iterator<Item = Pending>) {
        let part = self.part;
        let counter: Counter = slots.map(|slot| Slot { part, ..slot }).collect();
        let pending: Vec<_> = pending.map(|pending| Pending { part, ..pending }).collect();
        if !counter.slots().is_empty() || !pending.is_empty() {
            let open = self.open.get_or_insert_default();
            open.counter.merge(counter);
            open.pending.extend(pending);
        }
    }

    /// Adds the usage of another count of the same period.
    fn add(&mut self, other: &Self) {
        self.used += other.used;
        self.keep(other.slots().iter().copied(), other.pending().iter().copied());
        if other.rule.extra() > self.rule.extra() {
            self.rule = self.rule.with_extra(other.rule.extra());
        }
    }

    /// Applies another run's count. `increase` is what the count adds if its slot is unknown.
    fn count(&mut self, slot: Slot, increase: Option<Counted>) {
        let known = self.open.as_ref().and_then(|open| open.counter.find(&slot)).map(|known| known.counted);
        self.used += match known {
            Some(_) if slot.is_restored => Amount::ZERO,
            None if slot.is_restored => (slot.counted.net() - self.base()).max(Amount::ZERO),
            Some(known) => slot.counted.since(known).net(),
            None => increase.unwrap_or(slot.counted).net(),
        };
        self.keep([slot].into_iter(), [].into_iter());
    }

    /// Forgets the usage, because the key was reset during the period.
    pub(super) fn clear(&mut self) {
        (self.used, self.open) = (Amount::ZERO, None);
    }

    pub fn copy(&self) -> CopiedPeriod {
        let slots = self.slots().iter().map(|slot| Slot { changed: 0, ..*slot }).collect();
        CopiedPeriod { part: self.part, used: self.used, slots }
    }
}

impl Entry {
    /// The key's ended periods, the oldest first. Some may be too old to be listed, see [`Self::kept_periods`].
    pub fn ended(&self) -> &[Ended] {
        self.history().map_or(&[], |history| &history.ended)
    }

    pub(super) fn ended_mut(&mut self) -> &mut [Ended] {
        let history = self.shared.as_mut().and_then(|shared| shared.history.as_mut());
        history.map_or(&mut [], |history| &mut history.ended)
    }

    pub(super) fn edit_ended(&mut self, edit: impl FnOnce(&mut Vec<Ended>)) {
        self.edit_history(|history| {
            let mut all = std::mem::take(&mut history.ended).into_vec();
            edit(&mut all);
            all.sort_by_key(|ended| ended.period().ends);
            history.ended = all.into();
        });
    }

    /// The ended periods that the key's limit keeps and that have something to bill, the newest first.
    pub fn kept_periods(&self, now: Now) -> impl Iterator<Item = &Ended> {
        let is_kept =
            move |ended: &&Ended| self.newer_than(ended, now) < self.history_of(ended) && !self.is_old(ended, now);
        self.ended()
            .iter()
            .rev()
            .filter(move |ended| ended.is_used() && ended.period().ends <= now.wall)
            .filter(is_kept)
    }

    /// How many periods of the same length have ended after `ended`. So days don't push a month out after a change of plan.
    fn newer_than(&self, ended: &Ended, now: Now) -> u64 {
        let ends = ended.period().ends;
        let later = self.ended().iter().rev().take_while(|other| other.period().ends > ends);
        later.filter(|other| other.period().ends <= now.wall && other.is_used() && other.has_length_of(ended)).count()
            as u64
    }

    /// How many periods are kept. A limit that keeps fewer than before does not erase those that have ended.
    fn history_of(&self, ended: &Ended) -> u64 {
        self.rule.history().max(ended.rule.history()).into()
    }

    /// When so many later periods will have ended that `ended` is no longer kept.
    pub fn kept_until(&self, ended: &Ended) -> u64 {
        let until = ended.rule.part_start(ended.part.saturating_add(1 + self.history_of(ended)));
        if self.is_previous(ended) { until.max(self.running_period().ends) } else { until }
    }

    fn is_old(&self, ended: &Ended, now: Now) -> bool {
        self.kept_until(ended) <= now.wall
    }

    /// Whether no other period lies between `ended` and the running one. A key whose counts were merged has one such period
    /// of each length.
    pub fn is_previous(&self, ended: &Ended) -> bool {
        let (running, ends) = (self.running_period(), ended.period().ends);
        let is_between = |other: &Ended| {
            (ends.saturating_add(1)..running.ends).contains(&other.period().ends) && other.has_length_of(ended)
        };
        self.rule.has_periods() && ends >= self.began(running) && !self.ended().iter().any(is_between)
    }

    /// Takes the running period's usage and counts out of the entry. The level stays as it is. The slots for which
    /// `stays` returns true stay too, and their tokens are left out of the result.
    pub(super) fn take_running(&mut self, stays: impl Fn(&Slot) -> bool) -> Ended {
        let (part, used) = (self.part(), self.level.uses().1.first().copied().unwrap_or_default());
        let mut ended = Ended::new(Arc::clone(&self.rule), part, used);
        let (staying, slots): (Vec<Slot>, _) =
            self.slots().iter().filter(|slot| slot.part == part).partition(|slot| stays(slot));
        ended.used -= staying.iter().map(|slot| slot.counted.net()).sum();
        if self.has(Flag::Clustered) {
            ended.keep(slots.into_iter(), self.pending().filter(|pending| pending.part == part));
        }
        self.unreported = 0;
        if let Some(shared) = &mut self.shared {
            shared.counter.retain(|slot| slot.part != part || stays(slot));
            shared.cold.iter_mut().for_each(|cold| cold.pending.retain(|pending| pending.part != part));
        }
        ended
    }

    /// Keeps the running period, which has just ended.
    pub(super) fn end_period(&mut self, now: Now) {
        let (ended, is_moved_back) = (self.take_running(|_| false), self.set(Flag::MovedBack, false));
        // the top-up ends with the period, and one for the new period may have arrived early
        self.rule = Arc::clone(self.rule.without_extra());
        self.set(Flag::Stale, true);
        let is_same = |known: &Ended| known.period() == ended.period();
        if is_moved_back && self.ended().iter().any(is_same) || !ended.is_used() && !ended.is_open() {
            return;
        }
        // One more than the limit keeps, because the clock may have jumped and may come back.
        let most = self.ended().iter().map(|known| known.rule.history()).fold(self.rule.history(), u8::max) + 1;
        self.edit_ended(|all| {
            // only a wrong clock can have ended this period or a later one
            all.retain(|known| is_moved_back || !is_same(known) && known.period().ends <= now.wall);
            let mut left = all.iter().filter(|known| known.has_length_of(&ended)).count();
            all.retain(|known| {
                left -= usize::from(known.has_length_of(&ended));
                !known.has_length_of(&ended) || left < usize::from(most) - 1
            });
            all.push(ended.clone());
        });
    }

    /// Adds the usage of a period to the key's ended periods.
    pub(super) fn add_ended(&mut self, ended: &Ended) {
        if ended.is_used() || ended.is_open() {
            self.ended_under(&ended.rule, ended.part).into_iter().for_each(|own| own.add(ended));
        }
    }

    /// The ended period with the number `part` under `rule`, which is added if the key lacks it. `None` if the key is not
    /// metered.
    fn ended_under(&mut self, rule: &Arc<Rule>, part: u64) -> Option<&mut Ended> {
        let is_wanted = |ended: &Ended| ended.period() == rule.period(part);
        if !self.ended().iter().any(is_wanted) && (rule.is_metered() || self.rule.is_metered()) {
            let tag = self.rule.count_tag();
            let rule = if rule.count_tag() == tag { Arc::clone(rule) } else { Arc::new(rule.with_count_tag(tag)) };
            self.edit_ended(|all| all.push(Ended::new(rule, part, Amount::ZERO)));
        }
        self.ended_mut().iter_mut().find(|ended| is_wanted(ended))
    }

    /// Applies another run's count to the ended period with the number `part` under `rule`.
    pub(super) fn count_ended(&mut self, (rule, part): (&Arc<Rule>, u64), slot: Slot, increase: Option<Counted>) {
        self.ended_under(rule, part).into_iter().for_each(|ended| ended.count(slot, increase));
    }

    /// Adds a count of this node to the ended period with the number `part` under `rule`.
    fn count_own(&mut self, (rule, part): (&Arc<Rule>, u64), counted: Counted, is_restored: bool) {
        let is_clustered = self.has(Flag::Clustered);
        let Some(ended) = self.ended_under(rule, part) else { return };
        let amount = counted.net() - if is_restored { ended.base() } else { Amount::ZERO };
        if is_restored && amount <= Amount::ZERO {
            return;
        }
        ended.used += amount;
        ended.keep([].into_iter(), [Pending { part, counted, is_restored }].into_iter().filter(|_| is_clustered));
    }

    /// Refunds up to `most` tokens to the ended period with the number `part` under `rule`, if the key still has it.
    pub fn refund_ended(&mut self, (rule, part): (&Arc<Rule>, u64), most: u64) {
        let used = self.ended().iter().find(|ended| ended.period() == rule.period(part)).map(|ended| ended.used.ceil());
        if let Some(refunded @ 1..) = used.map(|used| used.min(most)) {
            self.count_own((rule, part), Counted { granted: 0, refunded }, false);
        }
    }

    /// Adds what this node had counted in `earlier`, a period of its previous table, and not reported. With
    /// `raises_base`, also raises the usage that is in no slot to that of `earlier`.
    pub fn take_own_ended(&mut self, earlier: &Ended, raises_base: bool, now: Now) {
        let base = (raises_base && earlier.is_used()).then(|| earlier.base().ceil());
        let unreported = earlier.pending().iter().filter(|own| !own.is_restored);
        if let Some((rule, part)) = self.ended_for(&earlier.rule, earlier.part, now) {
            base.into_iter().for_each(|base| self.count_own((&rule, part), Counted::grant(base), true));
            unreported.for_each(|own| self.count_own((&rule, part), own.counted, false));
        } else {
            // the cluster has moved the period's usage into the running period
            base.into_iter().for_each(|base| self.raise_base(&earlier.rule, earlier.part, base, now));
            unreported.for_each(|own| self.count_again(*own, &earlier.rule, now));
        }
    }

    /// Moves this node's new counts of ended periods into slots, and passes each slot to `send` with its period's rule.
    pub fn report_ended(&mut self, reporter: &mut Reporter<'_>, now: Now, mut send: impl FnMut(&Arc<Rule>, Count)) {
        let reset = self.reset_mark(now);
        for ended in self.ended_mut() {
            let Some(open) = &mut ended.open else { continue };
            for Pending { part, counted, is_restored } in std::mem::take(&mut open.pending) {
                let slot = Slot { counted, report: reporter.report, ..reporter.new_slot(part, is_restored) };
                open.counter.apply(slot);
                send(&ended.rule, Count { slot, increase: Some(counted), missing: Amount::ZERO, reset });
            }
        }
    }

    /// The slots of ended periods for which `is_wanted` returns true, as counts, each with its period's rule.
    pub fn ended_counts(&self, is_wanted: impl Fn(&Slot) -> bool, now: Now) -> Vec<(Arc<Rule>, Count)> {
        let slots = self.ended().iter().flat_map(|ended| ended.slots().iter().map(move |slot| (&ended.rule, slot)));
        slots
            .filter(|(_, slot)| is_wanted(slot))
            .map(|(rule, slot)| (Arc::clone(rule), self.count_of(slot, now)))
            .collect()
    }

    /// Installs an ended period that was copied from a member under `rule`. What this node has counted meanwhile is added.
    pub fn install_ended(&mut self, rule: &Arc<Rule>, copied: &CopiedPeriod) {
        if let Some(ended) = self.ended_under(rule, copied.part) {
            ended.used = copied.used + ended.pending().iter().map(|pending| pending.counted.net()).sum();
            ended.keep(copied.slots.iter().copied(), [].into_iter());
        }
    }

    /// Replaces the ended periods with those from a node's disk.
    pub fn restore_ended(&mut self, all: &[Ended]) {
        self.edit_ended(Vec::clear);
        all.iter().for_each(|ended| self.add_ended(ended));
    }

    /// Drops the slots of ended periods for which `keep` returns false. Their counts stay in the usage.
    pub(super) fn retain_ended_slots(&mut self, keep: impl Fn(u64, &Slot) -> bool) {
        for ended in self.ended_mut().iter_mut().filter(|ended| ended.is_open()) {
            let ends = ended.period().ends;
            ended.open.iter_mut().for_each(|open| open.counter.retain(|slot| keep(ends, slot)));
            ended.open.take_if(|open| open.counter.slots().is_empty() && open.pending.is_empty());
        }
    }

    /// Drops what no node needs any more. No count can arrive for a period that has ended by `closed_until`. Periods that
    /// are too old are dropped if `may_expire` is true.
    pub fn prune(&mut self, runs: &Runs, closed_until: u64, may_expire: bool, now: Now) {
        if self.history().is_none() {
            return;
        }
        self.retain_ended_slots(|ends, slot| ends > closed_until || !runs.is_stable(slot) || runs.may_return(slot.run));
        let kept: Vec<Period> = self.kept_periods(now).map(Ended::period).collect();
        let is_needed = |ended: &Ended| ended.is_open() && !self.is_old(ended, now) || kept.contains(&ended.period());
        let needed: Vec<Period> = self.ended().iter().filter(|ended| is_needed(ended)).map(Ended::period).collect();
        if may_expire && needed.len() < self.ended().len() {
            self.edit_ended(|all| {
                all.retain(|ended| ended.period().ends > now.wall || needed.contains(&ended.period()))
            });
        }
        self.prune_moves(now);
    }
}
