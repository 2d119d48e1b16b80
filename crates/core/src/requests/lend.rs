//! Gives pieces of this node's slices to peers that ask, and returns the shares that this node has borrowed.
//!
//! A *piece* is some share of a key's limit, together with tokens that fit into it. A node's usual share is the one
//! that the last recount has given it. Any share beyond that is borrowed.

use std::sync::Arc;

use super::early;
use crate::cluster::events::Event;
use crate::cluster::wire::{KeyItem, Piece};
use crate::escrow::policy::{self, Ask, Giver};
use crate::escrow::share::{Share, part_of, share_for};
use crate::gossip::peers::{Link, PeerIndex, Peers};
use crate::gossip::replication::{Replication, metering};
use crate::model::algorithm::DEBT_MAX;
use crate::model::amount::Amount;
use crate::model::limit::RuledKey;
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Shard, Table};

/// Responds to the searches of peers.
pub struct Lender<'a> {
    pub peers: &'a mut Peers,
    pub replication: &'a mut Replication,
}

impl Lender<'_> {
    /// Responds to a peer that asks for tokens of a key. `rule` is the key's rule at the peer, and `shard` is the key's
    /// shard.
    ///
    /// `has_turns` says whether requests wait for the key and the nodes serve them in order of arrival, see
    /// `requests/queues/turns.rs`. If so, the peer gets nothing while a request that need not leave a reserve waits.
    ///
    /// If the two nodes can exchange pieces, the key gets an entry if it has none. Its unreported grants are then reported
    /// before the response.
    pub fn handle_ask(
        self,
        peer: PeerIndex,
        shard: &mut Shard,
        RuledKey { key, rule }: RuledKey<'_>,
        ask: Ask,
        has_turns: bool,
        now: Now,
    ) {
        let Self { peers, replication } = self;
        if !peers.shares_division(peer, rule) {
            // The two nodes can't exchange pieces, because a recount is under way or has reached only one of them. Respond
            // anyway, or the peer's search would stall until it times out.
            return peers[peer].queue_for_key(key, rule, KeyItem::Nothing { left: Amount::AMPLE });
        }

        // the peer needs the latest grants to tell its caller when to retry
        if shard.entry_for_request(key, rule, now).unreported().granted > 0 {
            replication.report_key(peers, shard, key, now);
        }

        // While requests wait for the key, free tokens go to the oldest of them, and not to a peer that asks. Waiting
        // requests that must leave a reserve are ignored here, because the peer's request may have a higher priority.
        let is_queued = has_turns && shard.queued().before(key, 0) > 0;
        let claimed = Amount::tokens(shard.queued().claimed(key));
        let is_same_division = shard.is_same_division(key, rule);
        let entry = shard.entry_for(key, rule, now);

        // the key's rule may differ from the peer's in whether it continues
        let is_apart = !is_same_division || !peers.shares_division(peer, entry.rule());
        let response = if is_queued || is_apart || must_keep_share(entry, peers, now) {
            KeyItem::Nothing { left: entry.levels(now).own.max(-DEBT_MAX) }
        } else {
            give(entry, &peers[peer], peers.me(), ask, claimed, now)
        };
        queue_piece(peers, peer, entry, response, now);
    }
}

/// Whether the slice of a bucket has a larger debt than an overdraft explains.
///
/// A piece can't carry a debt. So if the share left, it would refill elsewhere, and nothing would pay the debt.
fn must_keep_share(entry: &Entry, peers: &Peers, now: Now) -> bool {
    let rule = entry.rule();
    let is_sliced_bucket = rule.is_sliced() && !rule.algorithm().windowed();
    is_sliced_bucket && !entry.slice().level(rule, now).covers(-policy::overdraft(rule, peers.debtors()))
}

/// Queues an `item` that may have a piece of `entry`.
pub fn queue_piece(peers: &mut Peers, peer: PeerIndex, entry: &Entry, item: KeyItem, now: Now) {
    if let KeyItem::Piece(piece) = &item {
        debug_assert!(peers.shares_division(peer, entry.rule()), "a piece never leaves its division");
        debug_assert!(!must_keep_share(entry, peers, now), "a slice in debt lends no share");
        peers.note_piece(Event::Lent, peer, RuledKey { key: entry.key(), rule: entry.rule() }, piece);
    }
    metering::before_piece(&mut peers[peer], entry, now);
    peers[peer].queue_for_key(entry.key(), entry.rule(), item);
}

