//! Adds the counts that a node could not send to its cluster, and brings along when it joins.
//!
//! The counts come from the table of an earlier run of the process (see `joining`), or from a snapshot. The levels
//! in a snapshot don't say which grants the cluster lacks. So a snapshot also has this node's cells that some other
//! node may lack. A cell is cumulative, so adding one that the cluster already has does no harm.

use std::sync::Arc;

use super::metering::ended_counts;
use super::metering::hidden::Totals;
use super::metering::saved_cells::{DroppedCells, MeteredAddition};
use super::report::has_announcement;
use super::{Replication, reset_stage};
use crate::cluster::stored::{Numbers, Rules, SnapshotPart, schema};
use crate::cluster::wire::LastReset;
use crate::crdt::{AWAY_MAX, Addition, Cell, CellUpdate, Counted, Lineage, Pending, RunIndex};
use crate::gossip::peers::Peers;
use crate::metering::{Ended, Numbered};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Rule, RuledKey};
use crate::model::time::{Instant, Nanos, Now, WallNanos};
use crate::table::{Entry, Received, Table, Timing};

/// A part of a snapshot with unsent counts.
#[derive(Debug)]
pub(super) struct UnsentPart {
    bytes: Vec<u8>,
    /// The wall-clock time at which it was saved.
    saved: WallNanos,
    /// When the part expires, computed from the wall clock at the time of the restore.
    expires: Instant,
}

impl UnsentPart {
    pub fn new(part: &SnapshotPart, now: Now) -> Self {
        let saved = part.carried_from.unwrap_or(part.wall);
        let expires = now.at.plus(AWAY_MAX.since(Nanos(now.wall).since(Nanos(saved))));
        Self { bytes: part.to_bytes(), saved, expires }
    }

    /// Whether the part is too old, both by the present wall clock and by the one at the time of the restore. Both must
    /// agree, because either clock may be wrong.
    fn has_expired(&self, now: Now) -> bool {
        Nanos(now.wall).since(Nanos(self.saved)) >= AWAY_MAX && now.at >= self.expires
    }
}

/// Why other nodes may lack cells that all current members have confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// Whether the cluster may be split.
    may_be_split: bool,
    /// Whether this node may be on the smaller side of a split. That side has to join the other, and bring its counts.
    /// That is so if the node is the only member, or if the list has at least as many silent runs as members.
    pub may_be_outnumbered: bool,
}

impl Doubt {
    pub fn of(peers: &Peers, now: Now) -> Self {
        let membership = peers.membership();
        Self {
            may_be_split: membership.members() == 1 || membership.list().has_silent(now.at),
            may_be_outnumbered: membership.members() <= membership.list().silent(now.at).max(1),
        }
    }

    /// Whether a snapshot has the confirmed cells of `entry` too. That makes it as large as the table, so for metered keys
    /// it is done only if this node may be on the smaller side.
    fn covers(self, entry: &Entry) -> bool {
        if entry.rule().is_metered() { self.may_be_outnumbered } else { self.may_be_split }
    }
}

/// How a joining node's previous table relates to the cluster's.
#[derive(Clone, Copy)]
pub(super) struct Previous<'a> {
    pub addition: Addition,
    /// Roughly the wall-clock time at which the previous table's cluster began.
    pub began: WallNanos,
    /// Whether the cluster has a later state of the metered usage. The later usage wins even if it is lower, as it is
    /// after a refund or a settlement.
    pub is_usage_outdated: bool,
    pub metered: &'a MeteredAddition,
}

/// The counts of one key that a joining node brings along, and that the cluster's table may lack.
struct Brought<'a> {
    key: KeyId,
    rule: &'a Arc<Rule>,
    /// The last reset of the key before these counts.
    reset: LastReset,
    /// Whether this node made the reset while it had no run in which to report it.
    is_reset_unreported: bool,
    /// A wall-clock time before which none of the cells were counted.
    began: WallNanos,
    /// See [`Entry::bases`].
    bases: Vec<(u64, u64)>,
    /// The cells, each with the rule under which it was counted.
    counts: Vec<(Arc<Rule>, CellUpdate)>,
}

