//! Keeps all stays of a row in one of the key's counts.
//!
//! A row may get tokens from several counts. For example, the key's settings lose a monthly plan, and then a request names
//! that plan. The count that runs in a period has that period's row.

use std::sync::Arc;

use super::{Entry, EntryIndex, Flag, Shard};
use crate::amount::Amount;
use crate::counts::{Pending, Slot};
use crate::key::KeyId;
use crate::limit::{Period, Rule};
use crate::metering::{Ended, Move, Numbered};
use crate::time::Now;

impl Shard {
    /// The entries of all counts of the key that has the count `id` under `rule`.
    fn entries_of_key(&self, id: KeyId, rule: &Rule) -> impl Iterator<Item = EntryIndex> {
        self.counts_of(id.key_hash(rule.count_tag()), rule.limit()).filter_map(|count| self.index_of(count))
    }

    /// The id of the count that has the stay `of`. If none has, that is `id`, which must have the tag of the stay's rule.
    pub fn holder_of(&mut self, id: KeyId, of: Numbered<'_>, now: Now) -> KeyId {
        if !self.catalog.has_own_counts() || !of.rule.is_metered() {
            return id;
        }
        let mut counts = [id].into_iter().chain(self.counts_of(id.key_hash(of.rule.count_tag()), of.rule.limit()));
        let has_stay = |entry: &mut Entry| !entry.running().excludes(of, now) || entry.periods().has_ended(of);
        counts.find(|count| self.find(*count, now).is_some_and(has_stay)).unwrap_or(id)
    }

    /// Like [`Self::holder_of`], for a `slot` of that stay. A known slot remains in the count that has it, even if its run has
    /// merged its own counts since.
    pub fn holder_of_slot(&mut self, id: KeyId, of: Numbered<'_>, slot: &Slot, now: Now) -> KeyId {
        if !self.catalog.has_own_counts() || !of.rule.is_metered() {
            return id;
        }
        let has_slot =
            |entry: &&Entry| entry.counter().find(slot).is_some() || entry.periods().with_slot(slot).is_some();
        let known = self.entries_of_key(id, of.rule).map(|index| &self.entries[index]).find(has_slot);
        known.map(|entry| entry.key).unwrap_or_else(|| self.holder_of(id, of, now))
    }

    /// The period of the row that has the tokens of a `stay` of the count `id`.
    pub fn row_of(&self, id: KeyId, stay: Numbered<'_>) -> Period {
        let any = self.entries_of_key(id, stay.rule).next();
        any.map_or(stay, |index| self.entries[index].periods().row_of(stay)).period()
    }

    /// Adds what a joining node has counted under the rule `of` to the cluster's count `id`, which has `rule`.
    ///
    /// The node may have been charged before it heard of a new calendar. The members may have moved that stay into a row that
    /// has ended and been billed. The charge then goes to the running period. If that is shorter, it begins a later stay in
    /// its own period.
    pub fn count_unreported(&mut self, id: KeyId, rule: &Arc<Rule>, own: Pending, of: &Arc<Rule>, now: Now) {
        let stay = Numbered { rule: &of.with_tag_of(rule), part: own.part };
        let is_charge = of.is_metered() && !own.is_restored && own.counted.refunded == 0;
        let is_late = is_charge && (self.row_of(id, stay).ends..stay.period().ends).contains(&now.wall);
        let holder = if is_late { id } else { self.holder_of(id, stay, now) };
        let index = self.index_for(holder, rule, now);
        if is_late {
            self.leave_ended_row(index, now);
        }
        let entry = self.at(index, now);
        if !is_late {
            entry.count_again(own, of, now);
        } else if of.outlasts(&entry.rule) {
            entry.count_again(own, &of.with_stay(entry.periods().next_time(0)), now);
        } else {
            entry.count_again(Pending { part: entry.part(), ..own }, &Arc::clone(&entry.rule), now);
        }
        self.note_urgent(holder);
    }

    /// The rule `of` with the last stay that the count `id` has had in the period `part`. Version 0.3.0 names no stays.
    pub fn in_last_stay(&self, id: KeyId, of: &Arc<Rule>, part: u64) -> Arc<Rule> {
        let entry = self.entry(id).filter(|entry| !entry.periods().moves().is_empty());
        of.with_stay(entry.map_or(0, |entry| entry.periods().stay_at(entry.running(), of.period(part), u64::MAX)))
    }

    /// Adds `moves` from a peer or from an earlier table to the key that has the count `id` under the rule `of`. Returns
    /// whether the key has lacked any.
    pub fn take_moves(&mut self, id: KeyId, of: &Arc<Rule>, moves: &[Move], now: Now) -> bool {
        let any = self.entries_of_key(id, of).next();
        let index = any.unwrap_or_else(|| self.index_for(id, of, now));
        let has_news = self.add_moves(index, moves, now);
        self.gather_rows(index, now);
        has_news
    }

    /// Removes the moves that a joining node's `previous` entry has made after the wall-clock time `saved`.
    ///
    /// Its table was outdated by then, and the members have made their own moves. A move remains if the members don't know
    /// its source period, because they have made no move for that period.
    pub fn forget_outdated_moves(&self, previous: &mut Entry, saved: u64, now: Now) {
        let mut known = Vec::new();
        for own in self.entries_of_key(previous.key, &previous.rule).map(|index| &self.entries[index]) {
            known.extend(own.rule.is_metered().then(|| own.running().period()));
            known.extend(own.periods().ended().iter().map(Ended::period));
            known.extend(own.periods().moves().iter().flat_map(|one| [one.from, one.target().period()]));
        }
        previous.roll(now);
        previous
            .edit_periods(now, |periods, _| periods.retain_moves(|one| one.at <= saved || !known.contains(&one.from)));
    }

