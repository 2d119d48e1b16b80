//! Tells the peers of this node's turn, and gives free tokens to the turns of peers that precede it.
//!
//! A *turn* is the oldest requests that wait for a key at one node. Tokens only move as pieces of slices, so no order
//! of turns can make the nodes exceed a limit. A piece has little more share than is needed to hold its tokens. So most
//! of the share stays with the sender, and keeps refilling while the piece is in transit.

use std::sync::Arc;

use super::Queues;
use super::queue::{PeerTurn, Queue, Queued, REPEAT_EVERY, Told};
use super::waiter::{QueueEntry, Waiter};
use crate::cluster::wire::KeyItem;
use crate::crdt::lease_state::Want;
use crate::escrow::share::{Share, WHOLE, part_of, share_for};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{COST_MAX, Rule, RuledKey};
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::leases::{Context, Leases, rounding};
use crate::requests::lend::{cut, queue_piece};
use crate::requests::needed;
use crate::table::{Entry, Shard};

/// Under a rate, a turn has as many requests as the rate pays for in this many round trips, and at least one.
///
/// Passing from one node's turn to the next takes half a round trip. With this length, that costs no more than 2 % of
/// the time.
const TURN_TRIPS: u64 = 30;
/// Under a rate, a request is announced as a turn only after it has waited for this long plus two round trips.
///
/// The node's own refill, or an ordinary request to peers for tokens, usually serves it sooner than that.
const GRACE: Nanos = Nanos::from_millis(10);
/// The shortest time between two pieces of a bucket for the same turn.
const GIFT_PAUSE_MIN: Nanos = Nanos::from_millis(2);

impl Queues {
    /// Whether this node or a peer has a turn for the key.
    pub fn has_turns(&self, key: KeyId) -> bool {
        self.queues.get(&key).is_some_and(|queue| queue.told.is_some() || !queue.peer_turns.is_empty())
    }

    /// Notes that a piece of a key has arrived, and schedules a new announcement of this node's turn.
    ///
    /// The peers have to hear what is still missing. The piece may not even stay here, because it may go on to an
    /// earlier turn.
    pub fn note_piece(&mut self, key: KeyId, rule: &Rule, trip: Nanos, now: Instant) {
        // Under a rate, all peers send pieces at about the same time. The announcement waits for the others to arrive.
        let pause = if rule.is_concurrency() { Nanos::ZERO } else { trip.plus(GIFT_PAUSE_MIN) };
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.repeat_by(now.plus(pause));
        }
    }
}

/// Gives this node's free tokens to the peers whose turns precede the first request here.
pub fn give(leases: &Leases, cx: &mut Context<'_>, key: KeyId, queue: &mut Queue, now: Now) {
    queue.peer_turns.retain(|turn| now.at < turn.until);
    let rank = queue.requests().next().map_or((u64::MAX, u64::MAX), |first| queue.rank(first));
    let earlier = queue.peer_turns.iter().take_while(|turn| turn.precedes(rank, cx.peers.me())).count();

    for turn in queue.peer_turns.iter_mut().take(earlier).filter(|turn| turn.want.need > Amount::ZERO) {
        let Some(peer) = cx.partner(&turn.run, &turn.rule, now.at) else { continue };
        let mut shard = cx.table().lock(key);
        let entry = entry_of(leases, cx, &mut shard, RuledKey { key, rule: &turn.rule }, now);
        if !entry.rule().is_sliced() || !cx.peers.shares_division(peer, entry.rule()) {
            return;
        }

        let (share, amount) = if entry.rule().algorithm().windowed() {
            piece_of_window(entry, turn, now)
        } else {
            piece_of_bucket(entry, turn, now)
        };
        if share > 0 {
            turn.want.need -= amount.min(turn.want.need);
            if has_window(entry.rule()) {
                turn.want.cost = turn.want.cost.saturating_sub(amount.ceil());
            }
            let piece = cut(entry, share, amount, now);
            queue_piece(cx.peers, peer, entry, KeyItem::Piece(piece), now);
        }
        if turn.want.need > Amount::ZERO {
            return;
        }
    }
}

/// Whether the rule is a rate whose tokens come back all at once.
fn has_window(rule: &Rule) -> bool {
    rule.algorithm().windowed() && !rule.is_concurrency()
}

