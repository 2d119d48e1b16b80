//! Periodic work: reports to peers, keep-alives, returning borrowed shares, and dropping idle entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Node, Outbox};
use crate::entry::{Entry, KeyId, SLACK};
use crate::links::Links;
use crate::policy;
use crate::table::Shard;
use crate::time::{Nanos, Now};
use crate::wire::{Counted, KeyItem};

/// The interval of reports of all grants. Large grants are reported with the next tick.
const TELL_EVERY: Nanos = Nanos::from_millis(500);
/// Every shard is swept once in this time.
const SWEEP_WITHIN: Nanos = Nanos::SECOND;
/// How often a node checks for borrowed shares to return.
const RETURN_EVERY: Nanos = Nanos::from_millis(50);

impl Node {
    /// Does the periodic work. Must be called about every [`crate::gossip::Pace::interval`].
    pub fn tick(&self, now: Now, outbox: &mut impl Outbox) {
        let mut links = self.links.lock();
        let last = std::mem::replace(&mut links.ticked, now.at);
        let passed = now.at.since(last);
        if last > Nanos::ZERO && passed >= links.pace.stale_after {
            // this process was paused, so it has missed the peers' messages
            links.all.iter_mut().for_each(|link| link.heard = link.heard.plus(passed));
        }
        if last > Nanos::ZERO && passed >= links.pace.forget_after && links.list.members().count() > 1 {
            let list = Arc::clone(&links.list);
            self.begin_anew(&mut links, &list, now);
        }
        // after that time, the other members may have ended this run
        let valid = now.at.plus(links.pace.forget_after).since(links.pace.stale_after);
        self.valid_until.store(valid.0, Relaxed);
        self.forget(&mut links, now);
        let all = now.at.since(links.told_all) >= TELL_EVERY;
        if all {
            links.told_all = now.at;
        }
        self.report_counts(&mut links, now, all);
        self.return_shares(&mut links, now);
        self.sweep(&mut links, now);
        let (run, list, stale_after) = (links.run, Arc::clone(&links.list), links.pace.stale_after);
        // messages for a forgotten peer wait until it is heard again
        for link in links.all.iter_mut().filter(|link| !link.is_gone(&list, now.at, stale_after)) {
            for bytes in link.resend(run, now, false) {
                outbox.send(&link.replica, bytes);
            }
        }
        self.finish_call(links, now, outbox);
        if self.needs_peers() {
            self.ask_peers(now, outbox);
        }
        self.retry_due(now, outbox);
    }

    /// Ends a call: sends all queued messages, and retries waiting requests if this node's share has grown.
    pub(super) fn finish_call(
        &self,
        mut links: parking_lot::MutexGuard<'_, Links>,
        now: Now,
        outbox: &mut impl Outbox,
    ) {
        let grown = self.complete(&mut links, now);
        self.publish(&links, now.at);
        self.send_all(&mut links, now, outbox);
        drop(links);
        if grown {
            self.retry_all(now, outbox);
        }
    }

    /// Sends all queued messages.
    pub fn flush(&self, now: Now, outbox: &mut impl Outbox) {
        self.send_all(&mut self.links.lock(), now, outbox);
    }

    pub(super) fn send_all(&self, links: &mut Links, now: Now, outbox: &mut impl Outbox) {
        let (run, idle) = (links.run, Nanos(links.pace.stale_after.0 / 4));
        for link in &mut links.all {
            while let Some(bytes) = link.next(run, now, idle) {
                outbox.send(&link.replica, bytes);
            }
        }
    }

    /// Reports grants and refunds to the peers: all of them, or only urgent ones.
    pub(super) fn report_counts(&self, links: &mut Links, now: Now, all: bool) {
        for shard in 0..self.shards.len() {
            let urgent = self.shards[shard].0.lock().take_urgent();
            self.report_keys(links, shard, &urgent, false, now);
            if all {
                let news = self.shards[shard].0.lock().take_news();
                self.report_keys(links, shard, &news, true, now);
            }
        }
        if all {
            links.note_told(now.at);
        }
    }