    fn add_moves(&mut self, index: EntryIndex, moves: &[Move], now: Now) -> bool {
        let entry = self.at(index, now);
        let before = entry.missing(now);
        let has_news = entry.edit_periods(now, |periods, running| periods.add_moves(running, moves));
        if has_news {
            entry.take_carried(before, now);
            entry
                .flags
                .set(Flag::Stale, entry.flags.has(Flag::Stale) || entry.periods().is_moved_away(entry.running()));
            self.note_changed(index);
        }
        has_news
    }

    /// Prepares the entry at `index`, which has just been made. Another count may have tokens of its period, or may have moved
    /// them.
    pub(super) fn begin_count(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.entries[index];
        if self.catalog.has_own_counts() && entry.rule.is_metered() {
            for other in Vec::from_iter(self.entries_of_key(entry.key, &entry.rule)) {
                let moves = self.entries[other].periods().moves().to_vec();
                self.add_moves(index, &moves, now);
            }
            self.entries[index].enter_period(0, now);
            self.gather_rows(index, now);
        }
    }

    /// Keeps the entry at `index` from counting into a row that has ended. While its running stay is in the row of another
    /// period, the entry remains stale. So each request comes here first.
    pub(super) fn leave_ended_row(&mut self, index: EntryIndex, now: Now) {
        let entry = &mut self.entries[index];
        if entry.periods().is_moved_away(entry.running())
            && entry.periods().row_of(entry.running()).period().ends <= now.wall
        {
            entry.enter_period(now.wall, now);
            entry.refill_slice(now);
            self.note_changed(index);
        } else if entry.periods().is_moved_away(entry.running()) {
            entry.flags.set(Flag::Stale, true);
        }
    }

    /// Gives all counts of the key at `index` the same moves, and puts the stays of each row into one of them.
    pub(super) fn gather_rows(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.entries[index];
        if !self.catalog.has_own_counts() || !entry.is_billed() {
            return;
        }
        let counts: Vec<EntryIndex> = self.entries_of_key(entry.key, &entry.rule).collect();
        if counts.len() < 2 || counts.iter().all(|count| self.entries[*count].periods().is_ordinary(now)) {
            return;
        }
        let moves: Vec<Move> =
            counts.iter().flat_map(|count| self.entries[*count].periods().moves()).cloned().collect();
        for count in &counts {
            self.add_moves(*count, &moves, now);
        }
        for source in &counts {
            for row in rows_of(&self.entries[*source]) {
                let runs_in_it = |count: &&EntryIndex| {
                    self.entries[**count].rule.is_metered() && self.entries[**count].running().period() == row
                };
                let has_it = |count: &&EntryIndex| rows_of(&self.entries[**count]).contains(&row);
                // two counts that run in one period are about to be merged, each with what its slices have paid
                let running = [source].into_iter().chain(&counts).find(runs_in_it);
                let target = running.or_else(|| counts.iter().find(has_it));
                if let Some(target) = target.filter(|target| *target != source) {
                    self.hand_over(row, *source, *target, now);
                }
            }
        }
    }

    /// Moves the stays in the row of `period` from one count to another.
    fn hand_over(&mut self, period: Period, source: EntryIndex, target: EntryIndex, now: Now) {
        let (text, before) = (self.entries[source].text.clone(), self.entries[source].missing(now));
        let stays = self.entries[source].edit_periods(now, |periods, _| periods.take(|row, _| row == period));
        self.entries[source].take_carried(before, now);
        let entry = &mut self.entries[target];
        let before = entry.missing(now);
        entry.text = entry.text.take().or(text);
        entry.edit_periods(now, |periods, running| stays.iter().for_each(|stay| periods.add(running, stay)));
        entry.take_carried(before, now);
        self.note_changed(source);
        // the stays may have counts that are still to be reported
        self.note_urgent(self.entries[target].key);
    }

    /// Whether the count `id` has an entry, or would take over tokens of another count when it gets one.
    pub fn is_known(&self, id: KeyId, rule: &Arc<Rule>, now: Now) -> bool {
        self.index_of(id).is_some() || self.preview_resumed(id, rule, now).is_some()
    }

    /// Begins the count `id` if it takes over tokens of another count, and a peer counts in its running period `part`.
    ///
    /// A new slice pays its share of the tokens that it takes over. Later, those would include the peer's grants, which the
    /// peer's slice has paid.
    pub fn resume_with_peer(&mut self, id: KeyId, rule: &Arc<Rule>, part: u64, now: Now) {
        if self.index_of(id).is_none() && self.is_known(id, rule, now) && part == rule.part_at(now.wall) {
            self.index_for(id, rule, now);
        }
    }

    /// The entry that the count `id` would get under `rule`, if another count has tokens of its period.
    pub fn preview_resumed(&self, id: KeyId, rule: &Arc<Rule>, now: Now) -> Option<Entry> {
        if !rule.is_metered() || !self.catalog.has_own_counts() {
            return None;
        }
        let running = Numbered { rule, part: rule.part_at(now.wall) };
        let others = self.entries_of_key(id, rule).map(|other| self.entries[other].periods());
        let mut rows = others.filter(|periods| !periods.is_ordinary(now)).flat_map(|one| one.merged(running, None));
        let row = rows.find(|row| row.period() == running.period())?;
        let mut entry = self.absent(id, Arc::clone(rule), now);
        entry.edit_periods(now, |periods, running| periods.add(running, &row));
        entry.take_carried(Amount::ZERO, now);
        Some(entry)
    }
}

/// The periods of the rows in which an entry has ended stays.
fn rows_of(entry: &Entry) -> Vec<Period> {
    let periods = entry.periods();
    periods.ended().iter().map(|ended| periods.row_of(ended.numbered()).period()).collect()
}
