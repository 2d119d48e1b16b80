//! Charges or refunds the difference between what a lease under a rate has cost and what it should cost.
//!
//! The lease's *keeper* does this, and then *books* the amount in the lease's state, see [`crate::crdt::lease_state`]. During a
//! fault, two nodes may both act as the keeper. The merged state then shows both bookings, and one node undoes the
//! excess.
//!
//! A booking is exactly what was written to the counts, so that an undo restores them. A booking of a cost above the
//! estimate also names its stay, and an undo goes there. Tokens that the key can't take back are waived.

use std::sync::Arc;

use parking_lot::MutexGuard;

use super::Leases;
use super::context::Context;
use super::registry::Lease;
use super::stays::{charged_stay, hash_of, is_cancelled, is_charge_cancelled, next_booking};
use crate::crdt::lease_state::{Booking, LeaseId, LeaseState};
use crate::crdt::{Counted, Pending, RunId};
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::key::{KeyId, fnv};
use crate::model::limit::{Origin, Rule};
use crate::model::time::{Nanos, Now};
use crate::requests::{PendingRefund, Spent};
use crate::store::{Settlement, StoreOp, StoreResult};
use crate::table::{Entry, EntryIndex, Shard, Table};

/// A refund for another node's lease waits for the counts of the lease's grant, until the lease is this old.
const COUNTS_AWAITED: Nanos = Nanos::from_secs(60);

impl Leases {
    /// Charges or refunds the part of a lease's cost that has not been booked. Only the lease's keeper may call this.
    /// While a central store decides, the booking waits until the store has counted it.
    pub(super) fn book(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        if self.at_store.contains_key(&id) {
            return;
        }
        let Some(lease) = self.registry.get(id) else { return };
        debug_assert!(cx.is_keeper(&lease.record.run, now.at));
        let unbooked = next_booking(cx.table(), lease, now);
        let record = &lease.record;
        let is_substitute = record.run != cx.peers.membership().run_id();
        if is_substitute && leaves_correction(cx, lease) {
            return;
        }
        // A refund can't lower a key's usage below zero, so it has to wait while the usage may be temporarily too low.
        // That is so if two nodes have refunded the same lease of the key, until one refund is undone.
        let is_refunded_twice =
            self.booked_twice.range((lease.key, LeaseId(0))..).next().is_some_and(|(key, _)| *key == lease.key);
        // Under a metered limit, a refund may also have to wait while a member is silent, or just after. A peer may
        // have refunded tokens that the silent member has not reported yet, or that member's own refund of this lease
        // may arrive before its booking.
        let awaits_member = lease.rule.is_metered() && self.may_lack_records(cx, now);
        let awaits_report = is_substitute && awaits_counts(cx, record, now);
        let may_lack_grant = is_refunded_twice || awaits_member || awaits_report;
        if may_lack_grant && is_too_full(cx, lease, unbooked.refunded, now) {
            return;
        }
        if awaits_member && unbooked.refunded > 0 && seems_cancelled(cx, lease, now) {
            return;
        }

        let (rule, due) = due(cx, lease, unbooked, now);
        if !cx.limiter.store_decides() || due == Counted::default() {
            self.count_booking(cx, id, unbooked, due, now);
            return;
        }
        let part = if rule.has_same_parts(&lease.rule) { record.part } else { u64::MAX };
        let refund = StoreOp::RefundLease { part, granted: record.granted / 1_000_000 };
        let is_charge = due.granted > 0;
        let op = if is_charge { StoreOp::ChargeLease } else { refund };
        let cost = if is_charge { due.granted } else { due.refunded };
        let settlement = Settlement { lease: id, rule, key: Arc::clone(&record.key), op, cost, unbooked };
        self.at_store.insert(id, Some(settlement));
        self.outcomes.has_settlements = true;
    }

    /// Whether a member's changes of leases may be missing here: the member is silent or has only just returned, or this
    /// process has just been paused.
    pub(super) fn may_lack_records(&self, cx: &Context<'_>, now: Now) -> bool {
        cx.limiter.summary().get().silent > 0 || now.at < self.records_awaited_until.max(self.behind_until)
    }

    /// Must follow each change of a lease's bookings. If several runs have booked the lease, their reports may arrive
    /// after it. Its row is not final until all members have reported their counts up to now.
    pub(super) fn await_reports(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        let Some(lease) = self.registry.get_mut(id) else { return };
        if lease.rule.is_metered() && lease.record.has_several_bookers() {
            lease.corrected_at = now.wall;
            cx.replication.note_period_end(now.wall);
        }
    }

