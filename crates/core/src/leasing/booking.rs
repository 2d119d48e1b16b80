//! Charges or refunds the difference between what a lease under a rate has cost and what it should cost.

use std::sync::Arc;

use parking_lot::MutexGuard;

use super::Leases;
use super::context::Context;
use super::registry::Lease;
use crate::amount::Amount;
use crate::counts::{Counted, Pending, RunId};
use crate::key::{KeyId, fnv};
use crate::lease::{LeaseId, Record};
use crate::limit::{Origin, Rule};
use crate::metering::Numbered;
use crate::requests::PendingRefund;
use crate::store::{Settlement, StoreOp, StoreResult};
use crate::table::{EntryIndex, Shard, Table};
use crate::time::{Nanos, Now};

/// A refund for another node's lease waits for the counts of the lease's grant, until the lease is this old.
const COUNTS_AWAITED: Nanos = Nanos::from_secs(60);

impl Leases {
    /// Charges or refunds the part of a lease's cost that has not been booked. Only the lease's keeper may call this.
    /// While a central store decides, the booking waits until the store has counted it.
    pub(super) fn book(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        if self.at_store.contains_key(&id) || self.book_shortfall(cx, id, now) {
            return;
        }
        let Some(lease) = self.registry.get(id) else { return };
        let (unbooked, record) = (lease.unbooked(now.at), &lease.record);
        let is_substitute = record.run != cx.peers.membership().run_id();
        // a refund that two nodes have booked hides the tokens of the key's other leases, until one booking is taken back
        let is_hidden =
            self.booked_twice.range((lease.key, LeaseId(0))..).next().is_some_and(|(key, _)| *key == lease.key);
        // So does a peer's refund of tokens that a silent member has granted, unless a central store has counted both. And a
        // member that returns may send its refund of this lease before the record of it.
        let lacks_counts = self.may_lack_records(cx, now) && !cx.limiter.store_decides_alone();
        let is_hidden = is_hidden || lease.rule.is_metered() && lacks_counts;
        let may_lack_grant = is_hidden || is_substitute && awaits_counts(cx, record, now);
        if is_substitute && leaves_correction(cx, lease)
            || may_lack_grant && is_too_full(cx, lease, unbooked.refunded, now)
        {
            return;
        }
        let (rule, due) = due(cx, lease, unbooked, now);
        if !cx.limiter.store_decides() || due == Counted::default() {
            self.count_booking(cx, id, unbooked, due, now);
            return;
        }
        let part = if rule.has_same_parts(&lease.rule) { record.part } else { u64::MAX };
        let refund = StoreOp::RefundLease { part, granted: record.granted / 1_000_000 };
        let (op, cost) = if due.granted > 0 { (StoreOp::ChargeLease, due.granted) } else { (refund, due.refunded) };
        let settlement = Settlement { lease: id, rule, key: Arc::clone(&record.key), op, cost, unbooked };
        self.at_store.insert(id, Some(settlement));
        self.outcomes.has_settlements = true;
    }

    /// Handles the rest of a refund that a central store has cut short, and returns false if the lease has none.
    ///
    /// A silent member may have made the same refund. If the rest counted as booked, the correction would charge it although
    /// nobody has refunded it. So it stays open until the members' records have arrived. What is still open then, a caller
    /// has refunded already.
    fn book_shortfall(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) -> bool {
        let may_lack_records = self.may_lack_records(cx, now);
        let Some(lease) = self.registry.get_mut(id).filter(|lease| lease.is_short) else { return false };
        let unbooked = lease.unbooked(now.at);
        if due(cx, lease, unbooked, now).1.refunded == 0 {
            return false;
        }
        if !may_lack_records {
            lease.is_short = false;
            self.count_booking(cx, id, unbooked, Counted::default(), now);
        }
        true
    }

    /// Whether a member is silent, or has only just returned.
    fn may_lack_records(&self, cx: &Context<'_>, now: Now) -> bool {
        cx.limiter.summary().get().silent > 0 || now.at < self.records_awaited_until
    }