impl Replication {
    /// Adds an entry of the previous table, and counts the metered tokens that may get lost.
    pub(super) fn add_entry(&mut self, peers: &Peers, table: &Table, mut entry: Entry, of: Previous<'_>, now: Now) {
        entry.follow_longest_window(now);
        let (key, rule) = table.localize(entry.key().key_hash(entry.rule().count_tag()), Arc::clone(entry.rule()), now);
        let has_usage = |own: &Entry| own.is_billed() && own.text().is_some();
        if of.is_usage_outdated && table.lock(key).entry(key).is_some_and(has_usage) {
            return;
        }

        // usage can only be compared under the same window
        if let Some(own) = table.lock(key).find(key, now).filter(|own| !own.rule().has_same_parts(&rule)) {
            own.follow_definition(&rule, now);
        }

        entry.roll(now);
        if of.addition == Addition::Usage {
            entry.retain_cells(|_| false);
        }

        let totals = Totals::find(&mut entry, &mut table.lock(key), key, of.metered, now);
        self.add_counts(peers, table, RuledKey { key, rule: &rule }, entry, of, now);
        self.hidden_usage.add(&totals, table.lock(key).find(key, now), now);
    }

    /// Adds the counts of a previous `entry` to the key that it has in the cluster's table.
    fn add_counts(
        &mut self,
        peers: &Peers,
        table: &Table,
        RuledKey { key, rule }: RuledKey<'_>,
        mut entry: Entry,
        Previous { addition, began, metered, .. }: Previous<'_>,
        now: Now,
    ) {
        let is_import = |cell: &Cell| cell.is_restored && entry.counter().find(cell).is_some();
        let has_import = metered.is_replaced
            && entry.counter().cells().any(|cell| is_import(&cell))
            && table.lock(key).find(key, now).is_some_and(|own| run_in_same_row(own, &entry));
        let is_imported_again = |cell: &Cell| {
            has_import && is_import(cell) || metered.overlap.is_in_previous(rule.limit()) && cell.is_restored
        };
        let counts = all_counts(&entry, |cell| self.runs.may_lack(cell) && !is_imported_again(cell), now);
        let was_known = |cell: &Cell| metered.may_have_in_totals(rule.limit(), cell);
        let dropped = table.lock(key).entry(key).map(|own| DroppedCells::find(&entry, own, was_known));
        let dropped = dropped.unwrap_or_default();
        let mut bases = Vec::new();
        if addition != Addition::Cells && !has_import {
            bases = entry.bases(now);
            for (part, tokens) in &mut bases {
                *tokens = dropped.subtract_from(*tokens, &entry, Numbered { rule: entry.rule(), part: *part });
            }
        }

        let has_closed = |row: &Ended| !row.is_open() && (began..=now.wall).contains(&row.period().ends);
        let stays_valid = |row: &Ended| metered.is_superseded && has_closed(row);
        let is_raised = |row: &Ended| addition != Addition::Cells || stays_valid(row);
        let has_unreported = has_announcement(&entry) || entry.unreported() != Default::default();
        let has_periods = entry.periods().ended().iter().any(|ended| is_raised(ended) || !ended.pending().is_empty());
        let has_updates = !counts.is_empty() || !bases.is_empty() || has_unreported || has_periods || has_import;

        if let Some(name) = entry.name() {
            table.lock(key).metered().bring_name(key, rule, &name, has_updates || !self.unsent.is_empty(), now);
        }
        add_moves_and_cancellations(table, RuledKey { key, rule }, &entry, has_updates, now);
        if !has_updates {
            return;
        }

        let own_counts = own_counts(&entry, is_raised, &dropped);

        let reset = entry.reset().last();
        let is_reset_unreported = has_unreported && reset.carrier.is_none();
        self.add_brought(peers, table, Brought { key, rule, reset, is_reset_unreported, began, bases, counts }, now);

        let mut shard = table.lock(key);
        let mut redirected = 0;
        for (of, own) in own_counts {
            let stay = Numbered { rule: &of, part: own.part };
            // a charge or a refund at a joining node counts as made now, after all resets
            let of = if own.is_restored { of } else { shard.entry_for(key, rule, now).periods().skip_cancelled(stay) };
            shard.metered().count_unreported(RuledKey { key, rule }, &of, own, &mut redirected, now);
        }
        if has_import {
            repeat_import(shard.entry_for(key, rule, now), &entry, now);
        }
    }