/// Returns the borrowed shares that this node does not need. The shares of entries that are `in_use` stay.
pub fn return_shares(peers: &mut Peers, table: &Table, in_use: impl Fn(&Entry) -> bool, now: Now) {
    // Shares travel around a ring of all members that share the limit. While one is out of reach, none are returned,
    // because they may belong to that member.
    let ring_if = |continues| {
        let sharers = peers.sharers_if(continues, now.at);
        let next = peers.next_of(&sharers.partners).filter(|_| sharers.are_all_partners())?;
        Some((sharers.partners, next))
    };
    let continuing = ring_if(true);
    let others = ring_if(false);
    if continuing.is_none() && others.is_none() {
        return;
    }

    for mut shard in table.each_shard() {
        shard.return_surplus(now, |entry, portion| {
            let ring = if peers.membership().continues(entry.rule()) { &continuing } else { &others };
            let Some((partners, next)) = ring else { return false };

            let usual = portion.share(entry.key(), entry.rule());
            let holders = portion.holders(entry.key(), entry.rule());
            let next = if holders.is_empty() { Some(*next) } else { peers.next_of(&peers.among(partners, &holders)) };
            if entry.slice().share() <= usual || in_use(entry) {
                return true;
            }
            pass_on(peers, entry, usual, next, now)
        });
    }
}

/// Gives back the share that this node has beyond its `usual` share and does not need. Returns false if this node must
/// try again soon.
///
/// Nodes don't remember from whom they have borrowed. So the piece goes to the `next` member in a ring, and each member
/// passes it on until it reaches one with less than its usual share.
fn pass_on(peers: &mut Peers, entry: &mut Entry, usual: Share, next: Option<PeerIndex>, now: Now) -> bool {
    let rule = Arc::clone(entry.rule());
    let share = entry.slice().share();
    let own = entry.slice().level(&rule, now);
    let total = entry.levels(now).total;
    let kept = share_to_keep(peers, entry, own, now);
    let can_spare = kept < share && entry.search().is_idle() && !must_keep_share(entry, peers, now);
    let receiver = if can_spare { next } else { None };
    let Some(peer) = receiver else {
        // Nothing can be returned now. If this limit keeps borrowed shares for long anyway, the next sweep of the table
        // retries soon enough.
        return policy::return_after(&rule, peers.sharer_count(&rule)) > Nanos::SECOND;
    };

    let (share, tokens) = if rule.algorithm().windowed() && !own.covers(entry.slice().capacity(&rule)) {
        // In a window, the share that belongs to used tokens stays here until the window ends. Of the unused tokens,
        // this node keeps its usual part, or what its demand needs if that is more. It passes on the rest, which peers
        // could not reach if this node fell silent.
        let tokens = own - part_of(total.max(Amount::ZERO), usual).max(part_of(rule.whole(), kept));
        if tokens < Amount::TOKEN { (0, Amount::ZERO) } else { (share_for(rule.whole(), tokens), tokens) }
    } else {
        let spare = share - kept.max(usual);
        (spare, own.max(Amount::ZERO).scaled(spare, share).min(part_of(rule.whole(), spare)))
    };

    if share > 0 {
        let piece = cut(entry, share, tokens, now);
        queue_piece(peers, peer, entry, KeyItem::Piece(piece), now);
    }
    true
}

/// How much of its share this node needs, if its slice holds `own` tokens.
fn share_to_keep(peers: &Peers, entry: &Entry, own: Amount, now: Now) -> Share {
    let rule = entry.rule();
    let slice = entry.slice();
    let members = peers.sharer_count(rule);

    let is_fast_and_large = !rule.is_slow() && !policy::is_small(rule, members);
    if is_fast_and_large && early::applies(entry, members, peers.longest_trip(peers.all()), now.at) {
        policy::to_keep_for_refill(rule, slice.share(), &slice.demand, now.at)
    } else {
        policy::to_keep(rule, slice.share(), own, &slice.demand, members, now.at)
    }
}