/// The entry of a key, with current levels.
fn entry_of<'a>(
    leases: &Leases,
    cx: &Context<'_>,
    shard: &'a mut Shard,
    RuledKey { key, rule }: RuledKey<'_>,
    now: Now,
) -> &'a mut Entry {
    if rule.is_concurrency() {
        leases.slots_of(cx, shard, key, rule, now)
    } else {
        shard.entry_for_request(key, rule, now)
    }
}

/// Returns the tokens of this node's slice that a peer's turn may take, and the tokens that must stay for higher
/// priorities or for `max_delay`. The second value is scaled from this slice to the whole limit.
fn free_and_kept(entry: &Entry, turn: &PeerTurn, now: Now) -> (Amount, Amount) {
    let kept = needed(entry, Amount::ZERO, turn.reserved);
    (entry.levels(now).own - kept, kept.scaled(WHOLE, entry.slice().share().max(1)))
}

/// Returns the share and the tokens of the piece to give under a window or a concurrency limit.
///
/// Only share with unused tokens is given away. The share whose tokens this node has used stays here.
fn piece_of_window(entry: &Entry, turn: &mut PeerTurn, now: Now) -> (Share, Amount) {
    let whole = entry.rule().whole();
    let own = entry.levels(now).own;
    let (free, kept) = free_and_kept(entry, turn, now);
    if own + Amount::SLACK < entry.capacity() && !entry.rule().is_concurrency() {
        turn.next_gift = now.at.plus(entry.wait_for(own.max(Amount::ZERO) + Amount::SLACK, now));
    }
    let unused = entry.slice().share().saturating_sub(share_for(whole, entry.capacity() - own));
    let tokens = if kept > Amount::ZERO { turn.want.need.min(free) } else { turn.want.need };
    let share = share_for(whole - kept, tokens).min(unused);
    let amount = part_of(whole, share);
    if amount > Amount::ZERO { (share, amount) } else { (0, Amount::ZERO) }
}

/// The share and the tokens to give under a bucket.
fn piece_of_bucket(entry: &Entry, turn: &mut PeerTurn, now: Now) -> (Share, Amount) {
    let whole = entry.rule().whole();
    let own_share = entry.slice().share();
    let own = entry.levels(now).own;
    let (free, kept) = free_and_kept(entry, turn, now);
    let Want { cost, need, .. } = turn.want;

    // `room` is the capacity that a piece may fill at first. The rest stays empty, so that the peer's slice is not
    // full, and keeps refilling, before the turn has all its tokens.
    let room = whole - kept - Amount::tokens(cost);
    if room < Amount::tokens(cost) && own.covers(Amount::ZERO) {
        // The turn needs so much of the capacity that it gets the whole slice. But a peer that has stopped repeating
        // its turn gets nothing, because it may be dead, and the share would be out of reach.
        return if turn.is_fresh(now.at) { (own_share, own.max(Amount::ZERO)) } else { (0, Amount::ZERO) };
    }

    // Each node gives its share of the need. The turn then has its tokens at the time when one central bucket would
    // have them.
    let part = part_of(need, own_share);
    let is_pause_over = now.at >= turn.next_gift;
    let is_part_due = is_pause_over && free + free >= part;
    let is_due = free >= need || is_part_due;
    if is_due || is_pause_over {
        let pause = entry.rule().fill().time_for(entry.capacity(), if is_due { part } else { part - free });
        turn.next_gift = now.at.plus(pause.max(GIFT_PAUSE_MIN));
    }
    if !is_due || free <= Amount::ZERO {
        return (0, Amount::ZERO);
    }

    let share = share_for(room, free.min(need)).min(own_share);
    // The piece takes more tokens if the rest would not fit into the share that stays here.
    let amount = (free.min(need) + part_of(kept, share)).max(own - part_of(whole, own_share - share));
    (share, amount.min(own).min(part_of(whole, share)))
}