    /// Adds the brought counts to the cluster's table, except those that a reset has cancelled. If the node brings a
    /// reset that the cluster lacks, that reset cancels the cluster's counts.
    fn add_brought(&mut self, peers: &Peers, table: &Table, brought: Brought<'_>, now: Now) {
        let Brought { key, rule, reset, is_reset_unreported, began, bases, counts } = brought;
        let mut shard = table.lock(key);
        let entry = shard.entry_for(key, rule, now);

        // The cluster's entry may lack the reset's mark only because the entry was evicted. So the cluster is taken to
        // lack the reset only if it was never reported, or if the report that carried it is missing.
        let is_unheard =
            is_reset_unreported || reset.carrier.is_some_and(|(run, report)| report > self.runs.complete(run));
        let lacks_reset = is_unheard && reset.matters(rule, now);
        let brings_reset = lacks_reset || counts.iter().any(|(_, count)| count.reset > 0);
        if brings_reset && reset.mark > entry.reset().mark() {
            entry.metered().spare_rows(reset.mark, rule);
            entry.repeat_reset(reset.mark, Some(reset_stage(peers)), now);
        }

        let has_missed_reset = entry.reset().mark() > reset.mark && entry.reset().is_needed(entry.rule(), now);
        for (part, tokens) in bases {
            if !has_missed_reset || entry.cancelled_until(rule, part, now) == 0 {
                entry.count_again(Pending { part, counted: Counted::grant(tokens), is_restored: true }, rule, now);
            }
        }

        for (of, count) in counts {
            self.runs.note(count.cell.run, count.cell.report);
            let stay = Numbered { rule: &of.with_tag_of(rule), part: count.cell.part };
            let holder = shard.metered().holder_of_cell(key, stay, &count.cell, now);
            let entry = shard.entry_for(holder, rule, now);
            let complete = self.runs.complete(count.cell.run);
            // the cells of a known run are older than the other cluster, which has them from a disk
            let is_new_run = complete == 0;
            let of = if is_new_run { entry.stay_since(began, Numbered { rule: &of, ..stay }) } else { Arc::clone(&of) };
            if !has_missed_reset || entry.cancelled_until(&of, count.cell.part, now) <= began {
                let received = Received {
                    update: count,
                    lapsing: Amount::ZERO,
                    complete,
                    timing: Timing::Open,
                    debtors: peers.debtors(),
                    is_from_other_side: false,
                };
                entry.merge(&received, &of, now);
            }
        }
        shard.note_urgent(key);
    }

