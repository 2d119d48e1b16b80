//! Sends counts to peers: this run's reports, and whatever a peer has missed.

use super::Node;
use super::cluster::Cluster;
use crate::counts::{Count, Progress, Slot};
use crate::link::wire::{Copied, Item, KeyItem, SLOTS_MAX};
use crate::link::{Flow, Gap, Link, Wanted};
use crate::membership::Stage;
use crate::table::{Entry, Reporter, Shard, Urgency};
use crate::time::{Instant, Now};

/// Reports are not queued for a peer that has left its part of this many bytes unconfirmed. It catches up from the table
/// later.
const BACKLOGS_MAX: usize = 32 << 20;
/// The limit for a silent peer.
const SILENT_BACKLOG_MAX: usize = 256 << 10;
/// A walk through the table pauses while this many bytes are unconfirmed.
const WALK_BACKLOG_MAX: usize = 1 << 20;
/// A walk locks a shard for this many entries at a time.
const WALK_KEYS: usize = 512;
/// A walk visits about this many entries in one call.
const WALK_KEYS_PER_CALL: usize = 16_384;
/// The most times of convergence that wait to be taken.
const CONVERGED_MAX: usize = 1000;

impl Node {
    /// Reports the counts of that urgency to all peers.
    pub(super) fn report(&self, cluster: &mut Cluster, urgency: Urgency, now: Now) {
        if cluster.membership.table().is_none() {
            return;
        }
        let has_ended = |link: &&mut Link| link.feed.flow != Flow::Stopped && link.peer(&cluster.membership).is_none();
        cluster.links.iter_mut().filter(has_ended).for_each(|link| link.feed.stop());
        self.shards.iter().for_each(|shard| cluster.report_shard(&mut shard.0.lock(), urgency, now));
        cluster.end_report();
        let last = cluster.runs.complete(cluster.own);
        if cluster.membership.members() > 1 && last > cluster.runs.stable(cluster.own) {
            cluster.measured.get_or_insert((now.at, last));
        }
    }

    /// Sends the members what they lack, as far as their links take it. Returns whether all have been sent everything.
    pub(super) fn feed_all(&self, cluster: &mut Cluster, now: Now) -> bool {
        // a peer takes counts only after a status, and a new link has had none
        cluster.tell(now.at);
        let mut complete = 0;
        let recount = cluster.membership.preparation().map(|(recount, _)| recount);
        for place in 0..cluster.links.len() {
            let is_done = |cluster: &Cluster| {
                let feed = &cluster.links[place].feed;
                feed.is_complete() && recount.is_none_or(|recount| feed.compared == recount)
            };
            if !is_done(cluster) && cluster.links[place].peer(&cluster.membership).is_some() {
                cluster.plan_walks(place);
                self.walk(cluster, place, now);
            }
            cluster.feed_leases(place, now.at);
            let link = &cluster.links[place];
            let is_member = || link.peer(&cluster.membership).is_some();
            let has_leases = cluster.leasing.leases.is_sent(link.feed.leases);
            complete += usize::from(recount.is_some() && is_done(cluster) && has_leases && is_member());
        }
        complete + 1 == cluster.membership.members()
    }

    /// Continues the walks through the table for one peer.
    fn walk(&self, cluster: &mut Cluster, place: usize, now: Now) {
        let mut visited = 0;
        while visited < WALK_KEYS_PER_CALL && cluster.links[place].channel.backlog() < WALK_BACKLOG_MAX {
            let Some((wanted, mut cursor)) = cluster.links[place].feed.walks.pop_front() else { return };
            let Some(shard) = self.shards.get(cursor.shard()) else {
                cluster.end_walk(place, wanted);
                continue;
            };
            let mut shard = shard.0.lock();
            if matches!(wanted, Wanted::Copy) {
                // a copied level must include nothing that a later report repeats
                cluster.report_shard(&mut shard, Urgency::Regular, now);
                cluster.end_report();
            }
            for at in cursor.advance(shard.len(), WALK_KEYS) {
                cluster.send_wanted(place, &wanted, shard.at(at, now), now);
                visited += 1;
            }
            cluster.links[place].feed.walks.push_front((wanted, cursor));
        }
    }
}

impl Cluster {
    /// The unconfirmed bytes up to which a peer gets reports.
    pub(super) fn backlog_max(&self) -> usize {
        (BACKLOGS_MAX / self.membership.members()).max(2 * WALK_BACKLOG_MAX)
    }

    /// Adds the counts of a shard to the next report. [`Self::end_report`] must follow.
    pub(super) fn report_shard(&mut self, shard: &mut Shard, urgency: Urgency, now: Now) {
        let mut keys = shard.news.take(urgency).peekable();
        if keys.peek().is_none() {
            return;
        }
        // a snapshot keeps the slots that peers lack
        shard.has_changed = true;
        let most = self.backlog_max();
        for link in &mut self.links {
            let is_live = link.channel.is_live(now.at, self.pace.stale_after);
            if link.channel.backlog() > if is_live { most } else { SILENT_BACKLOG_MAX } {
                link.feed.stop();
            }
        }
        let (report, heard) = (self.runs.complete(self.own) + 1, self.membership.heard_all());
        self.runs.note(self.own, report);
        let mut reporter = Reporter { run: self.own, report, serial: &mut self.serial, heard };
        for key in keys {
            let Some(entry) = shard.find(key, now) else { continue };
            entry.report(&mut reporter, now, |entry, count| {
                for link in self.links.iter_mut().filter(|link| link.feed.flow != Flow::Stopped) {
                    let increase = count.increase.filter(|_| link.feed.flow == Flow::Complete);
                    link.queue_for_key(key, &entry.rule, KeyItem::Count(Count { increase, ..count }), &self.runs);
                }
            });
        }
    }

