//! Searches for tokens at peers, and gives tokens to peers that search.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Node, Outbox};
use crate::algorithm::TOKEN;
use crate::entry::{Entry, KeyId, SLACK};
use crate::link::Link;
use crate::links::Links;
use crate::policy::{self, Ask, Giver};
use crate::share::{Share, part_of, share_for};
use crate::table::Shard;
use crate::time::{Nanos, Now};
use crate::wire::KeyItem;

impl Node {
    /// Whether a request lacks tokens that peers may have. The caller must then call [`Self::ask_peers`] at once.
    #[must_use]
    #[inline]
    pub fn needs_peers(&self) -> bool {
        self.pressed.load(Relaxed)
    }

    /// Asks peers for the tokens that requests here lack.
    pub fn ask_peers(&self, now: Now, outbox: &mut impl Outbox) {
        let mut links = self.links.lock();
        self.pressed.store(false, Relaxed);
        let wanted = std::mem::take(&mut *self.wanted.lock());
        let partners = links.partners(now.at);
        let mut over = Vec::new();
        for key in wanted {
            let mut shard = self.shard(key).lock();
            let Some(entry) = shard.find(key) else { continue };
            if let Some(shared) = &mut entry.shared {
                (shared.search.is_due, shared.search.began) = (false, now.at);
            }
            if !ask_some(entry, &mut links, &partners, now) {
                over.push(key);
            }
        }
        self.send_all(&mut links, now, outbox);
        drop(links);
        // without a peer to ask, the requests can be decided now
        self.retry_keys(&over, now, outbox);
    }

    /// Processes a peer's response to a search. If tokens are still missing, the search asks more peers.
    pub(super) fn answered(
        &self,
        shard: &mut Shard,
        links: &mut Links,
        key: KeyId,
        is_useful: bool,
        left: i64,
        now: Now,
    ) {
        let Some(entry) = shard.find(key) else { return };
        let level = entry.levels(now).own;
        let Some(shared) = &mut entry.shared else { return };
        let longest = policy::longest_pause(&entry.rule, links.list.members().count());
        let search = &mut shared.search;
        search.open = search.open.saturating_sub(1);
        search.found |= is_useful;
        search.left = search.left.saturating_add(left);
        if search.open > 0 || search.asked == 0 {
            return;
        }
        let is_enough = search.found && level + SLACK >= search.need;
        if is_enough {
            let trip = links.all.iter().filter_map(|link| link.trip).max().unwrap_or_default();
            (search.need, search.seen) = (0, None);
            search.end(now.at, trip, longest);
        } else {
            let partners = links.partners(now.at);
            ask_some(entry, links, &partners, now);
        }
    }
}

/// Asks the next peers of a search. If none is left, ends the search and returns false.
fn ask_some(entry: &mut Entry, links: &mut Links, partners: &[usize], now: Now) -> bool {
    let (key, rule, share) = (entry.key, Arc::clone(&entry.rule), entry.share);
    let (demand, level) = (entry.demand.rate(now.at), entry.levels(now).own);
    let Some(shared) = &mut entry.shared else { return false };
    let longest = policy::longest_pause(&rule, links.list.members().count());
    let search = &mut shared.search;
    let trip = partners.iter().filter_map(|place| links.all[*place].trip).max().unwrap_or_default();
    let each = (rule.whole() / i64::try_from(partners.len() + 1).unwrap_or(i64::MAX)).max(1);
    let least = usize::try_from((search.need - level).max(0) / each).unwrap_or(usize::MAX);
    let batch = search.batch(partners.len(), trip, least);
    if batch == 0 {
        // a silent member may hold tokens
        let are_all = partners.len() + 1 == links.list.members().count();
        let seen = if are_all { level.saturating_add(search.left) } else { i64::MAX };
        search.held = search.seen.replace(seen).map_or(i64::MAX, |before| before.max(seen));
        search.end(now.at, trip, longest);
        return false;
    }
    // searches for different keys begin with different peers
    let first = (key.0 as usize).wrapping_add(usize::from(search.turn)).wrapping_add(usize::from(search.asked));
    // the need includes a debt, unless refill covers it soon
    let held = if level < 0 { (level + policy::soon(&rule, share)).min(0) } else { level };
    let need = search.need.saturating_sub(held).max(0);
    for place in (0..batch).map(|i| partners[first.wrapping_add(i) % partners.len()]) {
        let ask = KeyItem::Ask { demand: demand as f32, share, need };
        links.all[place].queue_for_key(key, &rule, ask);
    }
    let batch = u16::try_from(batch).unwrap_or(u16::MAX);
    (search.asked, search.open) = (search.asked.saturating_add(batch), batch);
    true
}

