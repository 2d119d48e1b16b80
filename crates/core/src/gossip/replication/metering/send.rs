//! Tells peers a metered key's text, moves, cancellations and ended stays, before the items that depend on them.

use std::sync::Arc;

use crate::cluster::wire::{Copied, CopiedPeriod, Item, KeyItem, Loss, in_items};
use crate::crdt::{Cell, CellUpdate, Reporter, RunIndex, Runs};
use crate::gossip::peers::Link;
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::Now;
use crate::table::{Entry, Flag};

/// Passes to `send` what must precede a key's running counts in a report.
#[inline]
pub fn before_report(
    entry: &mut Entry,
    reporter: &mut Reporter<'_>,
    now: Now,
    mut send: impl FnMut(&Arc<Rule>, &KeyItem),
) {
    let is_metadata_due = take_metadata_due(entry, reporter.run);
    if is_metadata_due && let Some(item) = entry.cancellations_item() {
        send(entry.rule(), &item);
    }
    if is_metadata_due && let Some(name) = entry.name() {
        // The moves must be sent before the name. The name may announce a new plan, and a peer without the
        // moves would make a move of its own for that change.
        entry.metered().edit_periods_only(|periods, _| {
            periods.report_moves(|one| send(one.target().rule, &one.item()));
        });
        send(entry.rule(), &KeyItem::Name(Box::new(name)));
    }

    if entry.has_history() {
        let reset = entry.reset().mark_to_send(now.at);
        let mut send_cell = |rule: &Arc<Rule>, cell: Cell| {
            let count = CellUpdate { cell, increase: Some(cell.counted), missing: Amount::ZERO, reset };
            send(rule, &KeyItem::CellUpdate(count));
        };
        entry.metered().edit_periods_only(|periods, _| periods.report(reporter, &mut send_cell));
    }
}

/// Returns whether the peers may lack a metered key's name, moves or cancellations. `own` is this node's run.
///
/// These are sent with a run's first report of the key in each period, with late counts of an ended period, and after
/// a change.
fn take_metadata_due(entry: &mut Entry, own: RunIndex) -> bool {
    let is_first = entry.rule().is_metered() && !entry.counter().cells().any(|cell| cell.run == own);
    let is_late = entry.periods().ended().iter().any(|ended| !ended.pending().is_empty());
    let is_name_due = entry.set(Flag::NameDue, false);
    is_first || is_late || is_name_due
}

/// If a request has just switched the key to another plan, sends that change. The peer then cuts its piece under the new plan.
pub fn before_ask(link: &mut Link, entry: &Entry) {
    if entry.has(Flag::NameDue)
        && let Some(name) = entry.name()
    {
        link.queue_for_key(entry.key(), entry.rule(), KeyItem::Name(Box::new(name)));
    }
}

/// A piece carries the mark of a recent reset, so the peer first learns what that reset has cancelled.
pub fn before_piece(link: &mut Link, entry: &Entry, now: Now) {
    let carries_mark = entry.reset().mark_to_send(now.at) > 0;
    if carries_mark && let Some(cancellations) = entry.cancellations_item() {
        link.queue_for_key(entry.key(), entry.rule(), cancellations);
    }
}

/// Completes the copy of an entry, whose level and cells have been sent as `copied`.
pub fn after_copy(link: &mut Link, entry: &Entry, copied: &Copied, runs: &Runs) {
    send_excess(link, entry.key(), entry.running(), copied.level.uses.first().copied().unwrap_or_default());
    send_name(link, entry);
    for ended in entry.periods().ended() {
        let CopiedPeriod { part, used, cells } = ended.copy();
        for cells in in_items(cells) {
            link.queue_cells(entry.key(), ended.rule(), KeyItem::Ended(CopiedPeriod { part, used, cells }), runs);
        }
        send_excess(link, entry.key(), ended.numbered(), used);
    }
}

fn send_excess(link: &mut Link, key: KeyId, Numbered { rule, part }: Numbered<'_>, used: Amount) {
    if used.excess() > 0 && rule.has_periods() {
        link.queue_for_key(key, rule, KeyItem::Excess { part, tokens: used.excess() });
    }
}

/// Queues the text of a metered key, its cancellations and its moves.
pub fn send_name(link: &mut Link, entry: &Entry) {
    if let Some(item) = entry.cancellations_item() {
        link.queue_for_key(entry.key(), entry.rule(), item);
    }
    let Some(name) = entry.name() else { return };
    link.queue_for_key(entry.key(), entry.rule(), KeyItem::Name(Box::new(name)));
    for one in entry.periods().moves() {
        link.queue_for_key(entry.key(), one.target().rule, one.item());
    }
}

/// Queues those of the `losses` that the peer has not been told of.
pub fn send_losses(link: &mut Link, losses: &[Loss]) {
    let told = std::mem::replace(&mut link.feed_mut().told_losses, losses.to_vec());
    for loss in losses.iter().filter(|loss| !told.contains(loss)) {
        link.queue(&Item::Loss(loss.clone()));
    }
}

/// Returns the cells of the key's ended stays for which `is_wanted` returns true. Each comes as a [`CellUpdate`] for
/// sending, with the rule of its stay.
pub fn ended_counts(entry: &Entry, is_wanted: impl Fn(&Cell) -> bool, now: Now) -> Vec<(Arc<Rule>, CellUpdate)> {
    let mut counts = Vec::new();
    for ended in entry.periods().ended() {
        let cells = ended.counter().cells().filter(&is_wanted);
        counts.extend(cells.map(|cell| (Arc::clone(ended.rule()), entry.update_of(&cell, now))));
    }
    counts
}