    /// Notes in each lease of a metered key whether a reset has cancelled its tokens. This node has just reset the key's
    /// `count`. The count could not tell that later: it remembers only its last reset, and may be merged with another.
    pub fn note_reset(&mut self, cx: &mut Context<'_>, (limit, key): (&str, &str), count: KeyId, now: Now) {
        let is_of_key = |lease: &&Lease| *lease.record.key == *key && lease.rule.limit() == limit;
        let leases = self.registry.after(None).filter(is_of_key).filter(|lease| lease.rule.has_periods());
        let outcome = |lease: &Lease| {
            let mut shard = cx.table().lock(count);
            let ((holder, of), part) = (count_of(&mut shard, lease, false, now), lease.record.part);
            let entry = shard.find(count, now)?;
            let until = if holder == count { entry.cancelled_until(&of, part, now) } else { 0 };
            Some((lease.record.id, entry.reset().mark(), lease.record.is_cancelled(until)))
        };
        let outcomes: Vec<_> =
            leases.filter(|lease| lease.rule.origin() != Origin::Inline).filter_map(outcome).collect();
        for (id, mark, is_cancelled) in outcomes {
            if self.registry.get_mut(id).is_some_and(|lease| lease.record.note_reset(mark, is_cancelled)) {
                self.registry.log(id);
                self.review(cx, id, now);
            }
        }
    }

    /// The settlements that have begun to wait for a central store since the last call.
    pub fn take_settlements(&mut self) -> Vec<Settlement> {
        self.at_store.values_mut().filter_map(Option::take).collect()
    }

    /// Books a settlement that has waited for a central store. Returns the tokens that the key's running count has got back.
    pub fn book_settlement(
        &mut self,
        cx: &mut Context<'_>,
        of: &Settlement,
        stored: Option<&StoreResult>,
        now: Now,
    ) -> u64 {
        let due = match (stored, self.registry.get(of.lease)) {
            (Some(stored), _) if !of.op.takes() => Counted { granted: 0, refunded: stored.refunded },
            // the period may have ended meanwhile
            (_, Some(lease)) => due(cx, lease, of.unbooked, now).1,
            (_, None) => Counted::default(),
        };
        self.at_store.remove(&of.lease);
        let is_short = stored.is_some() && !of.op.takes() && due.refunded < of.cost;
        let stays_open = is_short && (of.rule.is_slow() || of.rule.is_metered()) && self.may_lack_records(cx, now);
        self.registry.get_mut(of.lease).into_iter().for_each(|lease| lease.is_short = stays_open);
        let refunded = self.count_booking(cx, of.lease, if stays_open { due } else { of.unbooked }, due, now);
        self.review(cx, of.lease, now);
        refunded
    }

    /// Notes `unbooked` as booked in the lease's record, and adds `due` to the key's running counts. Returns the tokens
    /// that it has refunded to them, which are no more than the key had used.
    fn count_booking(&mut self, cx: &mut Context<'_>, id: LeaseId, unbooked: Counted, due: Counted, now: Now) -> u64 {
        let run = cx.peers.membership().run_id();
        let Some(lease) = self.registry.get_mut(id) else { return 0 };
        let (mut shard, index, of, part) = locate(cx.table(), lease, now);
        if !lease.record.book(booker(&run), unbooked) {
            return 0;
        }
        let (entry, stay) = (shard.at(index, now), Numbered { rule: &of, part });
        if due.granted > 0 && lease.record.overrun().is_some() {
            let rule = [&entry.rule, &of].into_iter().find(|rule| rule.is_metered());
            lease.charged_in = rule.map(|rule| (Arc::clone(rule), rule.part_at(now.wall)));
        }
        let lease = lease.clone();
        self.registry.log(id);
        let (key, is_cancelled) = (entry.key, lease.record.is_cancelled(entry.cancelled_until(&of, part, now)));
        self.outcomes.booked.push(key);
        let mut refunded = 0;
        if due.granted > 0 && of.is_metered() && !entry.rule.is_metered() {
            // work that has begun under a metered limit belongs on its bill
            let own = Pending { part: of.part_at(now.wall), counted: Counted::grant(due.granted), is_restored: false };
            entry.count_again(own, &of, now);
        } else if due.granted > 0 {
            let (levels, members) = (entry.levels(now), cx.peers.debtors());
            shard.grant(index, due.granted, Amount::tokens(due.granted), levels, members, now);
            let timing = shard.timing(index);
            // if two keepers have refunded the same tokens, the bucket may not have had room for both
            shard.at(index, now).pay_from_credit(Amount::tokens(due.granted), timing, now);
            cx.limiter.cover_debt(shard.at(index, now), now);
        } else if entry.running().excludes(stay, now) && !entry.periods().is_carried(entry.running(), stay, now) {
            // The count of the grant may have yet to arrive, so a refund may exceed the stay's usage. Tokens are granted if two
            // nodes have made the same refund.
            if !is_cancelled && unbooked != Counted::default() {
                entry.count_again(Pending { part, counted: unbooked, is_restored: false }, &of, now);
            }
        } else if due.refunded > 0 {
            refunded = refund_lease(cx, &mut shard, index, (&lease, stay), due, now);
            if refunded < due.refunded && of.is_metered() && lease.record.overrun().is_some() {
                // the second charge that this takes back has yet to arrive
                let counted = Counted { granted: 0, refunded: due.refunded - refunded };
                shard.at(index, now).count_again(Pending { part, counted, is_restored: false }, &of, now);
                cx.peers.membership_mut().request_recount();
            }
        }
        if cx.limiter.is_clustered() {
            // send the counts together with the record that shows them as booked
            cx.replication.report_key(cx.peers, &mut shard, key, now);
        }
        refunded
    }
}

