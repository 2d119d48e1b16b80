//! Passes each item of a peer's message to the part that it is for.

use std::sync::Arc;

use super::cluster::Cluster;
use super::{Node, Outbox};
use crate::cluster::membership::{Listing, MemberStatus, Verdict};
use crate::cluster::view::ReplicaId;
use crate::cluster::wire::{self, DecodeError, Item, KeyItem, MESSAGE_BYTES};
use crate::escrow::policy::Ask;
use crate::gossip::peers::{Gap, PeerIndex, PeerRef};
use crate::metering::{Move, Numbered};
use crate::model::amount::Amount;
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::RuledKey;
use crate::model::time::{Nanos, Now};
use crate::requests::lend::Lender;
use crate::requests::{Limiter, PendingRefund, Searcher};

impl Node {
    /// Processes a message from a peer.
    ///
    /// # Errors
    /// [`DecodeError`]; the items before the invalid one have been processed. No item of an
    /// [outdated](DecodeError::Outdated) peer is ever processed.
    pub fn receive(
        &self,
        from: &ReplicaId,
        bytes: &[u8],
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<(), DecodeError> {
        let (header, mut items) = wire::decode(bytes)?;
        // An outdated peer's first message is rejected before the link sees it. A link takes messages only in order,
        // so it accepts none of the peer's later messages either.
        if let Some(revision) = items.peek_hello() {
            revision.check()?;
        }

        let mut guard = self.lock();
        let cluster = &mut *guard;
        let limiter = &self.limiter;
        cluster.rejoin_after_pause(limiter, now);
        let peer = cluster.peers.meet(from, now.at);

        // counts and pieces from a live peer can't change the members, so such a message ends with less work
        let mut may_change_members = !cluster.peers.is_live(peer, now.at);
        let mut gained = Vec::new();
        let mut result = Ok(());
        if cluster.peers.begin_message(peer, &header, cluster.clock.machine_time(now)) {
            result = items.try_for_each(|item| {
                let item = item?;
                may_change_members |= !matches!(item, Item::Key { .. } | Item::Reported { .. } | Item::CountedUntil(_));
                gained.extend(cluster.handle_item(limiter, peer, item, now));
                Ok(())
            });
            // Such a message is confirmed at once, because the sender may be waiting for its backlog to shrink.
            if may_change_members || bytes.len() >= MESSAGE_BYTES {
                cluster.peers[peer].flush_soon();
            }
        }
        if cluster.peers.end_message(peer, &header, now.at) {
            cluster.replication.handle_header(&mut cluster.peers, peer, header.reports);
        }

        if may_change_members && let Some(store) = self.store() {
            store.exchange_bypasses(&mut cluster.peers, now.at);
        }

        cluster.queues.wake(gained);
        let awaits_confirmations = cluster.is_leaving || cluster.peers.is_resuming();
        let may_have_steps_due =
            may_change_members || cluster.peers[peer].feed().is_under_way() || awaits_confirmations;
        if may_have_steps_due {
            self.advance_and_send(guard, now, outbox);
        } else {
            self.send_urgent(guard, now, outbox);
        }
        result
    }
}

impl Cluster {
    /// Processes one item. Returns the item's key if that key may have more tokens now.
    fn handle_item(&mut self, limiter: &Limiter, peer: PeerIndex, item: Item, now: Now) -> Option<KeyId> {
        let peers = &mut self.peers;
        let replication = &mut self.replication;
        let table = limiter.table();

        match item {
            Item::Hello(revision) => peers[peer].handle_hello(revision),
            Item::Hearing(hearing) => peers.handle_hearing(peer, hearing, now.at),
            Item::ClockCorrection(millis) => peers[peer].handle_correction(millis),
            Item::Bypass(is_bypassing) => peers[peer].handle_bypass(is_bypassing),
            Item::Lapsing(tokens) => peers[peer].feed_mut().lapsing = tokens.max(Amount::ZERO),
            Item::Source(source) => peers[peer].learn_source(source),
            Item::Stay(stay) => peers[peer].learn_stay(stay),
            Item::OnPartition(choice) => peers[peer].learn_on_partition(choice),
            Item::Included(tokens) => peers[peer].learn_included(tokens),
            Item::DryRun => peers[peer].learn_dry_run(),
            Item::Rule(number, rule) => peers[peer].learn_rule(number, &rule, &table.catalog()),
            Item::Run(number, id) => peers[peer].learn_run(number, replication.learn_run(&id)),
            Item::Status(listing, status) => self.handle_status(limiter, peer, listing, &status, now),
            Item::Key { key, rule, about } => {
                let key = KeyHash::from_bytes(key);
                let rule = peers[peer].rule(rule)?;
                let is_copied = matches!(about, KeyItem::Copy(_) | KeyItem::Ended(_) | KeyItem::Excess { .. })
                    || matches!(about, KeyItem::Name(_) | KeyItem::Move { .. } | KeyItem::Cancel(_));
                if is_copied && replication.is_copying_from(peers, peer) {
                    replication.copy_key(
                        PeerRef { peers, index: peer },
                        table,
                        RuledKey { key: key.count(rule.count_tag()), rule: &rule },
                        about,
                        now,
                    );
                    return None;
                }
                let tag = rule.count_tag();
                let (key, rule) = table.localize(key, rule, now);
                if let KeyItem::CellUpdate(count) = &about
                    && rule.is_metered()
                    && rule.count_tag() == tag
                {
                    table.lock(key).metered().resume_with_peer(key, &rule, count.cell.part, now);
                }
                return self.handle_key_item(limiter, peer, RuledKey { key, rule: &rule }, about, now).then_some(key);
            }
            Item::CountedUntil(until) => replication.handle_counted_until(peers, peer, until),
            Item::MovedUntil(until) => replication.handle_moved_until(peers, peer, until),
            Item::LeasesSent => peers[peer].feed_mut().leases.has_received_all = true,
            Item::Loss(loss) => table.handle_loss(loss),
            Item::Reported { run, after, until } => replication.handle_reported(peers, peer, Gap { run, after, until }),
            Item::AskCopy(attempt) => replication.send_copy(peers, peer, table, attempt, now),
            Item::BeginCopy(head) => replication.begin_copy(peers, peer, table, *head, now),
            Item::EndCopy => {
                if replication.end_copy(peers, peer, table, now) {
                    self.leases.forget_outdated(replication.brings_reports(), now);
                }
            }
            Item::Unused => {}
        }
        None
    }

