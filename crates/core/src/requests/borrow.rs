//! Searches for tokens at peers. `lend.rs` has the side of the peer that is asked.
//!
//! A *search* asks more and more peers for *pieces* of their slices, until this node's slice has enough tokens. The
//! *partners* of a node are the members that can exchange pieces with it now. A piece is in transit while it is on
//! its way between two nodes.

use std::sync::Arc;

use super::small_limits::SmallLimits;
use super::{Limiter, early};
use crate::cluster::events::Event;
use crate::cluster::wire::{KeyItem, Piece};
use crate::escrow::policy;
use crate::escrow::portion::Portion;
use crate::escrow::search::{Asked, Ending, Next, Situation};
use crate::escrow::share::{WHOLE, part_of};
use crate::escrow::throttle::{Found, SPREAD_WITHIN, Throttle};
use crate::gossip::peers::{PeerIndex, Peers, Sharers};
use crate::gossip::replication::{Replication, has_announcement, metering, reset_stage};
use crate::model::algorithm::WindowSpan;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Rule, RuledKey};
use crate::model::time::{Instant, Nanos, Now};
use crate::table::{AtStore, Entry, Levels, Shard};

/// A search under a small limit (one with fewer tokens than members) first asks the members that own the key. It also
/// asks up to this many nodes that have most recently granted tokens of the key.
const LAST_GRANTORS: usize = 5;

/// Sends the messages of searches, and handles the responses. The state of each search is in its key's entry, see
/// [`crate::escrow::Search`].
pub struct Searcher<'a> {
    peers: &'a mut Peers,
    replication: &'a Replication,
}

impl<'a> Searcher<'a> {
    pub const fn new(peers: &'a mut Peers, replication: &'a Replication) -> Self {
        Self { peers, replication }
    }

    /// Begins the searches that requests have asked for, and continues those whose responses are overdue. Also requests
    /// a recount if a search shows that a limit is small, or is small no longer.
    ///
    /// Returns the keys whose search has ended at once, for example because there is no peer to ask.
    pub fn begin_all(&mut self, limiter: &Limiter, small: &mut SmallLimits, now: Now) -> Vec<KeyId> {
        let mut keys = limiter.take_wanted();
        keys.retain(|key| {
            let mut shard = limiter.table.lock(*key);
            let Some(entry) = shard.find(*key, now) else { return false };
            entry.follow_search(now);
            if !entry.search_mut().resume(now.at) {
                self.advance(entry, now);
                return entry.search().is_idle();
            }

            let rule = Arc::clone(entry.rule());
            let sharers = self.peers.sharers(&rule, now.at);
            let portion = Arc::clone(shard.portion(&rule));
            if sharers.is_settled && small.notice(&rule, &portion, shard.catalog(), now.at) {
                self.peers.membership_mut().request_recount();
            }

            let Some(entry) = shard.find_untouched(*key) else { return false };
            if !self.ask_likely(entry, &portion, &sharers.partners, now) {
                self.advance(entry, now);
            }
            entry.search().is_idle()
        });
        keys
    }

    /// Takes in a piece that a peer has cut under `rule`. `shard` is the key's shard. Returns whether this node has
    /// kept the piece.
    ///
    /// If the piece is the response to a search, that search goes on, even if the piece is dropped.
    pub fn handle_piece(
        &mut self,
        peer: PeerIndex,
        shard: &mut Shard,
        RuledKey { key, rule }: RuledKey<'_>,
        piece: &Piece,
        now: Now,
    ) -> bool {
        // A piece is dropped unless the sender's slices come from the same recount as this node's. Its tokens are not
        // lost, because a recount makes all slices anew from the counts.
        let is_kept = self.peers.shares_division(peer, rule) && shard.is_same_division(key, rule);
        if is_kept {
            let entry = shard.entry_for(key, rule, now);
            metering::before_adding_piece(entry, piece, rule);
            let is_current = entry.follow_reset(piece.reset, reset_stage(self.peers), now);
            add_piece(entry, piece, rule, is_current, now);

            self.peers.note_piece(Event::Borrowed, peer, RuledKey { key, rule }, piece);
            if has_announcement(entry) {
                shard.note_urgent(key);
            }
            shard.note_surplus(key, now);
        }
        if let Some(entry) = shard.find(key, now)
            && let Some(left) = piece.left
        {
            let is_useful = is_kept && policy::is_useful(rule, piece.share, piece.amount);
            self.handle_response(entry, is_useful, left, now);
        }
        is_kept
    }

