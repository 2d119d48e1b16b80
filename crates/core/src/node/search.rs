//! Searches for tokens at peers, and gives pieces to peers that search.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::cluster::Cluster;
use super::{Node, Outbox};
use crate::algorithm::Span;
use crate::amount::Amount;
use crate::key::KeyId;
use crate::limit::Rule;
use crate::link::Link;
use crate::link::wire::{KeyItem, Piece};
use crate::slice::policy::{self, Ask, Giver};
use crate::slice::portion::Portion;
use crate::slice::share::{Share, WHOLE, part_of, share_for};
use crate::table::{Entry, Levels};
use crate::time::{Instant, Nanos, Now};

/// How many of the nodes that have last granted under a key of a small limit are asked together with its holders.
const LAST_GRANTORS: usize = 5;

impl Node {
    /// Whether a request lacks tokens that peers may have. The caller must then call [`Self::ask_peers`] at once.
    #[must_use]
    #[inline]
    pub fn needs_peers(&self) -> bool {
        self.has_wanted.load(Relaxed)
    }

    /// Asks peers for the tokens that requests here lack.
    pub fn ask_peers(&self, now: Now, outbox: &mut impl Outbox) {
        let mut cluster = self.cluster.lock();
        self.has_wanted.store(false, Relaxed);
        let wanted = std::mem::take(&mut *self.wanted.lock());
        let partners = cluster.partners(now.at);
        let mut over = Vec::new();
        for key in wanted {
            let mut shard = self.shard(key).lock();
            let (portion, catalog) = (Arc::clone(shard.portion()), Arc::clone(&shard.catalog));
            let Some(entry) = shard.find(key, now) else { continue };
            cluster.notice_capacity(&entry.rule, &portion, &catalog);
            entry.search_mut().begin(now.at);
            if !cluster.ask_likely(entry, &portion, &partners, now) && !cluster.ask_some(entry, &partners, now) {
                over.push(key);
            }
        }
        cluster.send_due(now, |to, bytes| outbox.send(to, bytes));
        drop(cluster);
        // without a peer to ask, the requests can be decided now
        self.retry_keys(&over, now, outbox);
    }

    /// Requests tokens from peers if this node's slice is in debt.
    pub(super) fn cover_debt(&self, entry: &mut Entry, now: Now) {
        let is_in_debt = entry.rule.is_sliced() && !entry.slice.level(&entry.rule, now).covers(Amount::ZERO);
        // the debt of a concurrency limit ends with its leases
        if is_in_debt && !entry.rule.is_concurrency() && self.config.clustered && entry.search().may_begin(now.at) {
            self.request_search(entry, Amount::ZERO, now.at);
        }
    }

    /// Requests a search for `need` tokens at the peers, which [`Node::ask_peers`] begins.
    pub(super) fn request_search(&self, entry: &mut Entry, need: Amount, now: Instant) {
        let (key, is_slow, search) = (entry.key, entry.rule.is_slow(), entry.search_mut());
        if search.is_incomplete && !self.standing().is_recounting {
            search.forget_results();
        }
        if search.is_over(now) {
            return;
        }
        // under a fast limit, a refused request can retry sooner than a second round would end
        search.has_grown |= is_slow && search.asked > 0 && need > search.need;
        search.need = search.need.max(need);
        if search.asked == 0 && !std::mem::replace(&mut search.is_due, true) {
            self.wanted.lock().push(key);
            self.has_wanted.store(true, Relaxed);
        }
    }
}

impl Cluster {
    /// Processes a peer's response to a search. If tokens are still missing, the search asks more peers.
    pub(super) fn answered(&mut self, entry: &mut Entry, is_useful: bool, left: Amount, now: Now) {
        let level = entry.levels(now).own;
        let search = entry.search_mut();
        search.open = search.open.saturating_sub(1);
        search.found |= is_useful;
        search.left += left;
        if search.open > 0 || search.asked == 0 {
            return;
        }
        if search.found && level.covers(search.need) {
            (search.need, search.seen) = (Amount::ZERO, None);
            self.end_search(entry, self.longest_trip(0..self.links.len()), now.at);
        } else {
            if std::mem::take(&mut search.is_narrow) {
                (search.asked, search.left, search.has_grown) = (0, Amount::ZERO, false);
            }
            self.ask_some(entry, &self.partners(now.at), now);
        }
    }