    fn handle_status(
        &mut self,
        limiter: &Limiter,
        peer: PeerIndex,
        listing: Option<Listing>,
        status: &MemberStatus,
        now: Now,
    ) {
        let verdict = self.peers.handle_status(peer, listing, status, now.at);
        match verdict {
            Verdict::Taken | Verdict::Outdated => {}
            Verdict::Rejoin => self.rejoin(limiter, &Arc::clone(self.peers[peer].list()), now.wall, now),
            Verdict::StepOut => self.step_out(limiter, now),
        }
        if matches!(verdict, Verdict::Rejoin | Verdict::StepOut) {
            self.peers.handle_status(peer, None, status, now.at);
        }
        if self.peers.shares_counts(peer) {
            self.replication.include_ancestors(&status.ancestors);
            self.replication.compare_with_other_side(&mut self.peers, peer, now.at);
        }
        // This status may complete a step of the recount. The step is taken now, because the next items of the message
        // may depend on it.
        self.advance(limiter, now);
    }

    /// Processes an item about a key, which the peer has under `rule`. Returns whether the key may have more tokens
    /// now.
    fn handle_key_item(
        &mut self,
        limiter: &Limiter,
        peer: PeerIndex,
        of: RuledKey<'_>,
        item: KeyItem,
        now: Now,
    ) -> bool {
        let RuledKey { key, rule } = of;
        let peers = &mut self.peers;
        let replication = &mut self.replication;
        let table = limiter.table();

        match item {
            KeyItem::Ask { demand, share, need } => {
                let ask = Ask { demand: demand.into(), share, need };
                let has_turns = self.queues.has_turns(key);
                Lender { peers, replication }.handle_ask(peer, &mut table.lock(key), of, ask, has_turns, now);
            }
            KeyItem::Piece(piece) => {
                if Searcher::new(peers, replication).handle_piece(peer, &mut table.lock(key), of, &piece, now) {
                    self.queues.note_piece(key, rule, peers[peer].trip().unwrap_or_default(), now.at);
                }
                return true;
            }
            KeyItem::Nothing { left } => {
                // The key's waiting requests are woken only if the key still has an entry. For an evicted key, a retry
                // would ask the peers again. With more keys waiting than the table holds, that would never end.
                let mut searcher = Searcher::new(peers, replication);
                let mut shard = table.lock(key);
                let Some(entry) = shard.find(key, now) else { return false };
                searcher.handle_response(entry, false, left, now);
                return true;
            }
            KeyItem::CellUpdate(count) => {
                // This node's slice may be in debt after a central store has decided. The report shows that the peer
                // can be reached again, so `cover_debt` asks for tokens.
                let is_sender_in_debt = count.missing > rule.whole();
                let cover_debt = |entry: &mut _| {
                    limiter.cover_debt(entry, now);
                    if is_sender_in_debt {
                        limiter.note_debt(entry, now);
                    }
                };
                let shard = &mut table.lock(key);
                let has_gained =
                    replication.handle_update(PeerRef { peers, index: peer }, shard, of, count, now, cover_debt);
                peers[peer].feed_mut().lapsing = Amount::ZERO;
                return has_gained;
            }
            KeyItem::Copy(_) | KeyItem::Ended(_) | KeyItem::Excess { .. } => {}
            item => {
                if peers.shares_counts(peer) {
                    self.handle_member_item(limiter, peer, of, item, now);
                }
            }
        }
        false
    }