/// Tells the peers of this node's turn, if that has changed or is due to be repeated. `first` is the first request
/// here. Returns when this function is to be called again.
pub fn tell(
    leases: &Leases,
    cx: &mut Context<'_>,
    key: KeyId,
    queue: &mut Queue,
    first: Option<&Waiter>,
    now: Now,
) -> Instant {
    let trip = Nanos::from_millis(cx.limiter.summary().get().trip_ms.max(1).into());
    let first = first.and_then(|waiter| Some((waiter, waiter.places.iter().find(|place| place.key == key)?)));
    let first = first.filter(|(waiter, QueueEntry { rule, .. })| {
        // A request that may wait for less than the length of one turn is not announced. It would often give up before
        // the tokens come.
        let is_long = rule.is_concurrency() || waiter.wait >= trip.times(TURN_TRIPS);
        let can_borrow = cx.limiter.is_clustered() && rule.is_sliced() && !rule.rate().is_blocked_or_unlimited();
        is_long && can_borrow
    });

    let (turn, rule) = match (first.zip(queue.requests().next()), &queue.told) {
        (Some(((waiter, place), request)), told) => {
            let earliest = waiter.start.at.plus(GRACE).plus(trip.times(2));
            let is_too_early = now.at < earliest && !place.rule.is_concurrency();
            if told.is_none() && is_too_early {
                return earliest;
            }
            let turn = turn(leases, cx, queue, place, request, trip, now);
            // Under a rate, refill changes the need all the time. Such a change alone is not worth a message to all
            // peers.
            let is_same = |told: &&Told| told.want == turn.want || !place.rule.is_concurrency();
            if let Some(told) = queue.turn_of(request).filter(is_same) {
                let has_grown = has_window(&place.rule) && turn.want.cost > told.want.cost;
                let due = if has_grown { told.again.min(told.at.plus(GRACE)) } else { told.again };
                if now.at < due {
                    return due;
                }
            }
            (Some(turn), Arc::clone(&place.rule))
        }
        (None, Some(told)) => (None, Arc::clone(&told.rule)),
        (None, None) => return Instant::NEVER,
    };

    let item = match &turn {
        Some(Told { want, reserved: 0, .. }) => KeyItem::Want(*want),
        Some(Told { want, reserved, .. }) => KeyItem::WantAbove(*want, *reserved),
        None => KeyItem::Want(Want::default()),
    };
    let live: Vec<_> = cx.peers.live_members(now.at).map(|(peer, _)| peer).filter(|p| cx.peers.has_room(*p)).collect();
    for peer in live {
        cx.peers[peer].queue_for_key(key, &rule, item.clone());
    }
    queue.told = turn;
    queue.told.as_ref().map_or(Instant::NEVER, |told| told.again)
}

/// The turn that the `first` request of the queue belongs to.
fn turn(
    leases: &Leases,
    cx: &Context<'_>,
    queue: &Queue,
    QueueEntry { key, rule, .. }: &QueueEntry,
    first: &Queued,
    trip: Nanos,
    now: Now,
) -> Told {
    let known = queue.turn_of(first);
    let (reserved, since) = queue.rank(first);
    let mut last = first.ticket;
    let mut cost = first.cost;
    for request in queue.requests().skip(1).take_while(|request| request.reserved == reserved) {
        let is_in_turn = match known {
            Some(told) => told.tickets.contains(&request.ticket),
            None => !rule.is_concurrency() && rule.rate().time_for(cost + request.cost) <= trip.times(TURN_TRIPS),
        };
        if !is_in_turn {
            break;
        }
        last = request.ticket;
        cost += request.cost;
    }

    let mut shard = cx.table().lock(*key);
    let entry = entry_of(leases, cx, &mut shard, RuledKey { key: *key, rule }, now);
    let levels = entry.levels(now);
    let need = if rule.is_concurrency() {
        let need = Amount::tokens(queue.cost().min(levels.remaining()).max(cost)) - levels.own;
        if need > rounding(cx.limiter.summary().get()) { need } else { Amount::ZERO }
    } else if queue.wanted_before(cx, (reserved, since), now.at) > 0 {
        // The turn needs its whole cost, because this node's own tokens go to the earlier turns of peers.
        Amount::tokens(cost)
    } else {
        (needed(entry, Amount::tokens(cost), reserved) - levels.own).max(Amount::ZERO)
    };
    if has_window(rule) {
        // A new window has tokens for many turns. Peers must leave those for the requests behind this turn too, or they
        // would serve younger requests before they hear of the next turn.
        cost = queue.cost_of_priority(reserved).min(entry.rule().capacity()).max(cost);
    }

    let want = Want { since, cost: cost.min(COST_MAX), need };
    let again = now.at.plus(REPEAT_EVERY);
    Told { want, reserved, tickets: first.ticket..=last, rule: Arc::clone(rule), at: now.at, again }
}
