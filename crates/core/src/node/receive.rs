//! Processes the messages of peers.

use std::sync::Arc;

use super::tick::count_of;
use super::{Node, Outbox};
use crate::algorithm::TOKEN;
use crate::counter::{Count, Slot};
use crate::entry::{Entry, KeyId, still_missing};
use crate::limit::Rule;
use crate::links::Links;
use crate::members::{List, Run};
use crate::share::{Share, WHOLE, part_of};
use crate::table::Shard;
use crate::time::{Nanos, Now};
use crate::untouched::add_gifts;
use crate::view::ReplicaId;
use crate::wire::{self, Counted, DecodeError, Header, Item, KeyItem};

impl Node {
    /// Processes a message from a peer.
    ///
    /// # Errors
    /// [`DecodeError`]; the items before the invalid one have been processed.
    pub fn receive(
        &self,
        from: &ReplicaId,
        bytes: &[u8],
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<(), DecodeError> {
        let (header, items) = wire::decode(bytes)?;
        let mut links = self.links.lock();
        let place = links.meet(from, now.at);
        let was_live = links.all[place].is_live(now.at, links.pace.stale_after);
        let is_next = links.all[place].receive(&header, now);
        let (mut changed, mut has_list) = (Vec::new(), false);
        let mut result = Ok(());
        if is_next {
            let is_new_run = links.all[place].run != header.run;
            let mut place = Some(if is_new_run { links.begin_run(place, header.run) } else { place });
            for item in items {
                match (item, place) {
                    (Ok(item), Some(at)) => {
                        let is_list = matches!(item, Item::List(_));
                        has_list |= is_list;
                        self.handle(&mut links, at, &header, item, now, &mut changed);
                        // a list may change the links; if this one is gone, the rest is void
                        place = if is_list { links.place(from) } else { place };
                    }
                    (Ok(_), None) => break,
                    (Err(error), _) => result = Err(error),
                }
            }
        }
        links.note_confirmed(now.at);
        let grown = self.complete(&mut links, now);
        if grown || has_list || !was_live || !changed.is_empty() {
            self.publish(&links, now.at);
        }
        self.send_all(&mut links, now, outbox);
        drop(links);
        if grown {
            self.retry_all(now, outbox);
        } else {
            self.retry_keys(&changed, now, outbox);
        }
        result
    }

    /// Processes one item. Adds keys that may have more tokens now to `changed`.
    fn handle(&self, links: &mut Links, place: usize, header: &Header, item: Item, now: Now, changed: &mut Vec<KeyId>) {
        match item {
            Item::Rule(number, rule) => {
                let catalog = Arc::clone(&self.catalog.read());
                links.all[place].learn_rule(number, &rule, &catalog);
            }
            Item::List(runs) => self.handle_list(links, place, runs, now),
            Item::Room(room) => links.all[place].room = Some(room),
            Item::Said { has_share, untouched } => {
                let link = &mut links.all[place];
                (link.said, link.has_share) = (true, has_share);
                if header.to == links.run && !link.is_replaced && !links.is_confirmed {
                    add_gifts(&mut links.gifts, &untouched);
                }
            }
            Item::Key { key, rule, about } => {
                let key = KeyId::from_bytes(key);
                let Some(rule) = links.all[place].rule(rule) else { return };
                // tokens for an earlier run of this node are void
                let is_due = header.to == links.run && !links.all[place].is_replaced;
                self.handle_for_key(links, place, is_due, key, &rule, about, now, changed);
            }
        }
    }

    /// Processes a peer's list of members.
    fn handle_list(&self, links: &mut Links, place: usize, runs: Vec<(String, u64, bool, u64)>, now: Now) {
        let entry = |(name, number, ended, ago): (String, u64, bool, u64)| {
            (Arc::from(name), Run { number, ended }, Nanos::from_secs(ago))
        };
        let theirs = List::of(runs.into_iter().map(entry), now.at);
        let link = &links.all[place];
        let name = Arc::clone(&link.replica.node);
        // a peer that has rejoined may still deliver lists of its earlier run
        let run = theirs.run(&name).map_or(link.run, |run| run.number);
        let (me, own) = (Arc::clone(&links.me.node), links.run);
        let peer_ended = links.list.has_ended(&name, run);
        let self_ended = theirs.has_ended(&me, own);
        let is_leaving = theirs.has_ended(&name, run);
        let is_split = peer_ended && self_ended && !(is_leaving && links.leaving);
        if is_split && theirs.members().any(|(name, run)| links.list.has(name, run)) {
            // one side had not forgotten all of the other yet, so a later list decides which is the larger one
            return;
        }
        if peer_ended && if is_split { links.list.keeps_its_shares(&theirs) } else { !is_leaving } {
            // the peer learns that its run has ended, and rejoins
            links.all[place].has_list = false;
            return;
        }
        let theirs = Arc::new(theirs);
        let link = &mut links.all[place];
        link.agrees = theirs.is_same(&links.list, now.at);
        // receiving the same list again changes nothing
        if !theirs.is_same(&link.list, now.at) {
            (link.said, link.room) = (false, None);
        }
        link.is_replaced &= is_leaving;
        link.list = Arc::clone(&theirs);
        // if this changes the list, `adopt` checks again which peers agree
        if self_ended && !links.leaving {
            self.begin_anew(links, &theirs, now);
        }
        self.adopt(links, &theirs, now);
    }

    #[allow(clippy::too_many_arguments)] // the whole context of one item
    fn handle_for_key(
        &self,
        links: &mut Links,
        place: usize,
        is_due: bool,
        key: KeyId,
        rule: &Arc<Rule>,
        about: KeyItem,
        now: Now,
        changed: &mut Vec<KeyId>,
    ) {
        let mut shard = self.shard(key).lock();
        let link = &links.all[place];
        let takes_shares = is_due && link.agrees && links.is_member(link) && !links.leaving;
        let takes_gifts = is_due && !links.is_confirmed;
        match about {
            KeyItem::Ask { .. } if !takes_shares || !links.has_share => {
                // without a response, the peer's search would stall until it times out
                links.all[place].queue_for_key(key, rule, KeyItem::Nothing { left: i64::MAX });
            }
            KeyItem::Ask { demand, share, need } => {
                let ask = crate::policy::Ask { demand: demand.into(), share, need };
                // the response reflects grants that have not been reported yet: report them first, or the peer would
                // count them twice
                if let Some(count) =
                    shard.find(key).filter(|entry| entry.unreported > 0).map(|e| KeyItem::Count(count_of(e, now)))
                {
                    links.all[place].queue_for_key(key, rule, count);
                }
                let entry = shard.entry_for(key, rule, now);
                let give = super::search::give(entry, &links.all[place], &links.me.node, ask, now);
                links.all[place].queue_for_key(key, &entry.rule, give);
            }
            KeyItem::Piece { share, amount, stamp, reset, left } => {
                if takes_shares {
                    take_piece(&mut shard, key, rule, share, amount, stamp, reset, now);
                } else if takes_gifts {
                    salvage(shard.entry_for(key, rule, now), amount, stamp, now);
                }
                if let Some(left) = left {
                    let is_useful = takes_shares && crate::policy::is_useful(rule, share, amount);
                    self.answered(&mut shard, links, key, is_useful, left, now);
                }
                changed.push(key);
            }
            KeyItem::Nothing { left } => {
                self.answered(&mut shard, links, key, false, left, now);
                changed.push(key);
            }
            KeyItem::Gift(amount) if takes_gifts => shard.entry_for(key, rule, now).set_aside(amount),
            KeyItem::Gift(_) => {}
            KeyItem::Count(counted) => {
                let slot = links.all[place].slot;
                count(&mut shard, key, rule, slot, &counted, now);
                // a peer that is back may pay a debt that a central store has left
                if let Some(entry) = shard.find(key) {
                    self.cover_debt(entry, now);
                }
            }
            KeyItem::Reset(at) => {
                let is_untouched = shard.place(key).is_none();
                let entry = shard.entry_for(key, rule, now);
                if reset(entry, at, now) {
                    changed.push(key);
                } else if is_untouched {
                    // the entry is newer than the reset, but lacks what was lost in a crash
                    entry.fill(now);
                }
            }
            KeyItem::Refund { amount, .. } if !links.is_confirmed => shard.entry_for(key, rule, now).set_aside(amount),
            KeyItem::Refund { amount, is_new, hops } => {
                let amount = if is_new { amount } else { still_missing(rule, amount, links.changed, now) };
                let given = shard.refund(key, rule, amount, is_new, now);
                drop(shard);
                self.pass_refund(links, key, rule, (amount - given, is_new), hops, now);
                changed.push(key);
            }
            KeyItem::Saved(used) => {
                if !links.has_share {
                    self.take_saved(&mut shard, key, rule, used, now);
                }
            }
        }
    }
}

/// Adds a received piece to this node's slice.
#[allow(clippy::too_many_arguments)] // one piece, as it came
fn take_piece(
    shard: &mut Shard,
    key: KeyId,
    rule: &Arc<Rule>,
    share: Share,
    amount: i64,
    stamp: u64,
    reset_at: u64,
    now: Now,
) {
    let entry = shard.entry_for(key, rule, now);
    if !entry.rule.is_sliced() {
        return;
    }
    reset(entry, reset_at, now);
    let share = share.min(WHOLE - entry.share);
    // while a limit is being changed, the sender may have another capacity, and used tokens must stay used
    let used = (part_of(rule.whole(), share) - amount).max(0);
    let amount = part_of(entry.rule.whole(), share) - used;
    entry.set_share(entry.share + share, amount, now);
    entry.own.keep_for(&entry.rule, now, stamp, amount.max(0));
    shard.note_surplus(key);
}

/// Keeps the tokens of a piece that was cut under an earlier list. Its share is void, because the new list divides the
/// whole limit again.
fn salvage(entry: &mut Entry, amount: i64, stamp: u64, now: Now) {
    if entry.rule.is_sliced() && stamp == entry.own.stamp(&entry.rule, now) {
        entry.set_aside(amount);
    }
}

/// Processes a peer's counters for a key.
fn count(shard: &mut Shard, key: KeyId, rule: &Arc<Rule>, slot: Slot, told: &Counted, now: Now) {
    // if the key is full here, this node's earlier grants have been refilled: drop them, or its next report would
    // present the tokens that this peer has granted as its own
    shard.drop_idle(key, now);
    // a full key without an entry needs none
    if told.missing <= 0 && shard.place(key).is_none() {
        return;
    }
    let entry = shard.entry_for(key, rule, now);
    let whole = entry.rule.whole();
    entry.is_reported = false;
    let shared = entry.shared.get_or_insert_default();
    let place = shared.counts.iter().position(|(of, ..)| *of == slot).unwrap_or_else(|| {
        // no spare capacity, since there is one for each peer
        shared.counts.reserve_exact(1);
        shared.counts.push((slot, Count::default(), now.at, 0));
        shared.counts.len() - 1
    });
    let (_, known, heard, recent) = &mut shared.counts[place];
    *heard = now.at;
    *recent = told.fresh.map_or(*recent, |(granted, _)| granted as u32);
    let is_first = known.granted() == 0;
    let step = known.merge(told.granted, told.refunded);
    if entry.total.is_over(&entry.rule, now, told.stamp) {
        return;
    }
    let (granted, refunded) = match told.fresh {
        // each peer includes the same missing tokens, so they must not be added up
        None => return entry.lower_total(now, whole - told.missing),
        Some(fresh) if is_first => fresh,
        Some(_) => (step.granted, step.refunded),
    };
    let tokens = |n: u64| i64::try_from(n).unwrap_or(i64::MAX).saturating_mul(TOKEN);
    // granted tokens that have been refilled since are not missing
    let spent = tokens(granted).min(told.missing).max(0);
    if entry.rule.is_sliced() {
        entry.spend_total(now, spent);
        entry.return_total(now, tokens(refunded));
        return;
    }
    let level = entry.levels(now).own;
    entry.spend(now, level, spent);
    entry.give_back(now, tokens(refunded));
    let (debt, tally) = (spent.saturating_sub(level), entry.tally);
    if let Some(tally) = shard.tallies.get_mut(tally).filter(|_| debt > 0) {
        tally.overshoot = tally.overshoot.max(debt as f64 / TOKEN as f64);
    }
}

/// Applies a reset. Returns false if this node already knew of it.
fn reset(entry: &mut Entry, at: u64, now: Now) -> bool {
    let shared = entry.shared.get_or_insert_default();
    let is_new = at > shared.reset.max(shared.since);
    if is_new {
        shared.reset = at;
        entry.fill(now);
    }
    is_new
}