    /// Adds one part of the snapshot's unsent counts to the cluster's table. Returns whether all parts have been added.
    pub(super) fn add_unsent(&mut self, peers: &Peers, table: &Table, now: Now) -> bool {
        self.expire_unsent(now);
        let Some(UnsentPart { bytes, saved, .. }) = self.unsent.pop() else { return true };
        let Ok(part) = SnapshotPart::from_bytes(&bytes) else { return false };
        let Some(lineage) = part.lineage.as_ref().map(Lineage::from) else { return false };
        // The part is skipped unless its cells can be merged with the cluster's. A cluster that began from a snapshot
        // already has these tokens in its levels.
        let is_behind = self.lineage.is_ahead_of(&lineage);
        if !is_behind && self.lineage.addition(&lineage, saved) != Addition::Cells {
            return false;
        }

        let rules = Rules::new(&part.rules, &Arc::clone(&table.catalog()));
        let runs = self.runs_of(&part);
        let run = |saved: u32| runs.get(saved as usize).copied().flatten();
        for (hash, unsent) in part.keys.iter().flat_map(|key| key.unsent.iter().map(|unsent| (key.hash(), unsent))) {
            let Some(rule) = rules.get(unsent.rule) else { continue };
            let (key, rule) = table.localize(hash, Arc::clone(rule), now);
            // a snapshot names no stays, so it can't tell which cells a reset has cancelled
            let was_reset = || table.lock(key).entry(key).is_some_and(|own| !own.periods().cancellations().is_empty());
            let is_left_to_log = || table.has_restored_usage() && was_reset();
            if rule.is_metered() && (is_behind || is_left_to_log()) {
                // the saved usage has brought these
                continue;
            }

            let is_refilled = !rule.algorithm().windowed() && Nanos(now.wall).since(Nanos(part.wall)) >= rule.window();
            let mut counts = Vec::from_iter(unsent.cells.iter().copied().map(CellUpdate::from));
            counts.retain_mut(|CellUpdate { cell, .. }| {
                let Some(known) = run(cell.run.0) else { return false };
                cell.run = known;
                cell.report > self.runs.complete(known)
            });
            if !counts.is_empty() && !is_refilled {
                let reset = schema::Reset::restored(unsent.reset, run);
                let began = lineage.cluster;
                let bases = Vec::new();
                let after_reset = |count: CellUpdate| {
                    let stay = Numbered { rule: &rule, part: count.cell.part };
                    let since = Nanos::from_millis(reset.mark).0;
                    (table.lock(key).entry_for(key, &rule, now).stay_since(since, stay), count)
                };
                let counts = counts.into_iter().map(after_reset).collect();
                let brought = Brought { key, rule: &rule, reset, is_reset_unreported: false, began, bases, counts };
                self.add_brought(peers, table, brought, now);
            }
        }

        self.unsent.is_empty()
    }

    /// Drops the unsent counts that are too old to add. The cluster may have forgotten their runs, and could not tell
    /// which tokens it already has.
    pub(super) fn expire_unsent(&mut self, now: Now) {
        self.unsent.retain(|part| !part.has_expired(now));
    }

    /// The indices of the runs that a snapshot part names. `None` stands for a folded run: its cells are no longer kept
    /// separately, so they can't be compared.
    fn runs_of(&mut self, part: &SnapshotPart) -> Vec<Option<RunIndex>> {
        let index = |run: &schema::Run| Some(self.runs.index(&run.into())).filter(|run| !self.runs.is_folded(*run));
        part.runs.iter().map(index).collect()
    }

    /// This node's cells of `entry` that some other node may lack, for a snapshot.
    pub fn unsent_counts(
        &self,
        peers: &Peers,
        entry: &Entry,
        doubt: Doubt,
        numbers: &mut Numbers,
        now: Now,
    ) -> Vec<schema::UnsentCounts> {
        let is_own =
            |cell: &Cell| !cell.is_restored && self.runs.id(cell.run).is_some_and(|id| *id.node == *peers.me());
        let may_be_unsent = |cell: &Cell| doubt.covers(entry) || !self.runs.is_stable(cell);
        let all = all_counts(entry, |cell| may_be_unsent(cell) && is_own(cell), now);

        let of_one_rule = |counts: &[(Arc<Rule>, CellUpdate)]| {
            let numbered = |(_, count): &(_, CellUpdate)| {
                Some(CellUpdate { cell: numbers.cell(count.cell, &self.runs)?, ..*count }.into())
            };
            let cells = counts.iter().filter_map(numbered).collect();
            let reset = numbers.reset(entry.reset().last(), &self.runs);
            schema::UnsentCounts { rule: numbers.rule(&counts[0].0), reset, cells }
        };
        all.chunk_by(|(one, _), (next, _)| Arc::ptr_eq(one, next)).map(of_one_rule).collect()
    }

    /// Whether the [unsent counts](Self::unsent_counts) of `entry` will change without a request: by its next report, or
    /// because the peers confirm them.
    pub fn will_unsent_change(entry: &Entry, doubt: Doubt, has_unsent: bool) -> bool {
        // a reset is a pending count of no tokens
        entry.has_unreported() || entry.pending().next().is_some() || has_unsent && !doubt.covers(entry)
    }

    /// The part at index `number` among the restored parts that have not been added yet. The next snapshot must keep
    /// these parts.
    pub fn restored_unsent(&self, number: usize) -> Option<Vec<u8>> {
        self.unsent.get(number).map(|part| part.bytes.clone())
    }
}

