//! Charges or refunds the difference between what a lease under a rate has cost and what it should cost.

use std::sync::Arc;

use crate::amount::Amount;
use crate::counts::{Counted, RunId};
use crate::key::fnv;
use crate::lease::{Lease, LeaseId};
use crate::link::wire::Refund;
use crate::node::Node;
use crate::node::cluster::{Cluster, Passing};
use crate::table::{Shard, Urgency};
use crate::time::{Instant, Nanos, Now};

/// Up to this age, the refund of another node's lease waits for the counts of its grant.
const COUNTS_AWAITED: Nanos = Nanos::from_secs(60);

impl Node {
    /// Books what is missing of a lease. Only its keeper may.
    pub(super) fn book(&self, cluster: &mut Cluster, id: LeaseId, now: Now) {
        let run = cluster.membership.run_id();
        let Some(lease) = cluster.leasing.leases.get_mut(id) else { return };
        let unbooked = lease.unbooked(now.at);
        let before = lease.clone();
        if before.record.run != run && self.precedes_its_grant(&before, unbooked.refunded, now) {
            return;
        }
        if !lease.record.book(fnv(run.number, run.node.bytes()), unbooked) {
            return;
        }
        cluster.leasing.leases.log(id);
        cluster.leasing.booked.push((before.key, Arc::clone(&before.rule), Arc::clone(&before.record.key)));
        let mut shard = self.shard(before.key).lock();
        let record = &before.record;
        // the key may have got another plan since the lease was granted
        let rule = Arc::clone(shard.entry(before.key).map_or(&before.rule, |entry| &entry.rule));
        let is_in_window = shard.entry_for(before.key, &rule, now).counts_in(record.part, record.window_end, now);
        let Some(place) = shard.place(before.key) else { return };
        if unbooked.granted > 0 {
            // a later window has not got what was refunded, so it only pays what exceeds the estimate
            let beyond = before.due_cost(now.at).saturating_sub(record.cost);
            let cost = if is_in_window { unbooked.granted } else { unbooked.granted.min(beyond) };
            let levels = shard.at(place, now).levels(now);
            shard.grant(place, cost, Amount::tokens(cost), levels, now);
            let timing = shard.timing(place);
            // if two keepers have refunded the same tokens, the bucket may not have had room for both
            shard.at(place, now).pay_from_credit(Amount::tokens(cost), timing, now);
            self.cover_debt(shard.at(place, now), now);
        } else if is_in_window {
            self.refund_lease(cluster, &mut shard, place, &before, unbooked, now);
        }
        if self.config.clustered {
            // the counts travel with the record that says so
            shard.note_urgent(before.key);
            cluster.report_shard(&mut shard, Urgency::Urgent, now);
            cluster.end_report();
        }
    }

    /// Whether a bucket is too full to have counted the grant that is to be refunded. After a fault, a lease can arrive
    /// before its counts. The bucket would drop the refund, and then take the grant.
    fn precedes_its_grant(&self, lease: &Lease, refund: u64, now: Now) -> bool {
        let (rule, age) = (&lease.rule, Nanos(now.wall.saturating_sub(lease.record.granted)));
        if rule.algorithm().windowed() || !rule.is_slow() || age > COUNTS_AWAITED {
            return false;
        }
        let mut shard = self.shard(lease.key).lock();
        let missing = shard.place(lease.key).map_or(Amount::ZERO, |place| {
            let entry = shard.at(place, now);
            entry.rule.whole() - entry.levels(now).total
        });
        (missing + rule.fill().refilled(rule.whole(), age)).ceil() < refund
    }

    fn refund_lease(&self, cluster: &mut Cluster, shard: &mut Shard, place: usize, of: &Lease, it: Counted, now: Now) {
        let timing = shard.timing(place);
        let entry = shard.at(place, now);
        let mut unplaced = Amount::tokens(entry.count_refund_up_to(of.record.part, it.refunded, timing, now));
        if !self.config.clustered {
            entry.slice.give_back(&entry.rule, now, unplaced);
            return;
        }
        // A node that this one does not hear may be refunding the same tokens. So they are counted at once, but only a
        // recount puts them into slices.
        let is_only_keeper = of.record.run == cluster.membership.run_id()
            || cluster.membership.is_settled() && self.standing().silent == 0;
        if is_only_keeper && cluster.membership.division().is_some() {
            unplaced -= entry.slice.give_back(&entry.rule, now, unplaced);
        }
        let refund = Refund { unplaced, uncounted: 0, hops: cluster.refund_hops() };
        let passing = Passing { key: of.key, rule: Arc::clone(&entry.rule), refund, since: now.at };
        if !is_only_keeper {
            cluster.give_up(&passing);
        } else if unplaced > Amount::SLACK {
            cluster.add_refund(passing);
        }
    }
}

impl Cluster {
    /// Whether this node has a table, and peers take its changes of leases.
    pub(super) fn keeps_leases(&self) -> bool {
        self.joining.is_none() && !self.membership.has_left()
    }

    /// Whether this node is the keeper of the leases that a run has granted. The keeper is that run as long as it
    /// responds, and otherwise the first of the members that do.
    pub(super) fn is_keeper(&self, run: &RunId, now: Instant) -> bool {
        let own = self.membership.run_id();
        let mut others = self.live_members(now).map(|(place, _)| &self.links[place]);
        let goes_first = |link| self.shares_counts(link) && (link.run_id() == *run || link.replica.node < own.node);
        self.keeps_leases() && (*run == own || !others.any(goes_first))
    }
}