    /// Processes an item about a key that is accepted only from a member with the same cluster's table.
    fn handle_member_item(&mut self, limiter: &Limiter, peer: PeerIndex, of: RuledKey<'_>, item: KeyItem, now: Now) {
        let RuledKey { key, rule } = of;
        let peers = &mut self.peers;
        let table = limiter.table();

        match item {
            KeyItem::Move { at, from, part } => {
                let moves = rule.is_metered().then(|| Move::new(at, from, Numbered { rule, part }));
                table.lock(key).metered().handle_moves(key, rule, moves.as_slice(), now);
            }
            KeyItem::Cancel(all) => table.lock(key).metered().cancel(key, rule, &all, now),
            KeyItem::Name(name) => table.lock(key).metered().handle_name(key, rule, &name, now),
            KeyItem::Refund(mut refund) => {
                if !peers.shares_division(peer, rule) {
                    // A recount has come between the sender's division and this node's. The refunded tokens were part
                    // of the level that it divided, so they must not be put into a slice again.
                    refund.unplaced = Amount::ZERO;
                }
                self.refunds.add(PendingRefund::passed_on(key, rule, refund, now.at), peers);
            }
            KeyItem::Lease(record, kept) => {
                self.with_leases(limiter, |leases, cx| leases.merge(cx, Some(peer), of, *record, Nanos(kept), now));
            }
            KeyItem::Want(want) => self.queues.handle_want(peers[peer].run_id(), of, want, 0, now.at),
            KeyItem::WantAbove(want, reserved) => {
                self.queues.handle_want(peers[peer].run_id(), of, want, reserved, now.at);
            }
            // `handle_key_item` deals with these
            KeyItem::Ask { .. } | KeyItem::Piece(_) | KeyItem::Nothing { .. } | KeyItem::CellUpdate(_) => {}
            KeyItem::Copy(_) | KeyItem::Ended(_) | KeyItem::Excess { .. } => {}
        }
    }
}
