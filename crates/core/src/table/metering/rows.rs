//! Keeps all stays of a row in one of the key's counts.
//!
//! A key has one entry for each of its *counts*, for example a daily and a monthly one. A *row* is the usage that is
//! billed for one period, and consists of *stays*, see [`crate::metering`].
//!
//! A row may get tokens from several counts. For example, a monthly plan is removed from the key's settings, so the
//! main count leaves the month. A request then names that plan, which begins a separate count in the same month. The
//! count that is running in a period takes over all stays of that period's row.

use std::sync::Arc;

use super::MeteredKeys;
use crate::crdt::{Cell, Counted, Pending};
use crate::metering::{Ended, Move, Numbered};
use crate::model::amount::Amount;
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::{Period, Rule, RuledKey};
use crate::model::time::{Now, WallNanos};
use crate::table::{Entry, EntryIndex, Flag, Shard};

impl Shard {
    /// The entries of all counts of one key. The key is given by the `id` and the `rule` of any of its counts.
    pub(crate) fn entries_of_key(&self, id: KeyId, rule: &Rule) -> impl Iterator<Item = EntryIndex> {
        self.counts_of(id.key_hash(rule.count_tag()), rule.limit()).filter_map(|count| self.index_of(count))
    }

    /// Whether a key under `rule` may have stays in several counts.
    fn may_have_stays_elsewhere(&self, rule: &Rule) -> bool {
        self.catalog.has_own_counts() && rule.is_metered()
    }

    /// The running and the ended stays in all counts of the key that has the count `id` under `rule`.
    pub fn stays_of_key(&self, id: KeyId, rule: &Rule) -> impl Iterator<Item = Numbered<'_>> {
        self.entries_of_key(id, rule).flat_map(|index| {
            let entry = &self.entries[index];
            std::iter::once(entry.running()).chain(entry.periods().ended().iter().rev().map(|ended| ended.numbered()))
        })
    }

    /// The period in whose row the tokens of `stay` are billed, for the key that has the count `id`.
    pub fn row_of(&self, id: KeyId, stay: Numbered<'_>) -> Period {
        let any = self.entries_of_key(id, stay.rule).next();
        any.map_or(stay, |index| self.entries[index].periods().row_of(stay)).period()
    }

    /// Removes from `previous`, an entry of a joining node's old table, the moves that the node has made after the
    /// wall-clock time `saved`.
    ///
    /// The old table was outdated by then, and the members have made their own moves for the same change. A move is
    /// kept if the members don't know the period that it leaves, because they have then made no move for that period.
    pub fn forget_outdated_moves(&self, previous: &mut Entry, saved: WallNanos, now: Now) {
        let mut known = Vec::new();
        for own in self.entries_of_key(previous.key(), previous.rule()).map(|index| &self.entries[index]) {
            known.extend(own.metered_period());
            known.extend(own.periods().ended().iter().map(Ended::period));
            known.extend(own.periods().moves().iter().flat_map(|one| [one.from, one.target().period()]));
        }
        previous.roll(now);
        previous
            .metered()
            .edit_periods(now, |periods, _| periods.retain_moves(|one| one.at <= saved || !known.contains(&one.from)));
    }

    /// Whether the count `id` has an entry, or would begin with tokens that another count of the key has in the same
    /// period.
    pub fn is_known(&self, id: KeyId, rule: &Arc<Rule>, now: Now) -> bool {
        self.index_of(id).is_some() || self.preview_resumed(id, rule, now).is_some()
    }

    /// Builds the entry that the count `id` would get under `rule`, without inserting it. `None` unless another count
    /// of the key has tokens in that period, which the entry would take over.
    pub fn preview_resumed(&self, id: KeyId, rule: &Arc<Rule>, now: Now) -> Option<Entry> {
        if !self.may_have_stays_elsewhere(rule) {
            return None;
        }
        let running = Numbered { rule, part: rule.part_at(now.wall) };
        let others = self.entries_of_key(id, rule).map(|other| self.entries[other].periods());
        let mut rows = others.filter(|periods| !periods.is_ordinary(now)).flat_map(|one| one.merged(running, None));
        let row = rows.find(|row| row.period() == running.period())?;
        let mut entry = self.absent(id, Arc::clone(rule), now);
        entry.metered().edit_periods(now, |periods, running| periods.add(running, &row));
        entry.metered().follow_carried(Amount::ZERO, now);
        Some(entry)
    }
}

