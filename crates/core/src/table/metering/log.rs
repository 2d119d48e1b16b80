//! Saves and restores the log of usage. It has the state of each metered key, with its ended periods and its PN-counter
//! cells, and is written in parts. A change leaves out the cells of the running period that the log has already.

use std::sync::atomic::Ordering::Relaxed;

use super::MeteredKeys;
use crate::cluster::stored::{KEYS_MAX, Numbers, Rules, UsagePart, schema};
use crate::cluster::wire::{Cancellation, LastReset, Name};
use crate::crdt::{Cell, Counter, RunIndex, Runs};
use crate::metering::{Ended, Move, Numbered};
use crate::model::algorithm::usage::Reading;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::time::{Now, WallNanos};
use crate::table::{Cursor, Entry, Flag, Table};

impl Table {
    /// Whether the node has had a log of usage.
    pub(crate) fn has_restored_usage(&self) -> bool {
        self.usage_saved.load(Relaxed) > 0
    }

    /// Whether the node has restored usage that was saved at that wall-clock time or later.
    pub(crate) fn has_usage_from(&self, time: WallNanos) -> bool {
        time <= self.usage_saved.load(Relaxed)
    }

    /// Begins to track which metered keys change, for [`MeteredKeys::take_unsaved`].
    pub(crate) fn track_usage(&self) {
        for mut shard in self.each_shard() {
            shard.metering.unsaved.is_tracked = true;
        }
    }

    /// The ids of the next metered keys from `cursor` on, all of one shard. `None` at the end of the table.
    pub(crate) fn next_metered(&self, cursor: &mut Cursor) -> Option<Vec<KeyId>> {
        let shard = self.lock_shard(cursor.shard())?;
        let entries = cursor.advance(shard.len(), KEYS_MAX).map(|index| &shard.entries[index]);
        Some(entries.filter(|entry| entry.is_billed()).map(|entry| entry.key()).collect())
    }

    /// Restores the metered keys in one part of the log of usage, and returns how many had valid rules. `runs` has this
    /// node's index for each run of the part. The cells of other runs are dropped.
    pub(crate) fn restore_usage(&self, part: &UsagePart, rules: &Rules, runs: &[RunIndex], now: Now) -> usize {
        self.usage_saved.fetch_max(part.wall, Relaxed);
        for key in part.removed.iter().map(|id| KeyId((*id).into())) {
            self.lock(key).metered().discard(key);
        }
        part.losses.iter().for_each(|loss| self.restore_loss(loss.clone().into()));

        let mut restored = 0;
        for saved in &part.keys {
            let Some(count) = RestoredCount::new(saved, rules, runs) else { continue };
            let key = saved.hash.count_under(count.running.rule());
            let then = Now { wall: part.wall, ..now };
            self.lock(key).with_room_for_row(|shard| shard.metered().restore_usage(key, count, then, now));
            restored += 1;
        }
        restored
    }
}

/// A metered count from a node's disk.
struct RestoredCount {
    running: Ended,
    /// See [`schema::Usage::keeps_cells`].
    keeps_cells: bool,
    ended: Vec<Ended>,
    moves: Vec<Move>,
    cancellations: Vec<Cancellation>,
    reset: LastReset,
    name: Option<Name>,
}

impl RestoredCount {
    /// Returns `None` if the rule of the running period is invalid.
    fn new(saved: &schema::Usage, rules: &Rules, runs: &[RunIndex]) -> Option<Self> {
        let run = |index: u32| runs.get(index as usize).copied();
        let cell = |cell: &schema::Cell| Some(Cell { run: run(cell.run)?, ..(*cell).into() });
        let stay = |stay: &schema::Stay| {
            let ended = Ended::new(rules.get(stay.rule)?.clone(), stay.part, stay.used());
            Some(ended.with_counts(stay.cells.iter().filter_map(cell), []))
        };
        let restore_move = |&schema::Move { at, from, rule, part }| {
            Some(Move::new(at, from.into(), Numbered { rule: rules.get(rule)?, part }))
        };
        let name = Name { text: saved.text.clone(), named_at: saved.named_at, moves: Vec::new() };

        Some(Self {
            running: stay(&saved.running)?,
            keeps_cells: saved.keeps_cells,
            ended: saved.ended.iter().filter_map(stay).collect(),
            moves: saved.moves.iter().filter_map(restore_move).collect(),
            cancellations: saved.cancellations.iter().map(Into::into).collect(),
            reset: schema::Reset::restored(saved.reset, run),
            name: (!name.text.is_empty()).then_some(name),
        })
    }
}