    fn report_keys(&self, links: &mut Links, shard: usize, keys: &[KeyId], all: bool, now: Now) {
        if keys.is_empty() {
            return;
        }
        let heard = links.heard_all();
        let mut shard = self.shards[shard].0.lock();
        for key in keys {
            let Some(entry) = shard.find(*key) else { continue };
            // an urgent report does not remove the key from the list of all keys to report
            entry.has_news &= !all;
            let told = std::mem::take(&mut entry.unreported);
            if told == 0 && all {
                continue;
            }
            let unheard = &mut entry.shared.get_or_insert_default().unheard;
            let before = if unheard.1 >= heard { unheard.0 } else { 0 };
            *unheard = (before.saturating_add(told), now.at);
            let count = KeyItem::Count(count_of(entry, now));
            for link in &mut links.all {
                if link.is_live(now.at, links.pace.stale_after) {
                    link.queue_for_key(*key, &entry.rule, count);
                } else {
                    link.behind = usize::MAX;
                }
            }
        }
    }

    /// Sweeps one shard after the other: sends peers the counters that they have missed, ends searches without a
    /// response, and drops idle entries.
    fn sweep(&self, links: &mut Links, now: Now) {
        let each = Nanos(SWEEP_WITHIN.0 / self.shards.len() as u64);
        let (place, last) = links.sweep;
        if now.at.since(last) < each {
            return;
        }
        links.sweep = ((place + 1) % self.shards.len(), now.at);
        let mut shard = self.shards[place].0.lock();
        if !links.all.is_empty() && links.has_share {
            self.catch_up(links, &mut shard, now);
            let members = links.list.members().count();
            for entry in shard.entries() {
                if super::search::is_lost(entry, now.at, links.pace.stale_after)
                    && let Some(shared) = &mut entry.shared
                {
                    shared.search.end(now.at, Nanos::ZERO, policy::longest_pause(&entry.rule, members));
                }
                // a central store or an overdraft may have left a debt
                self.cover_debt(entry, now);
            }
        }
        shard.sweep(now);
        shard.note_all_surplus();
    }

    /// Returns borrowed shares that this node does not need.
    fn return_shares(&self, links: &mut Links, now: Now) {
        if now.at.since(links.returned) < RETURN_EVERY {
            return;
        }
        links.returned = now.at;
        // while a member is silent, its part could not reach it
        let is_complete = links.partners(now.at).len() + 1 == links.list.members().count();
        let next = links.next(now.at).filter(|_| is_complete);
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            let mut keys = std::mem::take(&mut shard.surplus);
            keys.retain(|key| {
                let Some(entry) = shard.find(*key) else { return false };
                let is_done = super::search::pass_on(entry, links, next, now);
                entry.shared.get_or_insert_default().has_surplus = !is_done;
                !is_done
            });
            shard.surplus = keys;
        }
    }

    /// Sends all counters of a shard to peers that have missed some.
    fn catch_up(&self, links: &mut Links, shard: &mut Shard, now: Now) {
        let stale_after = links.pace.stale_after;
        for link in links.all.iter_mut().filter(|link| link.behind > 0 && link.is_live(now.at, stale_after)) {
            // one shard after the other, until each has had its turn
            link.behind = link.behind.min(self.shards.len()) - 1;
            for entry in shard.entries().iter().filter(|entry| entry.has_counted()) {
                link.queue_for_key(entry.key, &entry.rule, KeyItem::Count(count_of(entry, now)));
            }
        }
    }
}

/// This node's counters of a key, for a peer that receives all its reports.
pub(super) fn count_of(entry: &Entry, now: Now) -> Counted {
    // without grants or refunds, the start of the counters is meaningless
    let (granted, refunded) = if entry.has_counted() { entry.counted() } else { (0, 0) };
    let fresh = Some((entry.granted, entry.shared.as_ref().map_or(0, |shared| shared.refunded)));
    let stamp = entry.total.stamp(&entry.rule, now);
    Counted { granted, refunded, fresh, missing: entry.rule.whole() - entry.levels(now).total, stamp }
}

/// The same for a peer that joins. `None` if nothing is missing.
pub(super) fn whole_count_of(entry: &Entry, now: Now) -> Option<Counted> {
    let counted = count_of(entry, now);
    let is_news = counted.missing > SLACK || entry.has_counted();
    is_news.then_some(Counted { fresh: None, ..counted })
}