/// The response to a peer that asks for tokens. Requests that wait here have `claimed` that many.
fn give(entry: &mut Entry, link: &Link, me: &str, ask: Ask, claimed: Amount, now: Now) -> KeyItem {
    if !entry.rule().is_sliced() {
        return KeyItem::Nothing { left: Amount::ZERO };
    }

    let key = entry.key();
    let own = entry.levels(now).own;
    let trip = link.trip().unwrap_or_default();
    let is_short = entry.search().is_short(own, now.at);

    // If two nodes search for the same last tokens, one must give its own to the other, or neither gets enough. The
    // node with the lower rank does, unless its own refill brings the tokens soon.
    let need = if entry.rule().is_slow() { entry.search().need().max(Amount::TOKEN) } else { Amount::TOKEN };
    let is_far = entry.wait_for(need, now) > policy::FAR_TOKEN.max(trip.times(8));
    let gives_last = is_far && policy::rank(key, me) < policy::rank(key, link.node());

    // While a request waits for this node's own search, a gap in the requests does not mean that the demand here has
    // ended.
    let ended = if is_short && !entry.search().is_idle() { 0.0 } else { entry.slice().demand.ended(now.at) };
    let demand = entry.slice().demand.recent(now.at);
    let is_paused = entry.search().throttle().is_some_and(|throttle| throttle.is_paused(now.at));

    // A batch may have this key's tokens, and wait for those of another key. It keeps them, or two batches at different
    // nodes would exchange their keys for ever.
    let kept = if is_short { Amount::ZERO } else { claimed.min(own.max(Amount::ZERO)) };
    let share = entry.slice().share().saturating_sub(share_for(entry.rule().whole(), kept));
    let giver = Giver { demand, ended, share, level: own - kept, trip, is_short, gives_last, is_paused };
    match policy::to_give(entry.rule(), &giver, &ask) {
        (0, _) => KeyItem::Nothing { left: own.max(-DEBT_MAX) },
        (share, amount) => {
            let piece = cut(entry, share, amount, now);
            KeyItem::Piece(Piece { left: Some(entry.levels(now).own.max(-DEBT_MAX)), ..piece })
        }
    }
}

/// Cuts a piece off this node's slice.
pub fn cut(entry: &mut Entry, share: Share, amount: Amount, now: Now) -> Piece {
    let before = entry.slice().share();
    let stamp = entry.cut_from_slice(now, share, amount);
    debug_assert_eq!(entry.slice().share() + share, before, "a piece has the share that its slice has lost");

    Piece { share, amount, stamp, reset: entry.reset().mark_to_send(now.at), left: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::escrow::Steps;
    use crate::escrow::share::WHOLE;
    use crate::gossip::peers::tests::{alone, at};
    use crate::model::key::KeyId;
    use crate::model::limit::{Accuracy, Algorithm, Origin, Rule, RuleSpec};

    /// Whether half of 100/h must stay at its node if it is `debt` tokens in debt.
    fn stays(algorithm: Algorithm, accuracy: Accuracy, debt: u64) -> bool {
        let spec = RuleSpec { accuracy, ..RuleSpec::new(algorithm, "100/h".parse().expect("a rate")) };
        let rule = Arc::new(Rule::new("api", Origin::Configured, spec).expect("a rule"));
        let mut entry = Entry::new(KeyId(1), rule, WHOLE / 2, &Steps::new(WHOLE / 2), at(0));
        entry.add_to_slice(at(0), 0, -Amount::tokens(50 + debt), 0);

        must_keep_share(&entry, &alone(), at(0))
    }

    #[test]
    fn only_a_sliced_bucket_with_a_debt_beyond_its_overdraft_must_keep_its_share() {
        assert_eq!([0, 1].map(|debt| stays(Algorithm::TokenBucket, Accuracy::Strict, debt)), [false, true]);
        assert_eq!([5, 6].map(|debt| stays(Algorithm::TokenBucket, Accuracy::default(), debt)), [false, true]);

        assert!(!stays(Algorithm::FixedWindow, Accuracy::Strict, 6));
        assert!(!stays(Algorithm::TokenBucket, Accuracy::Gossip, 6));
    }
}