/// The response to a peer that asks for tokens.
pub(super) fn give(entry: &mut Entry, link: &Link, me: &str, ask: Ask, now: Now) -> KeyItem {
    let (key, level) = (entry.key, entry.levels(now).own);
    if !entry.rule.is_sliced() {
        return KeyItem::Nothing { left: 0 };
    }
    let search = entry.shared.as_ref().map(|shared| *shared.search).unwrap_or_default();
    let is_short = search.is_short(level, now.at);
    let trip = link.trip.unwrap_or_default();
    // of two nodes that search for the same last tokens, one must give its own to the other
    let next = entry.own.wait_for(&entry.rule, entry.capacity(), now, TOKEN);
    let gives_last =
        next > policy::FAR_TOKEN.max(trip.times(8)) && policy::rank(key, me) < policy::rank(key, &link.replica.node);
    let (demand, ended) = (entry.demand.recent(now.at), entry.demand.ended(now.at));
    let own = Giver { demand, ended, share: entry.share, level, trip, is_short, gives_last };
    let (share, amount) = policy::to_give(&entry.rule, &own, &ask);
    if share == 0 {
        return KeyItem::Nothing { left: level };
    }
    cut(entry, share, amount, true, now)
}

/// Gives back a borrowed share that this node does not need. The `next` member receives it, and passes it on until a
/// member has less than its own share. Returns false if this node must try again later.
pub(super) fn pass_on(entry: &mut Entry, links: &mut Links, next: Option<usize>, now: Now) -> bool {
    let (due_share, share, whole) = (links.due_share(), entry.share, entry.rule.whole());
    if !entry.rule.is_sliced() || share <= due_share {
        return true;
    }
    let levels = entry.levels(now);
    let members = links.list.members().count();
    let used = policy::to_keep(&entry.rule, share, levels.own, &entry.demand, members, now.at);
    let is_idle = entry.shared.as_ref().is_none_or(|shared| shared.search.is_idle());
    let Some(place) = next.filter(|_| used < share && is_idle) else { return false };
    let (share, tokens) = if entry.rule.algorithm().windowed() && levels.own + SLACK < entry.capacity() {
        // Used tokens of a window stay here until the window ends. This node keeps its own part of what is left and
        // passes on the rest, which would be lost if it crashed.
        let own = part_of(levels.total.max(0), due_share).max(part_of(whole, used));
        let tokens = levels.own - own;
        if tokens < TOKEN { (0, 0) } else { (share_for(whole, tokens), tokens) }
    } else {
        let spare = share - used.max(due_share);
        (spare, (i128::from(levels.own.max(0)) * i128::from(spare) / i128::from(share)) as i64)
    };
    if share > 0 {
        let piece = cut(entry, share, tokens, false, now);
        links.all[place].queue_for_key(entry.key, &entry.rule, piece);
    }
    true
}

/// Cuts a piece off this node's slice. `is_asked` says whether a peer has asked for it.
fn cut(entry: &mut Entry, share: Share, amount: i64, is_asked: bool, now: Now) -> KeyItem {
    let stamp = entry.own.stamp(&entry.rule, now);
    entry.set_share(entry.share - share, -amount, now);
    let reset = entry.shared.as_ref().map_or(0, |shared| shared.reset);
    KeyItem::Piece { share, amount, stamp, reset, left: is_asked.then(|| entry.levels(now).own) }
}

/// Whether a search has waited too long for a response.
pub(super) fn is_lost(entry: &Entry, now: Nanos, stale_after: Nanos) -> bool {
    let lost = |search: &policy::Search| search.open > 0 && now.since(search.began) >= stale_after;
    entry.shared.as_ref().is_some_and(|shared| lost(&shared.search))
}