/// What stands for a run in the bookings of a lease.
pub(super) fn booker(run: &RunId) -> u64 {
    fnv(run.number, run.node.bytes())
}

/// Whether the counts of another run's lease may still arrive. A recount gives each member all counts of the ended runs.
fn awaits_counts(cx: &Context<'_>, Record { run, granted, .. }: &Record, now: Now) -> bool {
    let membership = cx.peers.membership();
    let has_all = membership.is_settled() && membership.list().has_ended(&run.node, run.number);
    !has_all && Nanos(now.wall).since(Nanos(*granted)) <= COUNTS_AWAITED
}

/// Whether another member has booked the lease too, and takes back what was booked twice. That is the granting node, or else
/// the one whose name sorts first. If both nodes did, they would correct each other for as long as their link is broken.
fn leaves_correction(cx: &Context<'_>, lease: &Lease) -> bool {
    let Record { run, bookings, .. } = &lease.record;
    let members = cx.peers.membership().list().members().map(|(node, number)| RunId { node: Arc::clone(node), number });
    let mut before_this = members.filter(|member| member == run || *member.node < *cx.peers.me());
    !bookings.is_empty() && before_this.any(|member| bookings.iter().any(|booking| booking.run == booker(&member)))
}

/// Finds or makes the entry of a lease's count. Also returns the rule and the part that name the lease's tokens in that count.
/// For a cost above the estimate, those are the count that is running and the period of the settlement.
fn locate<'a>(table: &'a Table, lease: &Lease, now: Now) -> (MutexGuard<'a, Shard>, EntryIndex, Arc<Rule>, u64) {
    let (mut shard, overrun) = (table.lock(lease.key), lease.record.overrun());
    // if two nodes have charged that cost, one charge is taken back
    let is_taken_back = overrun.is_some() && lease.unbooked(now.at).refunded > 0;
    let charged = lease.charged_in.as_ref().filter(|_| is_taken_back);
    let ((key, of), part) = match charged {
        Some((rule, part)) => (count_of_stay(&mut shard, lease, Numbered { rule, part: *part }, false, now), *part),
        None => (count_of(&mut shard, lease, overrun.is_some(), now), lease.record.part),
    };
    // the key may have got another plan since the lease was granted
    let rule = shard.entry(key).map_or_else(|| Arc::clone(&of), |entry| Arc::clone(&entry.rule));
    let index = shard.index_for(key, &rule, now);
    match overrun.filter(|_| is_taken_back && charged.is_none() && rule.has_periods()) {
        Some(end) => (shard, index, Arc::clone(&rule), rule.part_at(end.at.min(now.wall))),
        None => (shard, index, of, part),
    }
}

/// The id of the count that has a lease's tokens, and the lease's rule with that count's tag. A change of settings may have
/// merged the count in which the lease was granted into another. A charge goes to the count that is running.
fn count_of(shard: &mut Shard, lease: &Lease, is_charge: bool, now: Now) -> (KeyId, Arc<Rule>) {
    count_of_stay(shard, lease, Numbered { rule: &lease.rule, part: lease.record.part }, is_charge, now)
}

