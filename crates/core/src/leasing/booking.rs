//! Charges or refunds the difference between what a lease under a rate has cost and what it should cost.

use std::sync::Arc;

use super::Leases;
use super::context::Context;
use super::registry::Lease;
use crate::amount::Amount;
use crate::counts::Counted;
use crate::key::{KeyId, fnv};
use crate::lease::LeaseId;
use crate::limit::{Origin, Rule};
use crate::requests::PendingRefund;
use crate::table::{Entry, EntryIndex, Shard};
use crate::time::{Nanos, Now};

/// A refund for another node's lease waits for the counts of the lease's grant, until the lease is this old.
const COUNTS_AWAITED: Nanos = Nanos::from_secs(60);

impl Leases {
    /// Charges or refunds the part of a lease's cost that has not been booked. Only the lease's keeper may call this.
    pub(super) fn book(&mut self, cx: &mut Context<'_>, id: LeaseId, now: Now) {
        let run = cx.peers.membership().run_id();
        let Some(lease) = self.registry.get_mut(id) else { return };
        let unbooked = lease.unbooked(now.at);
        let before = lease.clone();
        if before.record.run != run && precedes_its_grant(cx, &before, unbooked.refunded, now) {
            return;
        }
        if !lease.record.book(fnv(run.number, run.node.bytes()), unbooked) {
            return;
        }
        self.registry.log(id);
        self.outcomes.booked.push((before.key, Arc::clone(&before.rule), Arc::clone(&before.record.key)));
        let (record, mut shard) = (&before.record, cx.table().lock(before.key));
        let (key, of) = count_of(&mut shard, &before, unbooked.granted > 0, now);
        // the key may have got another plan since the lease was granted
        let rule = shard.entry(key).map_or_else(|| Arc::clone(&of), |entry| Arc::clone(&entry.rule));
        let index = shard.index_for(key, &rule, now);
        let entry = shard.at(index, now);
        let is_cancelled = record.granted < entry.cancelled_until(&of, record.part);
        let ended = entry.ended_for(&of, record.part, now);
        let is_in_window =
            !is_cancelled && ended.is_none() && entry.counts_in(&of, record.part, record.window_end, now);
        if unbooked.granted > 0 {
            // an earlier refund did not go to the current window, so this window pays only what exceeds the estimate
            let beyond = before.due_cost(now.at).saturating_sub(record.cost);
            let cost = if is_in_window { unbooked.granted } else { unbooked.granted.min(beyond) };
            let levels = shard.at(index, now).levels(now);
            shard.grant(index, cost, Amount::tokens(cost), levels, now);
            let timing = shard.timing(index);
            // if two keepers have refunded the same tokens, the bucket may not have had room for both
            shard.at(index, now).pay_from_credit(Amount::tokens(cost), timing, now);
            cx.limiter.cover_debt(shard.at(index, now), now);
        } else if is_in_window {
            refund_lease(cx, &mut shard, index, &before, unbooked, now);
        } else if let Some((rule, part)) = ended.filter(|_| !is_cancelled) {
            entry.refund_ended((&rule, part), unbooked.refunded);
        }
        if cx.limiter.is_clustered() {
            // send the counts together with the record that shows them as booked
            cx.replication.report_key(cx.peers, &mut shard, key, now);
        }
    }
}

/// The id of the count that has a lease's tokens, and the lease's rule with that count's tag. A change of settings may have
/// merged the count in which the lease was granted into another. A charge goes to the count that is running.
fn count_of(shard: &mut Shard, lease: &Lease, is_charge: bool, now: Now) -> (KeyId, Arc<Rule>) {
    let (rule, part) = (Arc::clone(&lease.rule), lease.record.part);
    let has_usage = |entry: &mut Entry| !is_charge && entry.has_usage_of(rule.period(part));
    if rule.origin() == Origin::Inline || rule.has_periods() && shard.find(lease.key, now).is_some_and(has_usage) {
        return (lease.key, rule);
    }
    let (key, of) = shard.localize(lease.key.of_count(rule.count_tag()), rule, now);
    (if is_charge { key } else { shard.holder_of(key, &of, part, now) }, of)
}

/// Whether a refund would overtake its grant, because the key is too full to have counted that grant. After a fault, a
/// lease can arrive before its counts. The full key would drop the refund, and then count the grant.
fn precedes_its_grant(cx: &Context<'_>, lease: &Lease, refund: u64, now: Now) -> bool {
    let (rule, age) = (&lease.rule, Nanos(now.wall.saturating_sub(lease.record.granted)));
    let is_window = rule.algorithm().windowed();
    let still_counts = if is_window { now.wall < lease.record.window_end } else { rule.is_slow() };
    if !still_counts || age > COUNTS_AWAITED {
        return false;
    }
    let mut shard = cx.table().lock(lease.key);
    let missing = shard.index_of(lease.key).map_or(Amount::ZERO, |index| {
        let entry = shard.at(index, now);
        entry.rule.whole() - entry.levels(now).total
    });
    let refilled = if is_window { Amount::ZERO } else { rule.fill().refilled(rule.whole(), age) };
    (missing + refilled).ceil() < refund
}

/// Refunds tokens of a lease to the entry at `index`.
fn refund_lease(cx: &mut Context<'_>, shard: &mut Shard, index: EntryIndex, of: &Lease, unbooked: Counted, now: Now) {
    let timing = shard.timing(index);
    let entry = shard.at(index, now);
    let newest = if entry.rule.has_same_parts(&of.rule) { of.record.part } else { u64::MAX };
    let mut unplaced = Amount::tokens(entry.count_refund_up_to(newest, unbooked.refunded, timing, now));
    if !cx.limiter.is_clustered() {
        entry.slice.give_back(&entry.rule, now, unplaced);
        return;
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
}
