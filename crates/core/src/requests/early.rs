//! Decides when a bucket borrows although its slice still has tokens.
//!
//! A full slice discards its refill. So while one node drains its slice beside idle peers, the key loses tokens that a
//! central bucket would keep. The level has them, but no slice does. The remedy is to move share to the busy node, where
//! it refills.

use crate::cluster::summary::ClusterSummary;
use crate::escrow::policy::has_few_slow_tokens;
use crate::escrow::portion::is_small;
use crate::escrow::share::{WHOLE, part_of};
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos};
use crate::table::{Entry, Levels};

/// A bucket that refills in fewer round trips is not borrowed early, because a piece in transit is not refilled either.
const TRIPS_PER_REFILL_MIN: u64 = 10;

/// A key borrows early once this many of its grants in a row have lost refill. Fewer do so by chance, if a light user's
/// requests fall together.
const LOSSES_IN_A_ROW: u8 = 7;

/// Tokens that this node has just granted or charged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spent {
    pub cost: u64,
    /// The time since the key's previous request at this node.
    pub gap: Nanos,
}

/// Whether the key should borrow, after the tokens that were `spent` have left these `levels`.
#[inline(always)]
pub(super) fn should_borrow(
    entry: &mut Entry,
    levels: Levels,
    spent: Spent,
    summary: ClusterSummary,
    now: Instant,
) -> bool {
    // nearly all grants end at this first test
    let is_drained = entry.capacity() - levels.own > part_of(entry.rule().whole(), WHOLE / 50);

    is_drained
        && (is_falling_behind(entry, levels, spent) || will_lose_refill(entry, levels))
        && is_worthwhile(entry, summary.members.into(), summary.trip(), now)
        && note_loss(entry, spent.cost)
}

/// Notes that a grant of `cost` tokens has lost refill. Returns whether that is more than chance.
#[inline(never)]
fn note_loss(entry: &mut Entry, cost: u64) -> bool {
    let granted = entry.granted();
    let in_a_row = entry.search_mut().losses_mut().note(granted, cost);

    let rule = entry.rule();
    // a slow limit would keep a loss for long, and its borrowed shares return between two requests
    let is_lasting = rule.is_slow();
    // a node that gets only some of a key's requests sees no long row
    let is_spread = entry.has_cells_of_peers();
    in_a_row >= LOSSES_IN_A_ROW || Amount::tokens(cost) >= tenth(rule) || is_lasting || is_spread
}

/// Whether the key has lost too much refill, and goes on losing it. It has lost what the slice lacks beyond what the level
/// lacks.
///
/// A slice that has caught up with its requests gets no more share, because that would be out of reach if this node died.
/// If it has lost more than a tenth, as after a fault, it must also make up for the rest within a window.
#[inline(never)]
fn is_falling_behind(entry: &Entry, levels: Levels, spent: Spent) -> bool {
    let rule = entry.rule();
    let level_lacks = rule.whole() - levels.total;
    let lost = entry.capacity() - levels.own - level_lacks;
    let to_make_up = (lost - tenth(rule)).clamp(Amount::ZERO, entry.capacity());
    let has_caught_up = rule.fill().refilled(entry.capacity() - to_make_up, spent.gap) >= level_lacks;

    lost > tolerated_loss(rule, spent.cost) && !has_caught_up
}

/// The loss that is not worth a search: from a fiftieth to a sixteenth of the capacity, and at least a token.
///
/// Within that range it is one request, or up to four under a high rate. Requests that are spread over the nodes lose that
/// much by chance, and searches for it would multiply their messages.
fn tolerated_loss(rule: &Rule, cost: u64) -> Amount {
    let refill = rule.fill().refilled(rule.whole(), Nanos::from_millis(50));
    let by_chance = refill.clamp(Amount::tokens(cost), Amount::tokens(cost.saturating_mul(4)));

    by_chance.clamp(part_of(rule.whole(), WHOLE / 50), part_of(rule.whole(), WHOLE / 16)).max(Amount::TOKEN)
}

/// Whether the key loses a tenth of its capacity if no further request comes, as after a large request. It does if the
/// slice would still lack that much when the level is full.
#[inline(never)]
pub(super) fn will_lose_refill(entry: &Entry, levels: Levels) -> bool {
    let level_lacks = entry.rule().whole() - levels.total;
    let slice_lacks = (entry.capacity() - levels.own).min(level_lacks);

    let tolerated = if has_few_slow_tokens(entry.rule()) { Amount::TOKEN.scaled(1, 100) } else { tenth(entry.rule()) };
    slice_lacks - entry.slice().part_of(level_lacks) > tolerated
}

/// A tenth of the capacity, and at least a token.
pub(super) fn tenth(rule: &Rule) -> Amount {
    part_of(rule.whole(), WHOLE / 10).max(Amount::TOKEN)
}

/// Whether the key may borrow early, and has not yet borrowed all there is.
#[inline(never)]
pub(super) fn is_worthwhile(entry: &Entry, members: usize, trip: Nanos, now: Instant) -> bool {
    entry.slice().share() < WHOLE && applies(entry, members, trip, now)
}

/// Whether borrowing early helps the key, in a cluster of that many `members` whose longest round trip is `trip`.
///
/// It does not help a key that has run out of tokens lately, because its peers' slices are not full. The next request under
/// a fast small limit may arrive at another node. And a piece would leave behind what it has used under a parked window.
pub(super) fn applies(entry: &Entry, members: usize, trip: Nanos, now: Instant) -> bool {
    let rule = entry.rule();
    let may_collect = !is_small(rule.capacity(), members) || has_few_slow_tokens(rule);
    let is_plain_bucket = !rule.algorithm().windowed() && may_collect && !entry.has_parked();
    let is_near = trip.times(TRIPS_PER_REFILL_MIN) <= rule.window();

    is_plain_bucket && is_near && entry.search().is_calm(rule, now)
}
