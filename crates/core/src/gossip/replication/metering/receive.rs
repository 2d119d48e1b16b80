//! Finds the count and the stay for a peer's cell.

use crate::cluster::wire::Piece;
use crate::crdt::CellUpdate;
use crate::metering::Numbered;
use crate::model::limit::{Rule, RuledKey};
use crate::model::time::Now;
use crate::table::{Entry, EntryIndex, Shard};

/// Where a peer's cell belongs. Unless the key is metered, that is the entry and the rule that the peer has named.
pub struct Place<'r> {
    pub index: EntryIndex,
    /// Whether this is another of the key's counts. The peer's reset mark is not meant for that.
    pub has_own_resets: bool,
    stay: Numbered<'r>,
}

/// Finds or creates the entry for an update, and brings it up to date.
#[inline]
pub fn place_of<'r>(shard: &mut Shard, named: RuledKey<'r>, update: &CellUpdate, now: Now) -> Place<'r> {
    let RuledKey { key, rule } = named;
    let stay = Numbered { rule, part: update.cell.part };
    let holder = shard.metered().holder_of_cell(key, stay, &update.cell, now);
    let index = shard.index_for(holder, rule, now);
    if update.cell.counted.granted > 0 && !shard.at_touched(index).running().excludes(stay, now) {
        shard.note_latest(index);
    }

    shard.at_touched(index).metered().spare_rows(update.reset, rule);
    Place { index, has_own_resets: holder != key, stay }
}

/// Whether a cell from before the key's last reset counts all the same. A reset spares a metered key's other periods.
#[inline]
pub fn is_spared_by_reset(entry: &Entry, place: &Place<'_>, now: Now) -> bool {
    entry.cancelled_until(place.stay.rule, place.stay.part, now) == 0
}

/// Repeats a cancellation if the peer still counts in its stay. The peer may have evicted the key, and forgotten the reset.
#[inline]
pub fn after_merge(entry: &mut Entry, place: &Place<'_>) {
    if entry.periods().is_cancelled(place.stay) {
        entry.metered().announce_name();
    }
}

/// Keeps the reset that a peer's piece carries from lowering a row by mistake. `of` is the peer's rule.
pub fn before_adding_piece(entry: &mut Entry, piece: &Piece, of: &Rule) {
    entry.metered().spare_rows(piece.reset, of);
}