    /// Processes the response of a peer that still holds `left` tokens. `is_useful` says whether the response has
    /// brought a useful piece.
    ///
    /// Once the whole batch has responded or the slice has enough, the search either ends or asks more peers.
    pub fn handle_response(&mut self, entry: &mut Entry, is_useful: bool, left: Amount, now: Now) {
        entry.follow_search(now);
        let continues = self.peers.membership().continues(entry.rule());
        let reaches_all = || self.peers.sharers_if(continues, now.at).are_all_partners();
        AtStore(entry).after_peer_response(reaches_all);

        let own = entry.levels(now).own;
        if entry.search_mut().handle_response(is_useful, left, own) {
            self.advance(entry, now);
        }
    }

    /// Takes the next step of a search that waits for no response, or has enough tokens.
    fn advance(&mut self, entry: &mut Entry, now: Now) {
        let sharers = self.peers.sharers(entry.rule(), now.at);
        let situation = Situation {
            level: entry.levels(now).own,
            lacks_share: self.lacks_share(entry, now),
            total: reliable_total(entry, sharers.members, now),
            may_lag: is_fast_bucket(entry.rule()),
            partners: sharers.partners.len(),
            reaches_all: reaches_all_tokens(&sharers),
            trip: self.peers.longest_trip(sharers.partners.iter().copied()),
        };

        match entry.search_mut().advance(&situation, now.at) {
            Next::Ask => {
                let peers = self.next_peers(entry, &sharers.partners, now);
                self.ask(entry, &peers, Asked::Next, now);
            }
            Next::Wait => {}
            Next::Succeed => {
                let ending = ending(entry.rule(), &sharers, self.peers.longest_trip(self.peers.all()));
                entry.search_mut().end(ending, now.at);
            }
            Next::Fail => self.fail(entry, &sharers, situation.trip, now),
        }
    }

    /// Whether the slice has too little share to refill a large request, which is granted or still waits.
    ///
    /// Never true while a small request waits. That may be part of a burst, whose other requests need the peers' tokens.
    fn lacks_share(&self, entry: &Entry, now: Now) -> bool {
        let Levels { own, total } = entry.levels(now);
        let need = entry.search().need();
        if need > Amount::ZERO && need <= early::tenth(entry.rule()) {
            return false;
        }

        early::will_lose_refill(entry, Levels { own: own - need, total: total - need })
            && self.may_borrow_early(entry, now)
    }

    fn may_borrow_early(&self, entry: &Entry, now: Now) -> bool {
        let members = self.peers.sharer_count(entry.rule());
        early::is_worthwhile(entry, members, self.peers.longest_trip(self.peers.all()), now.at)
    }

    /// Ends the entry's search if a peer has left it without a response for so long that it counts as silent.
    pub fn time_out(&self, entry: &mut Entry, now: Instant) {
        if entry.search().unanswered_for(now).is_some_and(|time| time >= self.peers.longest_response_timeout(now)) {
            let ending = ending(entry.rule(), &self.peers.sharers(entry.rule(), now), Nanos::ZERO);
            entry.search_mut().abandon(Ending { is_unanswered: true, ..ending }, now);
        }
    }

    /// Begins the search for a key of a small limit, which has fewer tokens than the cluster has members.
    ///
    /// The key's tokens are most likely at the few members that own the key, or at the nodes that have recently granted
    /// them. Returns false if the limit is not small, or if there is no such peer to ask.
    fn ask_likely(&mut self, entry: &mut Entry, portion: &Portion, partners: &[PeerIndex], now: Now) -> bool {
        let mut names = portion.holders(entry.key(), entry.rule());
        if names.is_empty() {
            return false;
        }
        let mut cells: Vec<_> = entry.counter().cells().filter(|cell| cell.run != self.replication.own()).collect();
        cells.sort_by_key(|cell| std::cmp::Reverse(cell.changed));
        let grantors = cells.iter().filter_map(|cell| self.replication.runs().id(cell.run));
        names.extend(grantors.map(|run| &*run.node).take(LAST_GRANTORS));

        let likely = self.peers.among(partners, &names);
        if !likely.is_empty() {
            self.ask(entry, &likely, Asked::Likely, now);
        }
        !likely.is_empty()
    }