    /// Begins the search for a key of a small limit. Its tokens are most likely at its holders, or at the nodes that
    /// have borrowed them. Returns false if there is no such peer to ask.
    fn ask_likely(&mut self, entry: &mut Entry, portion: &Portion, partners: &[usize], now: Now) -> bool {
        let mut names = portion.holders(entry.key, &entry.rule);
        if names.is_empty() {
            return false;
        }
        let mut slots: Vec<_> = entry.slots().iter().filter(|slot| slot.run != self.own).collect();
        slots.sort_by_key(|slot| std::cmp::Reverse(slot.changed));
        names.extend(slots.iter().filter_map(|slot| self.runs.id(slot.run)).map(|run| &*run.node).take(LAST_GRANTORS));
        let places = self.among(partners, &names);
        entry.search_mut().is_narrow = !places.is_empty();
        self.ask(entry, &places, now);
        !places.is_empty()
    }

    /// Those of the links whose nodes have one of these names.
    pub(super) fn among(&self, places: &[usize], names: &[&str]) -> Vec<usize> {
        places.iter().copied().filter(|place| names.contains(&&*self.links[*place].replica.node)).collect()
    }

    /// Asks the next peers of a search. If none is left, ends the search and returns false.
    fn ask_some(&mut self, entry: &mut Entry, partners: &[usize], now: Now) -> bool {
        let (key, whole, Levels { own: level, total }) = (entry.key, entry.rule.whole(), entry.levels(now));
        // a silent member may hold tokens, and so may no member during a recount
        let are_all = partners.len() + 1 == self.membership.members() && self.membership.is_settled();
        // the peers have sent their counts, so tokens that these leave were on their way between other nodes
        let need = entry.search().need;
        let is_missed = entry.rule.is_slow() && are_all && need > level.max(Amount::ZERO) && total.covers(need);
        let (search, trip) = (entry.search_mut(), self.longest_trip(partners.iter().copied()));
        if usize::from(search.asked) >= partners.len()
            && (std::mem::take(&mut search.has_grown) || is_missed && search.repeat())
        {
            (search.asked, search.left) = (0, Amount::ZERO);
        }
        let each = whole.as_f64() / (partners.len() + 1) as f64;
        let batch = search.batch(partners.len(), trip, ((search.need - level).as_f64() / each) as usize);
        if batch == 0 {
            let seen = if are_all { level + search.left } else { Amount::MAX };
            search.held = search.seen.replace(seen).map_or(Amount::MAX, |before| before.max(seen));
            self.end_search(entry, trip, now.at);
            return false;
        }
        // searches for different keys begin with different peers
        let first = (key.0 as usize).wrapping_add(usize::from(search.turn)).wrapping_add(usize::from(search.asked));
        let places: Vec<usize> = (0..batch).map(|i| partners[first.wrapping_add(i) % partners.len()]).collect();
        self.ask(entry, &places, now);
        true
    }

    /// Asks these peers for what the entry's search needs.
    fn ask(&mut self, entry: &mut Entry, places: &[usize], now: Now) {
        let (key, rule, share) = (entry.key, Arc::clone(&entry.rule), entry.slice.share());
        let (demand, level) = (entry.slice.demand.rate(now.at), entry.levels(now).own);
        let search = entry.search_mut();
        // the need includes a debt, unless refill covers it soon
        let held = if level < Amount::ZERO { (level + policy::soon(&rule, share)).min(Amount::ZERO) } else { level };
        let need = (search.need - held).max(Amount::ZERO);
        for place in places {
            self.queue(*place, key, &rule, KeyItem::Ask { demand: demand as f32, share, need });
        }
        let batch = u16::try_from(places.len()).unwrap_or(u16::MAX);
        (search.asked, search.open) = (search.asked.saturating_add(batch), batch);
    }

    pub(super) fn end_search(&self, entry: &mut Entry, trip: Nanos, now: Instant) {
        let longest = policy::longest_pause(&entry.rule, self.membership.members());
        entry.search_mut().end(now, trip, longest);
        entry.search_mut().is_incomplete = !self.membership.is_settled();
    }

    /// Whether the slice of a concurrency limit pays for a lease, or a request waits for it.
    fn is_leased(&self, key: KeyId) -> bool {
        let paid = self.leasing.leases.paid(key, self.membership.division(), WHOLE);
        paid > Amount::ZERO || self.leasing.queues.contains_key(&key)
    }

