//! Finds the count and the stay for a peer's cell.

use std::borrow::Cow;
use std::sync::Arc;

use crate::cluster::wire::Piece;
use crate::crdt::CellUpdate;
use crate::gossip::peers::Link;
use crate::metering::Numbered;
use crate::model::limit::{Rule, RuledKey};
use crate::model::time::Now;
use crate::table::{Entry, EntryIndex, Shard};

/// Where a peer's cell belongs. Unless the key is metered, that is the entry and the rule that the peer has named.
pub struct Place<'r> {
    pub index: EntryIndex,
    /// Whether this is another of the key's counts. The peer's reset mark is not meant for that.
    pub has_own_resets: bool,
    rule: Cow<'r, Arc<Rule>>,
    part: u64,
}

impl Place<'_> {
    fn stay(&self) -> Numbered<'_> {
        Numbered { rule: &self.rule, part: self.part }
    }
}

/// Finds or creates the entry for an update, and brings it up to date.
#[inline]
pub fn place_of<'r>(shard: &mut Shard, from: &Link, named: RuledKey<'r>, update: &CellUpdate, now: Now) -> Place<'r> {
    let RuledKey { key, rule } = named;
    let part = update.cell.part;
    let rule = if from.merges_stays() { Cow::Owned(shard.in_last_stay(key, rule, part)) } else { Cow::Borrowed(rule) };

    let stay = Numbered { rule: &rule, part };
    let holder = shard.metered().holder_of_cell(key, stay, &update.cell, now);
    let index = shard.index_for(holder, &rule, now);
    if update.cell.counted.granted > 0 && !shard.at_touched(index).running().excludes(stay, now) {
        shard.note_latest(index);
    }

    shard.at_touched(index).metered().spare_rows(update.reset, &rule);
    Place { index, has_own_resets: holder != key, rule, part }
}

/// The rule under which a cell is merged. `None` if a reset has cancelled the cell. A reset spares a metered key's other
/// periods, so their cells count even if they are from before it.
#[inline]
pub fn rule_for_merge<'p>(
    entry: &Entry,
    from: &Link,
    place: &'p Place<'_>,
    is_after_reset: bool,
    now: Now,
) -> Option<Cow<'p, Arc<Rule>>> {
    if !is_after_reset && entry.cancelled_until(&place.rule, place.part, now) > 0 {
        None
    } else if from.ignores_cancellations() {
        Some(Cow::Owned(entry.periods().skip_cancelled(place.stay())))
    } else {
        Some(Cow::Borrowed(&place.rule))
    }
}

/// Repeats a cancellation if the peer still counts in its stay. The peer may have evicted the key, and forgotten the reset.
#[inline]
pub fn after_merge(entry: &mut Entry, place: &Place<'_>) {
    if entry.periods().is_cancelled(place.stay()) {
        entry.metered().announce_name();
    }
}

/// Keeps the reset that a peer's piece carries from lowering a row by mistake. `of` is the peer's rule.
pub fn before_adding_piece(entry: &mut Entry, piece: &Piece, of: &Rule) {
    entry.metered().spare_rows(piece.reset, of);
}