    /// Ends a search that has found too few tokens at its partners, whose longest round trip is `trip`. That may begin a
    /// throttle.
    fn fail(&self, entry: &mut Entry, sharers: &Sharers, trip: Nanos, now: Now) {
        let Levels { own, total } = entry.levels(now);
        let need = entry.search().need();
        if let Some(seen) = entry.search_mut().note_failure(reaches_all_tokens(sharers).then_some(own), now.at) {
            self.begin_throttle(entry, found(seen, total, need), trip, now.at);
        }

        // If some member seems silent, the failure does not prove that the tokens are used up. For example, after
        // this process was suspended, all peers seem silent until their messages have been read.
        let ending = Ending { is_unanswered: sharers.silent > 0, ..ending(entry.rule(), sharers, trip) };
        entry.search_mut().end(ending, now.at);
    }

    /// The partners that the entry's search asks next.
    ///
    /// Near peers come first. Far ones are asked together with them if the near ones can't have enough.
    fn next_peers(&self, entry: &Entry, partners: &[PeerIndex], now: Now) -> Vec<PeerIndex> {
        let search = entry.search();
        let longest = self.peers.longest_trip(partners.iter().copied());
        let is_near = |peer: &PeerIndex| policy::is_near(self.peers[*peer].trip().unwrap_or_default(), longest);
        let (mut near, mut far): (Vec<_>, Vec<_>) = partners.iter().copied().partition(is_near);
        for group in [&mut near, &mut far] {
            // searches for different keys begin with different peers
            let first = (entry.key().0 as usize).wrapping_add(search.turn()) % group.len().max(1);
            group.rotate_left(first);
        }
        let levels = entry.levels(now);
        let each = entry.rule().whole().as_f64() / (partners.len() + 1) as f64;
        let least = ((search.need() - levels.own).as_f64() / each) as usize;
        // the far peers are assumed to have their usual shares, with all tokens
        let in_reach = levels.total.as_f64() - each * far.len() as f64;
        let near_left = near.len().saturating_sub(search.asked());
        let batch = if near_left > 0 && in_reach >= search.need().as_f64() {
            search.batch(near.len(), self.peers.longest_trip(near.iter().copied()), least)
        } else {
            search.batch(partners.len(), longest, least.max(2 * near_left))
        };
        near.into_iter().chain(far).skip(search.asked()).take(batch).collect()
    }

    /// Starts the estimate that lets this node deny requests without a search, see `escrow/throttle.rs`. A search has
    /// just failed, and has `found` too few tokens.
    ///
    /// A window needs no estimate, because its level is exact. Nor does a bucket that refills a token for each member
    /// within a round `trip`. It has fewer searches than tokens anyway, and an estimate would be out of date at once.
    /// A bucket that [`outruns_search`] gets no new estimate either. An older one stays until it expires.
    fn begin_throttle(&self, entry: &mut Entry, found: Found, trip: Nanos, now: Instant) {
        let rule = entry.rule();
        let members = self.peers.sharer_count(rule);
        let search_time = now.since(entry.search().began());
        let is_fast = rule.rate().time_for(members as u64) <= trip || outruns_search(rule, members, search_time);
        if rule.algorithm().windowed() || is_fast {
            return;
        }
        let own = self.replication.own();
        let is_spread =
            entry.counter().cells().any(|cell| cell.run != own && now.since(cell.changed_at()) < SPREAD_WITHIN);
        let throttle = Throttle::new(entry.rule(), members, found, entry.granted(), is_spread, now);
        *entry.search_mut().throttle_mut() = Some(throttle);
    }

    /// Asks `peers` for the tokens that the entry's search needs.
    fn ask(&mut self, entry: &mut Entry, peers: &[PeerIndex], whom: Asked, now: Now) {
        let share = entry.slice().share();
        let own = entry.levels(now).own;
        let demand = self.demand_to_state(entry, now) as f32;
        // If the slice is in debt, the peers are also asked to cover the debt, apart from what the slice's own refill
        // pays soon.
        let held = if own < Amount::ZERO { (own + policy::soon(entry.rule(), share)).min(Amount::ZERO) } else { own };
        let need = (entry.search().total_need() - held).max(Amount::ZERO);
        for peer in peers {
            metering::before_ask(&mut self.peers[*peer], entry);
            self.peers[*peer].queue_for_key(entry.key(), entry.rule(), KeyItem::Ask { demand, share, need });
        }
        // A waiting request is retried `overdue_after` after its arrival, which was a moment ago. Subtract a
        // millisecond, so that the responses are already overdue at that retry.
        let overdue =
            policy::overdue_after(self.peers.longest_trip(peers.iter().copied())).since(Nanos::from_millis(1));
        entry.search_mut().note_asked(peers.len(), whom, overdue, now.at);
    }