    /// Notes in each lease of a metered key whether a reset has cancelled the lease's tokens. This node has just reset
    /// the key's count with the id `count`.
    ///
    /// The table could not answer that later. An entry remembers only its last reset, and may be merged with another.
    /// A reset that names its stays needs no notes.
    pub fn note_reset(&mut self, cx: &mut Context<'_>, limit: &str, key: &str, count: KeyId, now: Now) {
        let names_stays = |entry: &Entry| entry.periods().knows_reset(entry.reset().mark());
        if cx.table().lock(count).entry(count).is_some_and(names_stays) {
            return;
        }
        let leases = self.registry.of_key(key).filter(|lease| lease.rule.limit() == limit && lease.rule.has_periods());
        let outcomes: Vec<_> = leases
            .filter(|lease| lease.rule.origin() != Origin::Inline)
            .filter_map(|lease| reset_outcome(cx, &lease, count, now))
            .collect();
        for (id, mark, is_cancelled) in outcomes {
            let Some(lease) = self.registry.get_mut(id) else { continue };
            if lease.record.note_reset(mark, is_cancelled) {
                self.registry.log(id);
                self.review(cx, id, now);
            }
        }
    }

    /// The settlements that have begun to wait for a central store since the last call.
    pub fn take_settlements(&mut self) -> Vec<Settlement> {
        self.at_store.values_mut().filter_map(Option::take).collect()
    }

    /// Books a settlement that has waited for a central store. Returns the tokens that were refunded to the key's
    /// running period.
    ///
    /// For example, a lease has reserved 100 tokens and ends with a cost of 60. The store is asked to refund 40, and
    /// `stored` is its result, or `None` if it has not counted the settlement. If it has refunded only 25, this node
    /// refunds 25 too, unless the cluster knows the key's usage better than the store.
    pub fn book_settlement(
        &mut self,
        cx: &mut Context<'_>,
        of: &Settlement,
        stored: Option<&StoreResult>,
        now: Now,
    ) -> u64 {
        let trusts_cluster = self.cluster_knows_usage(cx, &of.rule, now);
        let is_refund = !of.op.takes();
        let due = match (stored, self.registry.get(of.lease)) {
            (Some(stored), _) if is_refund && !trusts_cluster => Counted { granted: 0, refunded: stored.refunded },
            // The amount is computed again, because the lease's period may have ended while the store was asked.
            (_, Some(lease)) => due(cx, lease, of.unbooked, now).1,
            (_, None) => Counted::default(),
        };

        // The lease no longer waits for the store. Apply the amount to its key, and note that in the lease.
        self.at_store.remove(&of.lease);
        let refunded = self.count_booking(cx, of.lease, of.unbooked, due, now);
        self.review(cx, of.lease, now);
        refunded
    }

    /// Whether the cluster's count decides a refund, and not the store, which may have lost tokens. That holds for a
    /// metered limit, and for a slow one while the cluster's count is complete.
    fn cluster_knows_usage(&self, cx: &Context<'_>, rule: &Rule, now: Now) -> bool {
        let is_slow_and_complete = rule.is_slow() && !self.may_lack_records(cx, now);
        cx.limiter.is_clustered() && (rule.is_metered() || is_slow_and_complete)
    }

