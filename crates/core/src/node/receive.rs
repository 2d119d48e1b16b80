//! Processes the messages of peers.

use std::sync::Arc;

use crdts::Dot;

use super::cluster::{Cluster, Passing, Service};
use super::search::{give, take_piece};
use super::{Node, Outbox};
use crate::amount::Amount;
use crate::counts::{Count, RUNS_KEPT, RunIndex};
use crate::key::KeyId;
use crate::limit::Rule;
use crate::link::Feed;
use crate::link::wire::{self, DecodeError, Item, KINDS_WITHOUT_HEARING, KeyItem, MESSAGE_BYTES, Refund, Reports};
use crate::membership::{List, Listing, Status, Verdict};
use crate::slice::policy::{self, Ask};
use crate::table::{Timing, Urgency};
use crate::time::{Nanos, Now};
use crate::view::ReplicaId;

/// A node takes no more runs from peers once it knows this many.
const RUNS_MAX: usize = 4 * RUNS_KEPT;

/// An item about one key, and where it comes from.
struct About {
    /// The index of the sender's link.
    place: usize,
    key: KeyId,
    /// The key's rule at the sender.
    rule: Arc<Rule>,
}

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
        let (header, mut items) = wire::decode(bytes)?;
        let mut cluster = self.cluster.lock();
        self.rejoin_after_pause(&mut cluster, now);
        let place = cluster.meet(from, now.at);
        let was_live = cluster.is_live(&cluster.links[place], now.at);
        let machine_time = cluster.clock.machine_time(now);
        let (mut changed, mut is_news, mut result) = (Vec::new(), !was_live, Ok(()));
        if cluster.links[place].channel.receive(&header, machine_time) {
            result = items.try_for_each(|item| {
                let item = item?;
                is_news |= !matches!(item, Item::Key { .. } | Item::Reported { .. });
                self.handle(&mut cluster, place, item, now, &mut changed);
                Ok(())
            });
            // the sender may be waiting for room to send more
            if is_news || bytes.len() >= MESSAGE_BYTES {
                cluster.links[place].channel.hurry();
            }
        }
        let probing = cluster.probing();
        cluster.links[place].channel.respond_after_rest(now.at, probing);
        cluster.take_reports(place, header.reports, now);
        let is_busy = cluster.links[place].feed.is_under_way();
        if is_news || is_busy || cluster.service == Service::Leaving {
            self.finish_call(cluster, now, outbox);
        } else {
            self.finish_quickly(cluster, now, outbox);
        }
        self.retry_keys(&changed, now, outbox);
        result
    }

    /// Processes one item. Adds keys that may have more tokens now to `changed`.
    fn handle(&self, cluster: &mut Cluster, place: usize, item: Item, now: Now, changed: &mut Vec<KeyId>) {
        let link = &mut cluster.links[place];
        match item {
            Item::Hello(kinds) => {
                link.item_kinds = Some(kinds);
                link.hearing = link.hearing.take().or_else(|| (kinds > KINDS_WITHOUT_HEARING).then(Arc::default));
            }
            Item::Hearing(hearing) => cluster.take_hearing(place, hearing, now.at),
            Item::ClockCorrection(millis) => link.correction = millis,
            Item::Rule(number, rule) => link.names.learn_rule(number, self.catalog.read().described(&rule)),
            Item::Run(number, id) => {
                let run =
                    if cluster.runs.len() < RUNS_MAX { Some(cluster.runs.index(&id)) } else { cluster.runs.find(&id) };
                link.names.learn_run(number, run.unwrap_or_default());
            }
            Item::Status(listing, status) => self.handle_status(cluster, place, listing, &status, now),
            Item::Key { key, rule, about: item } => {
                let Some(rule) = link.names.rule(rule) else { return };
                let about = About { place, key: KeyId::from_bytes(key), rule };
                if self.handle_for_key(cluster, &about, item, now) {
                    changed.push(about.key);
                }
            }
            Item::Reported { run, after, until } => {
                if let Some(run) = cluster.reporter(place, run).filter(|run| cluster.runs.complete(*run) >= after) {
                    cluster.runs.advance(Dot::new(run, until));
                }
            }
            Item::AskCopy(attempt) => self.send_copy(cluster, place, attempt, now),
            Item::BeginCopy(head) => self.begin_copy(cluster, place, *head, now),
            Item::EndCopy => self.end_copy(cluster, place),
        }
    }

    fn handle_status(&self, cluster: &mut Cluster, place: usize, listing: Option<Listing>, status: &Status, now: Now) {
        let link = &mut cluster.links[place];
        if std::mem::replace(&mut link.run, status.run) != status.run {
            link.feed = Feed::default();
        }
        if let Some(listing) = listing {
            link.list = Arc::new(List::of(listing, now.at));
        }
        let (node, list) = (Arc::clone(&link.replica.node), Arc::clone(&link.list));
        match cluster.membership.receive(&node, status, &list, now.at) {
            Verdict::Taken => {}
            Verdict::Outdated => cluster.links[place].tell(&cluster.membership, now.at),
            Verdict::Rejoin => {
                self.rejoin(cluster, &list, now.wall, now);
                cluster.membership.receive(&node, status, &list, now.at);
            }
            Verdict::StepOut => {
                self.step_out(cluster, now);
                cluster.membership.receive(&node, status, &list, now.at);
            }
        }
        cluster.membership.set_hearing(&node, status.run, cluster.links[place].hearing.as_ref());
        if cluster.shares_counts(&cluster.links[place]) {
            cluster.lineage.include(status.ancestors.iter().copied());
        }
        // the items that follow depend on the step that this status completes
        self.advance(cluster, now);
    }

    /// Returns whether the key may have more tokens now.
    fn handle_for_key(&self, cluster: &mut Cluster, about: &About, item: KeyItem, now: Now) -> bool {
        let About { place, key, ref rule } = *about;
        let (link, stage) = (&cluster.links[place], cluster.reset_stage());
        let is_partner =
            link.peer(&cluster.membership).is_some_and(|peer| cluster.membership.shares_division_with(peer));
        match item {
            // without a response, the peer's search would stall until it times out
            KeyItem::Ask { .. } if !is_partner => {
                cluster.queue(place, key, rule, KeyItem::Nothing { left: Amount::MAX })
            }
            KeyItem::Ask { demand, share, need } => {
                self.handle_ask(cluster, about, Ask { demand: demand.into(), share, need }, now);
            }
            KeyItem::Piece(piece) => {
                let mut shard = self.shard(key).lock();
                // a piece of another division is dropped, and the counts bring its tokens back
                if is_partner {
                    let entry = shard.entry_for(key, rule, now);
                    let is_current = entry.follow_reset(piece.reset, stage, now);
                    take_piece(entry, &piece, rule, is_current, now);
                    if entry.has_announcement() {
                        shard.note_urgent(key);
                    }
                    shard.note_surplus(key, now);
                    cluster.note_piece(key);
                }
                if let (Some(entry), Some(left)) = (shard.find(key, now), piece.left) {
                    cluster.answered(
                        entry,
                        is_partner && policy::is_useful(rule, piece.share, piece.amount),
                        left,
                        now,
                    );
                }
                return true;
            }
            KeyItem::Nothing { left } => {
                // If the key was evicted, a retry would search again. With more keys waiting than the table holds, every
                // response would then cause further searches.
                let mut shard = self.shard(key).lock();
                return shard.find(key, now).map(|entry| cluster.answered(entry, false, left, now)).is_some();
            }
            KeyItem::Count(count) => return self.handle_count(cluster, about, count, now),
            KeyItem::Refund(refund) if cluster.shares_counts(link) => {
                let refund = Refund { unplaced: if is_partner { refund.unplaced } else { Amount::ZERO }, ..refund };
                cluster.add_refund(Passing { key, rule: Arc::clone(rule), refund, since: now.at });
            }
            KeyItem::Refund(_) => {}
            KeyItem::Copy(copied) => self.copy_key(cluster, place, key, rule, copied, now),
            KeyItem::Lease(..) | KeyItem::Want(_) if !cluster.shares_counts(link) => {}
            KeyItem::Lease(record, kept) => {
                self.merge_lease(cluster, Some(place), (key, rule), (*record, Nanos(kept)), now)
            }
            KeyItem::Want(want) => cluster.hear_want(place, key, rule, want, now.at),
        }
        false
    }

    fn handle_ask(&self, cluster: &mut Cluster, &About { place, key, ref rule }: &About, ask: Ask, now: Now) {
        let mut shard = self.shard(key).lock();
        // the peer needs the latest grants to tell its caller when to retry
        if shard.entry_for(key, rule, now).unreported().granted > 0 {
            shard.note_urgent(key);
            cluster.report_shard(&mut shard, Urgency::Urgent, now);
            cluster.end_report();
        }
        let entry = shard.entry_for(key, rule, now);
        // a caller may name another limit with each request, and the peer has the latest request
        if rule.is_inline_counter() && entry.rule.is_inline_counter() {
            entry.set_rule(Arc::clone(rule), now);
        }
        let response = give(entry, &cluster.links[place], &self.config.replica.node, ask, now);
        cluster.queue(place, key, &entry.rule, response);
    }

    /// Returns whether the key may have more tokens now.
    fn handle_count(
        &self,
        cluster: &mut Cluster,
        &About { place, key, ref rule }: &About,
        mut count: Count,
        now: Now,
    ) -> bool {
        let Some(run) = cluster.reporter(place, count.slot.run) else { return false };
        let complete = cluster.runs.complete(run);
        let mut shard = self.shard(key).lock();
        if count.slot.report <= complete {
            return false;
        }
        count.slot.run = run;
        cluster.runs.note(run, count.slot.report);
        let closed =
            cluster.links[place].peer(&cluster.membership).and_then(|peer| cluster.membership.closed_for(peer));
        let entry = shard.entry_for(key, rule, now);
        let before = entry.levels(now).total;
        if entry.follow_reset(count.reset, cluster.reset_stage(), now) {
            entry.count(
                &count,
                rule,
                complete,
                closed.map_or(Timing::Open, Timing::PeerClosed),
                self.standing().members,
                now,
            );
        }
        // a peer that is back may pay a debt that a central store has left
        self.cover_debt(entry, now);
        let (level, tally) = (entry.levels(now).total, entry.tally);
        let has_announcement = entry.has_announcement();
        if !entry.rule.is_sliced() && level < before {
            shard.tallies.note_debt(tally, -level);
        }
        if has_announcement {
            shard.note_urgent(key);
        }
        level > before
    }
}

impl Cluster {
    /// The run that the peer at `place` names, if this node takes that run's counts from it. A member may only send its
    /// own, and those of runs that have ended.
    fn reporter(&self, place: usize, number: RunIndex) -> Option<RunIndex> {
        let link = &self.links[place];
        let run = link.names.run(number).filter(|_| self.shares_counts(link))?;
        let id = self.runs.id(run)?;
        let is_own = id.number == link.run && id.node == link.replica.node;
        (is_own || !self.membership.list().has(&id.node, id.number)).then_some(run)
    }

    /// Processes what the header of a message says about reports.
    fn take_reports(&mut self, place: usize, reports: Reports, now: Now) {
        let link = &self.links[place];
        self.membership.hear(&link.replica.node, reports.run, now.at);
        if reports.run != link.run || !self.shares_counts(link) {
            return;
        }
        if let Some(run) = self.runs.find(&link.run_id()) {
            self.runs.set_stable(run, reports.stable);
        }
        if let Some((_, confirmed)) = reports.confirmed.filter(|(run, _)| *run == self.membership.run()) {
            let feed = &mut self.links[place].feed;
            feed.confirmed = feed.confirmed.max(Some(confirmed));
        }
    }
}