/// Adds the moves and cancellations of the previous table's `entry`, if it `has_updates` or the key is known here.
fn add_moves_and_cancellations(
    table: &Table,
    RuledKey { key, rule }: RuledKey<'_>,
    entry: &Entry,
    has_updates: bool,
    now: Now,
) {
    let moves = entry.periods().moves();
    let mut shard = table.lock(key);
    let needs_moves = has_updates || shard.entry(key).is_some();
    if needs_moves && !moves.is_empty() && shard.metered().handle_moves(key, rule, moves, now) {
        shard.entry_for(key, rule, now).metered().announce_name();
        shard.note_urgent(key);
    }
    if needs_moves {
        shard.metered().cancel(key, rule, entry.periods().cancellations(), now);
    }
}

/// Whether both entries are metered, and their running periods are equally long. One row then gets the usage of both,
/// even if their billing days differ.
fn run_in_same_row(one: &Entry, other: &Entry) -> bool {
    one.rule().is_metered() && other.rule().is_metered() && one.rule().window() == other.rule().window()
}

/// Raises the usage of the cluster's entry `own` to the whole usage of the `previous` entry, into which usage was
/// imported.
///
/// The import can't be added in the usual way, as cells and usage outside cells. It may already include the cluster's
/// usage, which would then count twice. Or the cluster's usage would hide it.
fn repeat_import(own: &mut Entry, previous: &Entry, now: Now) {
    if run_in_same_row(own, previous) && own.reset().mark() <= previous.reset().mark() {
        own.metered().raise(previous.missing(now).ceil(), now);
    }
}

/// Returns the cells of all periods for which `is_wanted` returns true, each as a [`CellUpdate`] with the rule under which
/// it was counted.
///
/// Each cell's [`CellUpdate::missing`] leaves out the tokens of the cells before it. So together, the cells of a bucket
/// claim no more tokens than the bucket is missing.
fn all_counts(entry: &Entry, is_wanted: impl Fn(&Cell) -> bool, now: Now) -> Vec<(Arc<Rule>, CellUpdate)> {
    let mut counts = ended_counts(entry, &is_wanted, now);
    let mut missing = entry.missing_before_refunds(now);
    let mut running: Vec<Cell> = entry.counter().cells().filter(is_wanted).collect();
    running.sort_by_key(|cell| cell.counted.net());
    for cell in running {
        counts.push((Arc::clone(entry.rule()), CellUpdate { missing, ..entry.update_of(&cell, now) }));
        missing = (missing - cell.counted.net()).max(Amount::ZERO);
    }
    counts
}

/// Returns what this node has counted in `entry` and not reported, each change with the rule under which it was
/// counted. Charges come first, because a refund must be able to follow a charge into another row.
///
/// The result also has the usage outside cells of each row for which `is_raised` returns true, except the running row.
/// That usage is marked as restored, so that it only raises the cluster's usage and is not added to it.
fn own_counts(entry: &Entry, is_raised: impl Fn(&Ended) -> bool, dropped: &DroppedCells) -> Vec<(Arc<Rule>, Pending)> {
    let periods = entry.periods();
    let running = entry.running();
    let ended = periods.ended().iter().flat_map(|ended| ended.pending().iter().map(|own| (ended.rule(), *own)));
    let unreported = entry.pending().map(|own| (entry.rule(), own)).chain(ended).filter(|(_, own)| !own.is_restored);
    let mut all: Vec<_> = unreported.map(|(rule, own)| (Arc::clone(rule), own)).collect();
    all.sort_by_key(|(_, own)| own.counted.refunded > own.counted.granted);
    for row in periods.merged(running, None).iter().filter(|row| row.is_used() && is_raised(row)) {
        if !entry.rule().is_metered() || row.period() != running.period() {
            let counted =
                Counted::grant(dropped.subtract_from(periods.base(row.period()).ceil(), entry, row.numbered()));
            all.push((Arc::clone(row.rule()), Pending { part: row.part(), counted, is_restored: true }));
        }
    }
    all
}