    /// Charges or refunds `unbooked`, and books the result in the lease's state.
    ///
    /// `due` is the part of `unbooked` that affects the key's running period, see [`due()`]. Returns the tokens that
    /// were refunded to that period, which are no more than the key had used.
    fn count_booking(&mut self, cx: &mut Context<'_>, id: LeaseId, unbooked: Counted, due: Counted, now: Now) -> u64 {
        let may_lack_records = self.may_lack_records(cx, now);
        let Some(lease) = self.registry.get_mut(id).filter(|lease| lease.record.has_room()) else { return 0 };
        let (mut shard, index, of, part) = locate(cx.table(), lease, now);
        let stay = Numbered { rule: &of, part };
        let is_cancelled = is_cancelled(&mut shard, index, lease, stay, now);
        let entry = shard.at(index, now);
        let key = entry.key();
        let has_ended = entry.running().excludes(stay, now) && !entry.periods().is_carried(entry.running(), stay, now);

        let mut written_to = hash_of(stay);
        let mut written = Counted::grant(unbooked.granted);
        if due.granted > 0 {
            // The rest undoes a refund of the estimate.
            let rest = Counted::grant(unbooked.granted.saturating_sub(due.granted));
            if has_ended && !is_cancelled && rest.granted > 0 {
                entry.count_again(Pending { part, counted: rest, is_restored: false }, &of, now);
            }
            written_to = charge_lease(cx, &mut shard, index, lease, stay, due.granted, now);
        } else if has_ended && !is_cancelled {
            // A refund may exceed the usage of an ended stay, because the report of the grant may have yet to arrive. A
            // charge here undoes a refund that two nodes have made.
            entry.count_again(Pending { part, counted: unbooked, is_restored: false }, &of, now);
            written = unbooked;
        } else if !has_ended && due.refunded > 0 {
            written.refunded = refund_lease(cx, &mut shard, index, lease, stay, due, now);
        }

        let run = booker(&cx.peers.membership().run_id());
        match (lease.record.overrun(), written_to) {
            (Some(_), Some(stay)) => lease.record.book(Booking::in_stay(run, stay), written),
            _ => lease.record.book(run, written),
        };
        let may_lack_grant = of.is_metered() && may_lack_records && written.refunded < due.refunded;
        if !may_lack_grant {
            lease.record.waive(unbooked.refunded.saturating_sub(written.refunded));
        }

        self.registry.log(id);
        self.outcomes.booked.push(key);
        self.await_reports(cx, id, now);
        if cx.limiter.is_clustered() {
            // The change is reported now, so that peers get it together with the lease's state that shows it as booked.
            cx.replication.report_key(cx.peers, &mut shard, key, now);
        }
        if has_ended { 0 } else { written.refunded }
    }
}

impl Lease {
    /// The refunds that this node may know only from the lease's state, while it hears only the `live` runs. Peers pass on
    /// the leases of a silent run, but not its counts.
    pub fn unreported_refunds(&self, live: &[RunId]) -> u64 {
        self.record.refunded_by_others(&Vec::from_iter(live.iter().chain(&self.source).map(booker)))
    }
}

/// The lease's id, the mark of the last reset of `count`, and whether that reset has cancelled the lease.
fn reset_outcome(cx: &Context<'_>, lease: &Lease, count: KeyId, now: Now) -> Option<(LeaseId, u64, bool)> {
    let mut shard = cx.table().lock(count);
    let (holder, of) = count_of(&mut shard, lease, false, now);
    let entry = shard.find(count, now)?;
    let until = if holder == count { entry.cancelled_until(&of, lease.record.part, now) } else { 0 };
    Some((lease.record.id, entry.reset().mark(), lease.record.is_cancelled(until)))
}

/// Whether [`is_charge_cancelled`] holds. While a member is silent, this node may just not have heard of its stay.
fn seems_cancelled(cx: &Context<'_>, lease: &Lease, now: Now) -> bool {
    let (mut shard, index, ..) = locate(cx.table(), lease, now);
    let key = shard.at(index, now).key();
    shard.entry(key).is_some_and(|entry| is_charge_cancelled(&shard, entry.periods(), lease))
}

/// Returns the hash that identifies a run in the bookings of a lease.
pub(super) fn booker(run: &RunId) -> u64 {
    fnv(run.number, run.node.bytes())
}

/// Whether the report of a grant by another run may still arrive. It can't once the run has ended and a recount has
/// finished, because a recount gives each member all reports of the ended runs. Nor is it awaited once the lease is
/// older than `COUNTS_AWAITED`.
fn awaits_counts(cx: &Context<'_>, LeaseState { run, granted, .. }: &LeaseState, now: Now) -> bool {
    let membership = cx.peers.membership();
    let has_all = membership.is_settled() && membership.list().has_ended(&run.node, run.number);
    !has_all && Nanos(now.wall).since(Nanos(*granted)) <= COUNTS_AWAITED
}

/// Whether this node must leave the lease to another member that has booked it too.
///
/// Only one node may undo a double booking: the granting node, or else the one whose name sorts first. If both did,
/// they would correct each other for as long as their link is broken.
fn leaves_correction(cx: &Context<'_>, lease: &Lease) -> bool {
    let LeaseState { run, bookings, .. } = &lease.record;
    let members = cx.peers.membership().list().members().map(|(node, number)| RunId { node: Arc::clone(node), number });
    let mut before_this = members.filter(|member| member == run || *member.node < *cx.peers.me());
    let has_booked = |member: RunId| bookings.of_runs.iter().any(|booking| booking.is_of_run(booker(&member)));
    !bookings.of_runs.is_empty() && before_this.any(has_booked)
}