impl MeteredKeys<'_> {
    fn discard(&mut self, key: KeyId) {
        if let Some(index) = self.shard.index_of(key) {
            self.shard.remove(index);
        }
    }

    /// Returns the metered keys that have changed since they were last saved, and the counts that have been removed.
    pub fn take_unsaved(&mut self) -> (Vec<KeyId>, Vec<KeyId>) {
        let removed = std::mem::take(&mut self.shard.metering.unsaved.gone);
        // a new entry of such a key may be saved already, and must follow the removal
        for index in Vec::from_iter(removed.iter().filter_map(|key| self.shard.index_of(*key))) {
            if self.shard.entries[index].is_billed() {
                self.shard.entries[index].mark_cells_saved(false);
                self.note_unsaved_usage(index);
            }
        }
        (std::mem::take(&mut self.shard.metering.unsaved.keys), removed)
    }

    /// Notes that the shard has got a metered key from the disk.
    pub(in crate::table) const fn note_restored_row(&mut self) {
        self.shard.metering.has_restored_rows = true;
    }

    /// Whether a restored key could take the place of a restored row.
    pub(in crate::table) fn would_evict_row(&self, key: KeyId) -> bool {
        self.shard.metering.has_restored_rows && self.shard.is_full() && self.shard.index_of(key).is_none()
    }

    /// Returns the state of a metered key for the log.
    ///
    /// If `is_change` is true, that is only done if the key has changed since it was last saved. It is then marked as
    /// saved.
    pub fn save_usage(
        &mut self,
        id: KeyId,
        is_change: bool,
        numbers: &mut Numbers,
        runs: &Runs,
        now: Now,
    ) -> Option<schema::Usage> {
        let entry = self.shard.index_of(id).map(|index| self.shard.at(index, now))?;
        if is_change && !entry.set(Flag::Unsaved, false) {
            return None;
        }

        let saved = saved_usage(entry, is_change, numbers, runs);
        if is_change {
            entry.mark_cells_saved(entry.rule().is_metered());
            self.note_if_near_threshold(id, now);
        }
        Some(saved)
    }

    /// The cells of the period that was running in the key's previous saved state. It may have ended since.
    fn earlier_cells(&self, key: KeyId, part: u64) -> Vec<Cell> {
        let Some(entry) = self.shard.entry(key) else { return Vec::new() };
        let ended = entry.periods().ended().iter().rfind(|ended| ended.part() == part);
        let counter =
            if entry.part() == part { entry.counter() } else { ended.map_or(Counter::empty(), Ended::counter) };
        counter.cells().collect()
    }

    /// Replaces a key's entry with the state that was saved at the time `then`.
    fn restore_usage(&mut self, key: KeyId, count: RestoredCount, then: Now, now: Now) {
        let RestoredCount { mut running, keeps_cells, ended, moves, cancellations, reset, name } = count;
        if keeps_cells {
            // a cell that the state lists anew has only grown, so it wins the merge
            let earlier = self.earlier_cells(key, running.part());
            let listed = Vec::from_iter(running.counter().cells());
            let stay = Ended::new(running.rule().clone(), running.part(), running.used());
            running = stay.with_counts(earlier.into_iter().chain(listed), []);
        }

        let rule = running.rule();
        let part = running.part();
        let uses = vec![running.used()];
        let level = rule.is_metered().then(|| Reading { level: Amount::ZERO, part, uses }.gauge(rule, now));

        self.discard(key);
        self.shard.forget_periods(key);
        if let Some(level) = level.as_ref().filter(|level| !level.is_current(rule, now)) {
            // The clock has left the saved period, but it may be wrong when the node starts. So drop no rows for their
            // age yet, and keep the level in case the clock is corrected.
            self.shard.left_periods.distrust(now.at);
            self.shard.keep_period(key, rule, level, then, now);
        }

        let is_tracked = std::mem::take(&mut self.shard.metering.unsaved.is_tracked);
        let entry = self.shard.entry_under(key, rule, now);
        if let Some(level) = level {
            entry.restore(level, now);
        }
        entry.restore_counter(reset, running.counter(), now);
        entry.metered().edit_periods(now, |periods, running| {
            periods.cancel(&cancellations);
            periods.add_moves(running, &moves);
            for stay in &ended {
                periods.add(running, stay);
            }
        });
        if entry.periods().carried() != Amount::ZERO {
            entry.restore(entry.level().clone(), now);
        }

        if let Some(name) = name {
            self.install_name(key, rule, &name);
        }
        self.shard.metering.unsaved.is_tracked = is_tracked;
    }
}

/// The state of an entry for the log. A state that `is_change` may leave out cells that the previous one has.
fn saved_usage(entry: &Entry, is_change: bool, numbers: &mut Numbers, runs: &Runs) -> schema::Usage {
    let (used, counter) = if entry.rule().is_metered() {
        (entry.running_stay().used(), entry.counter())
    } else {
        (Amount::ZERO, Counter::empty())
    };
    let periods = entry.periods();
    let marked = || counter.cells_with_marks().filter(|(cell, _)| cell.part == entry.part());
    let keeps_cells = is_change && periods.moves().is_empty() && marked().any(|(_, is_saved)| is_saved);
    let listed = marked().filter(|(_, is_saved)| !(keeps_cells && *is_saved)).map(|(cell, _)| cell);
    let running = saved_stay(entry.running(), used, listed, numbers, runs);

    let ended = periods.ended().iter().rev();
    let ended = ended.map(|ended| saved_stay(ended.numbered(), ended.used(), ended.counter().cells(), numbers, runs));
    let ended = ended.collect();
    let saved_move = |one: &Move| {
        let Numbered { rule, part } = one.target();
        schema::Move { at: one.at, from: one.from.into(), rule: numbers.rule_with_stay(rule), part }
    };
    let moves = periods.moves().iter().map(saved_move).collect();

    let mut reset = entry.reset().last();
    reset.carrier.take_if(|(run, _)| runs.is_folded(*run));
    let (text, named_at) = entry.name().map(|name| (name.text, name.named_at)).unwrap_or_default();
    schema::Usage {
        hash: schema::Id::hash_of(entry.key(), entry.rule()),
        text,
        named_at,
        reset: numbers.reset(reset, runs),
        running,
        keeps_cells,
        ended,
        moves,
        cancellations: periods.cancellations().iter().map(Into::into).collect(),
    }
}

/// `used` is the stay's whole usage. The cells of folded runs are left out.
fn saved_stay(
    Numbered { rule, part }: Numbered<'_>,
    used: Amount,
    cells: impl Iterator<Item = Cell>,
    numbers: &mut Numbers,
    runs: &Runs,
) -> schema::Stay {
    let cells = cells.filter(|cell| cell.part == part && !runs.is_folded(cell.run));
    let cells = cells.filter_map(|cell| Some(numbers.cell(cell, runs)?.into())).collect();
    schema::Stay::new(numbers.rule_with_stay(rule), part, used, cells)
}