    /// Gives back a borrowed share that this node does not need, beyond its `usual` one. The `next` member receives it,
    /// and passes it on until a member has less than its own share. Returns false if this node must try again soon.
    pub(super) fn pass_on(&mut self, entry: &mut Entry, usual: Share, next: Option<usize>, now: Now) -> bool {
        let (rule, share) = (Arc::clone(&entry.rule), entry.slice.share());
        if share <= usual || rule.is_concurrency() && self.is_leased(entry.key) {
            return true;
        }
        let (level, total) = (entry.slice.level(&rule, now), entry.levels(now).total);
        let used = policy::to_keep(&rule, share, level, &entry.slice.demand, self.membership.members(), now.at);
        let Some(place) = next.filter(|_| used < share && entry.search().is_idle()) else {
            // a sweep is soon enough for a share that is kept for long
            return policy::return_after(&rule, self.membership.members()) > Nanos::SECOND;
        };
        let (share, tokens) = if rule.algorithm().windowed() && !level.covers(entry.slice.capacity(&rule)) {
            // Used tokens of a window stay here until the window ends. This node keeps its own part of what is left and
            // passes on the rest, which would be out of reach while it is silent.
            let tokens = level - part_of(total.max(Amount::ZERO), usual).max(part_of(rule.whole(), used));
            if tokens < Amount::TOKEN { (0, Amount::ZERO) } else { (share_for(rule.whole(), tokens), tokens) }
        } else {
            let spare = share - used.max(usual);
            (spare, level.max(Amount::ZERO).scaled(spare, share).min(part_of(rule.whole(), spare)))
        };
        if share > 0 {
            let piece = cut(entry, share, tokens, now);
            self.queue(place, entry.key, &rule, KeyItem::Piece(piece));
        }
        true
    }
}

/// The response to a peer that asks for tokens.
pub(super) fn give(entry: &mut Entry, link: &Link, me: &str, ask: Ask, now: Now) -> KeyItem {
    if !entry.rule.is_sliced() {
        return KeyItem::Nothing { left: Amount::ZERO };
    }
    let (key, level, trip) = (entry.key, entry.levels(now).own, link.channel.trip().unwrap_or_default());
    let is_short = entry.search().is_short(level, now.at);
    // of two nodes that search for the same last tokens, one must give its own to the other
    let need = if entry.rule.is_slow() { entry.search().need.max(Amount::TOKEN) } else { Amount::TOKEN };
    let is_far = entry.wait_for(need, now) > policy::FAR_TOKEN.max(trip.times(8));
    let gives_last = is_far && policy::rank(key, me) < policy::rank(key, &link.replica.node);
    // demand has not ended while a request waits for this node's search
    let ended = if is_short && !entry.search().is_idle() { 0.0 } else { entry.slice.demand.ended(now.at) };
    let demand = entry.slice.demand.recent(now.at);
    let own = Giver { demand, ended, share: entry.slice.share(), level, trip, is_short, gives_last };
    match policy::to_give(&entry.rule, &own, &ask) {
        (0, _) => KeyItem::Nothing { left: level },
        (share, amount) => {
            let piece = cut(entry, share, amount, now);
            KeyItem::Piece(Piece { left: Some(entry.levels(now).own), ..piece })
        }
    }
}

/// Cuts a piece off this node's slice.
pub(super) fn cut(entry: &mut Entry, share: Share, amount: Amount, now: Now) -> Piece {
    let stamp = entry.slice.cut(&entry.rule, now, share, amount);
    Piece { share, amount, stamp, reset: entry.reset_mark(now), left: None }
}

/// Adds a piece to this node's slice. Its sender has the rule `of`. `is_current` is false if it precedes a reset.
pub(super) fn take_piece(entry: &mut Entry, piece: &Piece, of: &Rule, is_current: bool, now: Now) {
    let share = piece.share.min(WHOLE - entry.slice.share());
    // while a limit is being changed, the sender may have another capacity, and used tokens must stay used
    let used = if is_current { (part_of(of.whole(), share) - piece.amount).max(Amount::ZERO) } else { Amount::ZERO };
    let stamp = if entry.rule.has_same_parts(of) { piece.stamp } else { 0 };
    if is_current {
        entry.merge_window(Span(stamp), now);
    }
    entry.slice.add(&entry.rule, now, share, part_of(entry.rule.whole(), share) - used, stamp);
}