    /// Completes the report, if it has any counts.
    pub(super) fn end_report(&mut self) {
        let gap = Gap { run: self.own, after: self.runs.complete(self.own), until: self.runs.highest(self.own) };
        if gap.until > gap.after {
            self.runs.advance(crdts::Dot::new(self.own, gap.until));
            for link in self.links.iter_mut().filter(|link| link.feed.flow == Flow::Complete) {
                link.queue_reported(gap, &self.runs);
            }
        }
    }

    /// Records up to which report all members have confirmed, and how long that took.
    pub(super) fn note_confirmed(&mut self, now: Instant) {
        let members = self.links.iter().filter(|link| link.peer(&self.membership).is_some());
        let confirmed: Vec<u64> = members.filter_map(|link| link.feed.confirmed).collect();
        if confirmed.len() + 1 < self.membership.members() {
            return;
        }
        let stable = confirmed.into_iter().min().unwrap_or(u64::MAX).min(self.runs.complete(self.own));
        self.runs.set_stable(self.own, stable);
        if let Some((sent, _)) = self.measured.take_if(|(_, report)| *report <= stable) {
            self.converged.truncate(CONVERGED_MAX - 1);
            self.converged.push(now.since(sent));
        }
    }

    /// Begins the walks that a member needs.
    fn plan_walks(&mut self, place: usize) {
        let (link, own) = (&self.links[place], self.runs.complete(self.own));
        let Some(peer) = link.peer(&self.membership).filter(|peer| self.membership.shares_table_with(peer)) else {
            return;
        };
        let compared = self.membership.preparation().filter(|(recount, _)| {
            link.feed.compared != *recount && self.membership.has_reached(peer, Stage::Prepared)
        });
        let gap = |own: &Progress| {
            let theirs = peer.status.ended.iter().find(|theirs| theirs.run == own.run);
            let after = theirs.map_or(0, |theirs| theirs.complete);
            Some(Gap { run: self.runs.find(&own.run)?, after, until: own.complete }).filter(|_| own.highest > after)
        };
        let gaps = compared.map(|(recount, ended)| (recount, ended.iter().filter_map(gap).collect::<Vec<_>>()));
        let link = &mut self.links[place];
        let (feed, is_drained) = (&mut link.feed, link.channel.backlog() < SILENT_BACKLOG_MAX / 2);
        feed.cancel_copy();
        match feed.confirmed.filter(|_| feed.flow == Flow::Stopped && is_drained) {
            Some(confirmed) if confirmed >= own => feed.flow = Flow::Complete,
            Some(confirmed) => {
                feed.flow = Flow::CatchingUp;
                feed.begin_walk(Wanted::Own(confirmed));
            }
            None => {}
        }
        if let Some((recount, gaps)) = gaps {
            feed.compared = recount;
            feed.walks.retain(|(wanted, _)| !matches!(wanted, Wanted::Ended(_)));
            if !gaps.is_empty() {
                feed.begin_walk(Wanted::Ended(gaps));
            }
        }
    }

    fn send_wanted(&mut self, place: usize, wanted: &Wanted, entry: &mut Entry, now: Now) {
        let own = self.own;
        let is_wanted = |slot: &&Slot| match wanted {
            Wanted::Copy => false,
            Wanted::Own(after) => slot.run == own && slot.report > *after,
            Wanted::Ended(gaps) => gaps.iter().any(|gap| slot.run == gap.run && slot.report > gap.after),
        };
        for slot in entry.slots().iter().filter(is_wanted) {
            self.queue(place, entry.key, &entry.rule, KeyItem::Count(entry.count_of(slot, now)));
        }
        // the level of a concurrency limit follows from its leases
        if matches!(wanted, Wanted::Copy) && !entry.rule.is_concurrency() {
            entry.fold(&self.runs);
            let mut copied = entry.copy(now);
            // a node of version 0.2.0 would send the mark again
            copied.reset.take_if(|(_, left)| *left == 0 && self.links[place].hearing.is_none());
            while copied.slots.len() > SLOTS_MAX {
                let slots = copied.slots.split_off(copied.slots.len() - SLOTS_MAX);
                self.queue(
                    place,
                    entry.key,
                    &entry.rule,
                    KeyItem::Copy(Copied { slots, level: copied.level.clone(), ..copied }),
                );
            }
            self.queue(place, entry.key, &entry.rule, KeyItem::Copy(copied));
        }
    }

    fn end_walk(&mut self, place: usize, wanted: Wanted) {
        let link = &mut self.links[place];
        match wanted {
            Wanted::Copy => link.channel.queue(&Item::EndCopy),
            Wanted::Own(after) => {
                link.queue_reported(Gap { run: self.own, after, until: self.runs.complete(self.own) }, &self.runs);
                link.feed.flow = Flow::Complete;
            }
            Wanted::Ended(gaps) => gaps.into_iter().for_each(|gap| link.queue_reported(gap, &self.runs)),
        }
    }
}