/// Like [`count_of`], for the lease's tokens in that `stay`.
fn count_of_stay(
    shard: &mut Shard,
    lease: &Lease,
    stay: Numbered<'_>,
    is_charge: bool,
    now: Now,
) -> (KeyId, Arc<Rule>) {
    let (rule, part) = (Arc::clone(stay.rule), stay.part);
    if rule.origin() == Origin::Inline {
        return (lease.key, rule);
    }
    let (key, of) = shard.localize(lease.key.key_hash(lease.rule.count_tag()), rule, now);
    (if is_charge { key } else { shard.holder_of(key, Numbered { rule: &of, part }, now) }, of)
}

/// The key's rule, and by how much the `unbooked` tokens of a lease change the key's running counts.
fn due(cx: &Context<'_>, lease: &Lease, unbooked: Counted, now: Now) -> (Arc<Rule>, Counted) {
    let ((mut shard, index, of, part), record) = (locate(cx.table(), lease, now), &lease.record);
    let entry = shard.at(index, now);
    let is_in_window = !record.is_cancelled(entry.cancelled_until(&of, part, now))
        && entry.counts_in(&of, part, record.window_end, now);
    // an earlier refund did not go to the current window, so this window pays only what exceeds the estimate
    let beyond = Counted::grant(unbooked.granted.min(lease.due_cost(now.at).saturating_sub(record.cost)));
    (Arc::clone(&entry.rule), if is_in_window { unbooked } else { beyond })
}

/// Whether the key is too full to have counted the grant of that `refund`. After a fault, a lease can arrive before its
/// counts. The full key would drop the refund, and then count the grant.
fn is_too_full(cx: &Context<'_>, lease: &Lease, refund: u64, now: Now) -> bool {
    let (rule, age) = (&lease.rule, Nanos(now.wall.saturating_sub(lease.record.granted)));
    let is_window = rule.algorithm().windowed();
    let still_counts = if is_window { now.wall < lease.record.window_end } else { rule.is_slow() };
    // a node without peers gets no counts, and its central store has the grant
    let is_in_store = cx.limiter.store_decides() && !cx.limiter.is_clustered();
    if !still_counts || is_in_store {
        return false;
    }
    let mut shard = cx.table().lock(lease.key);
    let (key, ..) = count_of(&mut shard, lease, false, now);
    let missing = shard.index_of(key).map_or(Amount::ZERO, |index| {
        let entry = shard.at(index, now);
        entry.rule.whole() - entry.levels(now).total
    });
    let refilled = if is_window { Amount::ZERO } else { rule.fill().refilled(rule.whole(), age) };
    // rounded to the nearest token, because a sliver of refill must not pass for a whole token of the grant
    missing + refilled + Amount::TOKEN.scaled(1, 2) < Amount::tokens(refund)
}

/// Refunds tokens that a lease has had in the stay `granted_in` to the entry at `index`, and returns how many.
fn refund_lease(
    cx: &mut Context<'_>,
    shard: &mut Shard,
    index: EntryIndex,
    (of, granted_in): (&Lease, Numbered<'_>),
    due: Counted,
    now: Now,
) -> u64 {
    let timing = shard.timing(index);
    let entry = shard.at(index, now);
    let refunded = entry.count_refund(Some(granted_in), due.refunded, timing, now);
    let mut unplaced = Amount::tokens(refunded);
    if !cx.limiter.is_clustered() {
        entry.slice.give_back(&entry.rule, now, unplaced);
        return refunded;
    }
    // A node that this node does not hear may be refunding the same tokens. In that case the tokens are counted at
    // once, but only a recount puts them into slices.
    let is_only_keeper = of.record.run == cx.peers.membership().run_id()
        || cx.peers.membership().is_settled() && cx.limiter.summary().get().silent == 0;
    if is_only_keeper && cx.peers.membership().division().is_some() {
        unplaced -= entry.slice.give_back(&entry.rule, now, unplaced);
    }
    let pending = PendingRefund::counted(entry.key, &entry.rule, unplaced, cx.peers, now.at);
    if !is_only_keeper {
        pending.give_up(cx.peers);
    } else if unplaced > Amount::SLACK {
        cx.refunds.add(pending, cx.peers);
    }
    refunded
}