/// Finds or makes the table entry that a booking of the lease goes to, and returns it with its locked shard.
///
/// Also returns the rule and the part of the window in which the lease's tokens are counted in that entry. A cost above
/// the estimate goes to the key's running count. If such a charge is being undone, the part is the one in which it was
/// charged.
fn locate<'a>(table: &'a Table, lease: &Lease, now: Now) -> (MutexGuard<'a, Shard>, EntryIndex, Arc<Rule>, u64) {
    let mut shard = table.lock(lease.key);
    let overrun = lease.record.overrun();
    // If two nodes have both charged the cost above the estimate, one of the charges has to be refunded.
    let is_taken_back = overrun.is_some() && lease.unbooked(now.at).refunded > 0;
    let charged = if is_taken_back { charged_stay(&shard, lease) } else { None };
    let part = charged.as_ref().map_or(lease.record.part, |stay| stay.part);
    let (key, of) = match &charged {
        Some(stay) => count_of_stay(&mut shard, lease, Numbered { rule: &stay.rule, part }, false, now),
        None => count_of(&mut shard, lease, overrun.is_some(), now),
    };
    // the key may have got another plan since the lease was granted
    let rule = shard.entry(key).map_or_else(|| Arc::clone(&of), |entry| Arc::clone(entry.rule()));
    let index = shard.index_for(key, &rule, now);
    // A booking names no stay if its rule is not metered. One from a disk may name none either.
    let is_stay_unknown = is_taken_back && charged.is_none();
    if let Some(end) = overrun
        && is_stay_unknown
        && rule.has_periods()
    {
        let settled_in = rule.part_at(end.at.min(now.wall));
        return (shard, index, rule, settled_in);
    }
    (shard, index, of, part)
}

/// Returns the id of the count that has a lease's tokens, and the lease's rule with that count's tag.
///
/// A change of settings may have merged the count in which the lease was granted into another. With `is_charge`, the
/// result is the count that is running now.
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
    let rule = Arc::clone(stay.rule);
    if rule.origin() == Origin::Inline {
        return (lease.key, rule);
    }
    let (key, of) = shard.localize(lease.key.key_hash(lease.rule.count_tag()), rule, now);
    if is_charge {
        return (key, of);
    }
    let holder = shard.metered().holder_of(key, Numbered { rule: &of, part: stay.part }, now);
    (holder, of)
}

/// Returns the key's current rule, and the part of the lease's `unbooked` tokens that affects the key's running period.
fn due(cx: &Context<'_>, lease: &Lease, unbooked: Counted, now: Now) -> (Arc<Rule>, Counted) {
    let (mut shard, index, of, part) = locate(cx.table(), lease, now);
    let record = &lease.record;
    let is_cancelled = is_cancelled(&mut shard, index, lease, Numbered { rule: &of, part }, now);
    let entry = shard.at(index, now);
    let window_end = if lease.delayed_until().is_some() { u64::MAX } else { record.window_end };
    let is_in_window = !is_cancelled && entry.counts_in(&of, part, window_end, now);
    // If the lease's window has ended or was reset, only a cost above the estimate is charged to the current window. A
    // charge that undoes a double refund is not, because that refund did not go to this window.
    let beyond = Counted::grant(unbooked.granted.min(lease.due_cost(now.at).saturating_sub(record.cost)));
    (Arc::clone(entry.rule()), if is_in_window { unbooked } else { beyond })
}