    /// The demand that the entry's search tells the peers.
    fn demand_to_state(&self, entry: &Entry, now: Now) -> f64 {
        // A repeated search states no demand. The peers then give up the tokens that they keep for their own requests.
        if entry.search().has_repeated() {
            return 0.0;
        }

        // a key counts as quiet soon after a large request, and the peers would then lend no share to refill it
        let is_early = entry.search().need() == Amount::ZERO && self.may_borrow_early(entry, now);
        let demand = entry.slice().demand;
        if is_early || self.lacks_share(entry, now) { demand.recent(now.at) } else { demand.rate(now.at) }
    }
}

/// Whether this node and its partners hold all tokens. A silent member may hold some, and during a recount some are in no
/// slice.
const fn reaches_all_tokens(sharers: &Sharers) -> bool {
    sharers.are_all_partners() && sharers.is_settled
}

fn ending(rule: &Rule, sharers: &Sharers, trip: Nanos) -> Ending {
    let longest_pause = policy::longest_pause(rule, sharers.members);
    Ending { trip, longest_pause, is_incomplete: !sharers.is_settled, is_unanswered: false }
}

/// The tokens from which a throttle begins. A failed search for `need` tokens has `seen` some, and the key's level is
/// `total`.
fn found(seen: Amount, total: Amount, need: Amount) -> Found {
    // If less than one token is left, the level is accurate enough to use. Unlike the peers' responses, it also
    // includes the fractions of a token that are in transit.
    let unseen = if total < need && need <= Amount::TOKEN { total - seen } else { Amount::ZERO };
    Found { seen, unseen: unseen.max(Amount::ZERO) }
}

/// Whether a bucket refills too fast for a throttle, if a search takes `search_time`. It does if it gains a quarter of
/// its capacity in that time, and half a token for each member.
///
/// Slices would overflow while their nodes hold back searches, and `bounded` would seldom get to overdraw. On 50 nodes,
/// a throttle wastes up to 3 % of a limit of 1000/s with a burst of 100, and saves only 15 % of the messages.
fn outruns_search(rule: &Rule, members: usize, search_time: Nanos) -> bool {
    rule.rate().time_for(rule.capacity().max(2 * members as u64)) <= search_time.times(4)
}

fn is_fast_bucket(rule: &Rule) -> bool {
    !rule.is_slow() && !rule.algorithm().windowed()
}

/// The key's level after a round of its search. `None` if it is not reliable enough to ask again for.
///
/// The peers have reported their grants with their responses. So the level of a window or a slow limit is right.
///
/// The level of a fast bucket can be too low. It stays full until a grant is reported, and discards the refill meanwhile.
/// The responses then show more. Under overload, the level drifts above what the slices hold, because pieces in transit
/// are not refilled. So there is no figure if a search has failed lately. Nor is there one for a busy bucket that
/// [`outruns_search`]: its level stays nearly full under any load.
fn reliable_total(entry: &Entry, members: usize, now: Now) -> Option<Amount> {
    let rule = entry.rule();
    let total = entry.levels(now).total;
    if !is_fast_bucket(rule) {
        return Some(total);
    }

    let search = entry.search();
    let granted = entry.counter().cells().map(|cell| cell.counted.granted).fold(0, u64::saturating_add);
    let is_busy = granted / 2 > rule.capacity();
    let remains_full = is_busy && outruns_search(rule, members, now.at.since(search.began()));
    (search.is_calm(rule, now.at) && !remains_full).then_some(total)
}

/// Adds a piece to this node's slice. `of` is the key's rule at the sender. `is_current` is false if the piece was cut
/// before the key's last reset.
fn add_piece(entry: &mut Entry, piece: &Piece, of: &Rule, is_current: bool, now: Now) {
    let before = entry.slice().share();
    let share = piece.share.min(WHOLE - before);
    // While a limit is being changed, the sender may have another capacity than this node. So carry over how many of
    // the piece's tokens are used, and not how many are left.
    let used = if is_current { (part_of(of.whole(), share) - piece.amount).max(Amount::ZERO) } else { Amount::ZERO };
    let stamp = if entry.rule().has_same_parts(of) { piece.stamp } else { 0 };
    if is_current {
        entry.merge_window(WindowSpan(stamp), now);
    }
    entry.add_to_slice(now, share, part_of(entry.rule().whole(), share) - used, stamp);
    debug_assert_eq!(
        entry.slice().share(),
        before.saturating_add(piece.share).min(WHOLE),
        "a slice gains the piece's share"
    );
    entry.note_old_debt(of, now);
}