impl MeteredKeys<'_> {
    /// Corrects the plan and the rate in ended rows, because a change from the wall-clock time `changed` has arrived late.
    pub(crate) fn correct_ended_rows(&mut self, index: EntryIndex, rule: &Arc<Rule>, changed: WallNanos, now: Now) {
        let entry = &mut self.shard.entries[index];

        // The key has only had its plan since the last change of its settings, or since a request has named it.
        let of_settings = entry.text().and_then(|key| self.shard.catalog.settings_changed_at(rule.limit(), key, now));
        let since = changed.max(of_settings.unwrap_or(0)).max(entry.named_at());

        // A joining node gets all old records, in any order. The rows in its copy of the table have them already.
        entry.metered().apply_late_rule(rule, since.max(self.shard.metering.copied_at), now);
    }

    /// Like [`Self::correct_ended_rows`], for a key that already has its new rule. A node that was down at the time `changed`
    /// has given it that rule as of its start.
    pub(crate) fn correct_ended_rows_of(&mut self, hash: KeyHash, limit: &str, changed: WallNanos, now: Now) {
        for count in self.shard.counts_of(hash, limit) {
            let Some(index) = self.shard.index_of(count) else { continue };
            let rule = Arc::clone(self.shard.at(index, now).rule().plain());
            if rule.is_metered() {
                self.correct_ended_rows(index, &rule, changed, now);
            }

            if self.shard.entries[index].has(Flag::NameDue) {
                self.shard.note_changed(index);
                self.shard.announce_name(index);
            }
        }
    }

    /// Finds out which of the key's counts has the stay `of`, as its running stay or as an ended one, and returns that
    /// count's id.
    ///
    /// If none has, returns `id`, which must have the count tag of the stay's rule.
    pub fn holder_of(&mut self, id: KeyId, of: Numbered<'_>, now: Now) -> KeyId {
        if !self.shard.may_have_stays_elsewhere(of.rule) {
            return id;
        }
        let mut counts =
            [id].into_iter().chain(self.shard.counts_of(id.key_hash(of.rule.count_tag()), of.rule.limit()));
        let has_stay = |entry: &mut Entry| !entry.running().excludes(of, now) || entry.periods().has_ended(of);
        counts.find(|count| self.shard.find(*count, now).is_some_and(has_stay)).unwrap_or(id)
    }

    /// Like [`Self::holder_of`], for a PN-counter cell of that stay.
    ///
    /// A cell that this node already has remains in the count that has it, even if the sender has merged its own counts
    /// since. In another count, it would be added a second time.
    pub fn holder_of_cell(&mut self, id: KeyId, of: Numbered<'_>, cell: &Cell, now: Now) -> KeyId {
        if !self.shard.may_have_stays_elsewhere(of.rule) {
            return id;
        }
        let has_cell =
            |entry: &&Entry| entry.counter().find(cell).is_some() || entry.periods().with_cell(cell).is_some();
        let known = self.shard.entries_of_key(id, of.rule).map(|index| &self.shard.entries[index]).find(has_cell);
        known.map(|entry| entry.key()).unwrap_or_else(|| self.holder_of(id, of, now))
    }

    /// Adds the unreported tokens that a joining node has counted under the rule `of` to the cluster's count `id`,
    /// which has `rule`.
    ///
    /// The node may have taken a charge before it heard of a new calendar. The members may meanwhile have moved that
    /// stay into a row that has ended and been billed. That row must not change, so the charge goes to the running
    /// period instead. If the running period is shorter than the charge's own, the charge begins a new stay in its own
    /// period.
    ///
    /// `redirected` counts the tokens that have been kept out of such a row so far. A refund first cancels those, so
    /// that it does not lower the ended row in their place.
    pub fn count_unreported(
        &mut self,
        RuledKey { key: id, rule }: RuledKey<'_>,
        of: &Arc<Rule>,
        mut own: Pending,
        redirected: &mut u64,
        now: Now,
    ) {
        let stay = Numbered { rule: &of.with_tag_of(rule), part: own.part };
        let has_row_ended_early = || (self.shard.row_of(id, stay).ends..stay.period().ends).contains(&now.wall);
        if of.is_metered() && !own.is_restored && has_row_ended_early() {
            let Counted { granted, refunded } = own.counted;
            let late = Counted { granted, refunded: refunded.min(redirected.saturating_add(granted)) };
            *redirected = redirected.saturating_add(granted) - late.refunded;
            own.counted = Counted { granted: 0, refunded: refunded - late.refunded };
            self.count_late(RuledKey { key: id, rule }, of, Pending { counted: late, ..own }, now);
        }
        if own.is_restored || own.counted != Counted::default() {
            let holder = self.holder_of(id, stay, now);
            self.shard.entry_for(holder, rule, now).count_again(own, of, now);
            self.shard.note_urgent(holder);
        }
    }

    /// Counts tokens whose own row has ended in the running period, or in a new stay of their own period if that is
    /// longer.
    fn count_late(&mut self, RuledKey { key: id, rule }: RuledKey<'_>, of: &Arc<Rule>, own: Pending, now: Now) {
        if own.counted == Counted::default() {
            return;
        }
        let index = self.shard.index_for(id, rule, now);
        self.leave_ended_row(index, now);
        let entry = self.shard.at(index, now);
        if of.outlasts(entry.rule()) {
            entry.count_again(own, &of.with_stay(entry.periods().next_stay(0)), now);
        } else {
            entry.count_again(Pending { part: entry.part(), ..own }, &Arc::clone(entry.rule()), now);
        }
        self.shard.note_urgent(id);
    }

    /// Adds `moves` from a peer or from an earlier table to the key that has the count `id` under the rule `of`.
    /// Returns whether any of them was new.
    pub fn handle_moves(&mut self, id: KeyId, of: &Arc<Rule>, moves: &[Move], now: Now) -> bool {
        let any = self.shard.entries_of_key(id, of).next();
        let index = any.unwrap_or_else(|| self.shard.index_for(id, of, now));
        let has_new_moves = self.add_moves(index, moves, now);
        self.gather_rows(index, now);
        has_new_moves
    }

    fn add_moves(&mut self, index: EntryIndex, moves: &[Move], now: Now) -> bool {
        let entry = self.shard.at(index, now);
        let before = entry.missing(now);
        let has_new_moves = entry.metered().edit_periods(now, |periods, running| periods.add_moves(running, moves));
        if has_new_moves {
            entry.metered().follow_carried(before, now);
            if entry.periods().is_moved_away(entry.running()) {
                entry.set(Flag::Stale, true);
            }
            self.shard.note_changed(index);
        }
        has_new_moves
    }

    /// Completes a metered entry that has just been made at `index`.
    ///
    /// It gets the moves and cancellations of the key's other counts, and takes over their tokens in its running period.
    pub(crate) fn begin_count(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.shard.entries[index];
        if self.shard.may_have_stays_elsewhere(entry.rule()) {
            for other in Vec::from_iter(self.shard.entries_of_key(entry.key(), entry.rule())) {
                let moves = self.shard.entries[other].periods().moves().to_vec();
                self.add_moves(index, &moves, now);
                let cancellations = self.shard.entries[other].periods().cancellations().to_vec();
                self.shard.entries[index].metered().cancel(&cancellations, now);
            }
            self.shard.entries[index].metered().enter_period(0, now);
            self.gather_rows(index, now);
        }
    }

    /// Keeps the entry at `index` from adding tokens to a row that has ended, or that is in another count of the key.
    ///
    /// A peer's move may have taken the running stay to such a row. The entry then begins a new stay. With any other
    /// row, it keeps the flag `Stale`, so that each request takes the slow path and repeats this test.
    pub(crate) fn leave_ended_row(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.shard.entries[index];
        if !entry.periods().is_moved_away(entry.running()) {
            return;
        }
        let row = entry.periods().row_of(entry.running()).period();
        let is_elsewhere =
            self.shard.entries_of_key(entry.key(), entry.rule()).any(|count| self.shard.entries[count].runs_in(row));
        let entry = &mut self.shard.entries[index];
        if row.ends <= now.wall || is_elsewhere {
            entry.metered().enter_period(now.wall, now);
            entry.metered().refill_slice(now);
            self.shard.note_changed(index);
            self.gather_rows(index, now);
        } else {
            entry.set(Flag::Stale, true);
        }
    }

    /// Gives all counts of the key at `index` the same moves, and collects the stays of each row in one count. That is
    /// the count that is running in the row's period, or else the first one that has a stay of the row.
    pub(crate) fn gather_rows(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.shard.entries[index];
        if !self.shard.catalog.has_own_counts() || !entry.is_billed() {
            return;
        }
        let counts: Vec<EntryIndex> = self.shard.entries_of_key(entry.key(), entry.rule()).collect();
        if counts.len() < 2 || counts.iter().all(|count| self.shard.entries[*count].periods().is_ordinary(now)) {
            return;
        }

        let moves: Vec<Move> =
            counts.iter().flat_map(|count| self.shard.entries[*count].periods().moves()).cloned().collect();
        for count in &counts {
            self.add_moves(*count, &moves, now);
        }

        for source in &counts {
            for row in rows_of(&self.shard.entries[*source]) {
                let runs_in_it = |count: &&EntryIndex| self.shard.entries[**count].runs_in(row);
                let has_it = |count: &&EntryIndex| rows_of(&self.shard.entries[**count]).contains(&row);
                // Try `source` first, so that a count which is running in the row's period keeps its stays. If two
                // counts run in that period, they are about to be merged, each with what its slice has paid.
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
        let text = self.shard.entries[source].shared_text();
        let before = self.shard.entries[source].missing(now);
        let stays =
            self.shard.entries[source].metered().edit_periods(now, |periods, _| periods.take(|row, _| row == period));
        self.shard.entries[source].metered().follow_carried(before, now);
        if let Some(text) = text {
            self.shard.learn_text(target, text);
        }
        let entry = &mut self.shard.entries[target];
        let before = entry.missing(now);
        entry.metered().edit_periods(now, |periods, running| {
            for stay in &stays {
                periods.add(running, stay);
            }
        });
        entry.metered().follow_carried(before, now);
        self.shard.note_changed(source);
        // the stays may have grants or refunds that are still to be reported
        self.shard.note_urgent(self.shard.entries[target].key());
    }

    /// Creates the entry for the count `id` before a peer's update for the period `part` is applied. This is only done
    /// if that period is running, and the entry would take over tokens from another count of the key.
    ///
    /// A new slice pays its share of the tokens that it takes over. If the entry were created later, those would
    /// include the peer's grants, which the peer's slice has already paid.
    pub fn resume_with_peer(&mut self, id: KeyId, rule: &Arc<Rule>, part: u64, now: Now) {
        let would_take_over = self.shard.index_of(id).is_none() && self.shard.is_known(id, rule, now);
        if would_take_over && part == rule.part_at(now.wall) {
            self.shard.index_for(id, rule, now);
        }
    }
}

/// The periods of the rows in which an entry has ended stays.
fn rows_of(entry: &Entry) -> Vec<Period> {
    let periods = entry.periods();
    periods.ended().iter().map(|ended| periods.row_of(ended.numbered()).period()).collect()
}