/// Whether the key has used fewer tokens than `refund`, which suggests that the lease's grant has not been counted here
/// yet.
///
/// After a fault, a lease can arrive before the report of its grant. The key would drop the refund because it is full,
/// and then count the grant.
///
/// Always false if the lease's tokens no longer count, under a bucket that is not slow, and at a node without a cluster
/// whose central store decides.
fn is_too_full(cx: &Context<'_>, lease: &Lease, refund: u64, now: Now) -> bool {
    let rule = &lease.rule;
    let age = Nanos(now.wall.saturating_sub(lease.record.granted));
    let is_window = rule.algorithm().windowed();
    // Metered tokens can count after `window_end`. An unlimited rate gives a lease no window, and a change of the
    // calendar can move the tokens into a period that ends later.
    let is_still_metered =
        || rule.is_metered() && due(cx, lease, Counted { granted: 0, refunded: refund }, now).1.refunded > 0;
    let still_counts =
        if is_window { now.wall < lease.record.window_end || is_still_metered() } else { rule.is_slow() };
    // A node without peers never gets a report of the grant, and its central store has counted the grant already.
    let is_in_store = cx.limiter.store_decides() && !cx.limiter.is_clustered();
    if !still_counts || is_in_store {
        return false;
    }
    let mut shard = cx.table().lock(lease.key);
    let (key, ..) = count_of(&mut shard, lease, false, now);
    let missing = shard.index_of(key).map_or(Amount::ZERO, |index| {
        let entry = shard.at(index, now);
        entry.rule().whole() - entry.levels(now).total
    });
    let refilled = if is_window { Amount::ZERO } else { rule.fill().refilled(rule.whole(), age) };
    // The comparison rounds to the nearest token, so that a tiny refill does not pass for a whole token of the grant.
    missing + refilled + Amount::TOKEN.scaled(1, 2) < Amount::tokens(refund)
}

/// Charges `tokens` for a lease to the entry at `index`. Returns the [hash](hash_of) of the stay that gets a cost above
/// the estimate.
fn charge_lease(
    cx: &Context<'_>,
    shard: &mut Shard,
    index: EntryIndex,
    lease: &Lease,
    granted_in: Numbered<'_>,
    tokens: u64,
    now: Now,
) -> Option<u64> {
    let rule = granted_in.rule;
    let entry = shard.at(index, now);
    if rule.is_metered() && !entry.rule().is_metered() {
        // The key's rule is no longer metered. The extra cost is still billed under the lease's rule.
        let part = rule.part_at(now.wall);
        entry.count_again(Pending { part, counted: Counted::grant(tokens), is_restored: false }, rule, now);
        return hash_of(Numbered { rule, part });
    }
    let levels = entry.levels(now);
    shard.grant(index, tokens, Amount::tokens(tokens), levels, cx.limiter.summary().get(), now);
    let timing = shard.timing(index);
    let entry = shard.at(index, now);
    // This charge may undo a double refund. The part of that refund that did not fit into the bucket was kept as a
    // credit, which now pays for the charge.
    entry.pay_from_credit(Amount::tokens(tokens), timing, now);
    cx.limiter.cover_debt(entry, now);
    if cx.limiter.keep_refill(entry, Spent { cost: tokens, gap: Nanos::ZERO }, now) {
        // the peers lend by the demand, which so far has only the estimate
        entry.add_demand(now.at, tokens);
    }
    let undoes_refund = lease.record.overrun().is_none();
    if rule.is_metered() && undoes_refund && entry.running().excludes(granted_in, now) {
        // Both refunds went to an ended stay that still counts against the running quota.
        entry.metered().bill_in(granted_in, tokens, now);
    }
    hash_of(entry.running())
}

/// Refunds `due.refunded` tokens of a lease to the entry at `index`, and returns how many the entry could take back.
/// `granted_in` is the stay in which the lease was granted.
fn refund_lease(
    cx: &mut Context<'_>,
    shard: &mut Shard,
    index: EntryIndex,
    of: &Lease,
    granted_in: Numbered<'_>,
    due: Counted,
    now: Now,
) -> u64 {
    let timing = shard.timing(index);
    let entry = shard.at(index, now);
    let refunded = entry.count_refund(Some(granted_in), due.refunded, timing, now);
    let mut unplaced = Amount::tokens(refunded);
    if !cx.limiter.is_clustered() {
        entry.give_back_to_slice(now, unplaced);
        return refunded;
    }
    // A node that this node does not hear may be refunding the same tokens. In that case the tokens are counted at
    // once, but only a recount puts them into slices.
    let is_own_grant = of.record.run == cx.peers.membership().run_id();
    let hears_all = cx.peers.membership().is_settled() && cx.limiter.summary().get().silent == 0;
    let is_only_keeper = is_own_grant || hears_all;
    if is_only_keeper && cx.peers.membership().division().is_some() {
        unplaced -= entry.give_back_to_slice(now, unplaced);
    }
    let pending = PendingRefund::counted(entry.key(), entry.rule(), unplaced, cx.peers, now.at);
    if !is_only_keeper {
        pending.give_up(cx.peers);
    } else if unplaced > Amount::SLACK {
        cx.refunds.add(pending, cx.peers);
    }
    refunded
}
