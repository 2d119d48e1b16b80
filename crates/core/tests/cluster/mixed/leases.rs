//! Leases in the mix. The central limiter is a list of holders. Each repeats its release or settlement after a fault.

use spillgate_core::lease::{Change, LeaseError, LeaseId};
use spillgate_core::limit::{Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use super::{Trial, quota, spec};
use crate::holders::wanted;
use crate::network::{MS, SECOND};

/// The limits of leases with their capacities: two concurrencies, and two quotas.
const LEASED: [(&str, u64); 4] = [("few", 2), ("many", 30), ("bucket", 3000), ("budget", 3000)];
/// The life of a lease whose holder vanishes.
const SHORT: u64 = 200 * MS;

pub fn limits() -> [(&'static str, RuleSpec); 4] {
    LEASED.map(|(name, capacity)| {
        let spec = match name {
            "bucket" => quota(Algorithm::TokenBucket, capacity),
            "budget" => quota(Algorithm::FixedWindow, capacity),
            _ => spec(Algorithm::FixedWindow, &format!("{capacity} at once")),
        };
        (name, RuleSpec { lease_ttl: Nanos(3600 * SECOND), ..spec })
    })
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    id: LeaseId,
    limit: &'static str,
    cost: u64,
    /// The node that has granted its lease in this round, and when.
    granted: Option<(usize, u64)>,
    /// When its lease expires, if it has vanished.
    until: u64,
    /// What it has done with its lease.
    end: Option<Change>,
}

/// The holders, and the node whose leases since some time may have died with it.
#[derive(Debug, Default)]
pub struct Holders {
    all: Vec<Holder>,
    lost: Option<(usize, u64)>,
    /// Whether both sides of a partition have all that was left.
    pub is_split: bool,
}

impl Holders {
    /// Notes that a node has crashed whose messages since that time have reached no peer.
    pub const fn lose(&mut self, node: usize, since: u64) {
        self.lost = Some((node, since));
    }

    fn may_be_lost(&self, holder: &Holder) -> bool {
        self.lost.zip(holder.granted).is_some_and(|((node, since), (by, at))| node == by && at >= since)
    }

    fn used(&self, limit: &str, now: u64, counts: impl Fn(&Holder) -> bool) -> u64 {
        let cost = |holder: &Holder| match holder.end {
            Some(Change::Settle(cost)) => cost,
            None if now < holder.until => holder.cost,
            _ => 0,
        };
        self.all.iter().filter(|holder| holder.limit == limit && counts(holder)).map(cost).sum()
    }
}

impl Trial {
    /// Takes a lease or ends one, if this trial has leases.
    pub(super) fn lease_traffic(&mut self, nodes: &[usize]) {
        let Some(known) = self.holders.as_ref().map(|holders| holders.all.len() as u64) else { return };
        let (i, (limit, capacity)) = (self.pick(nodes), self.pick(&LEASED));
        if self.below(2) == 0 && known > 0 {
            let (place, cost) = (known - 1 - self.below(known.min(8)), self.below(30));
            return self.end_lease(i, place as usize, cost);
        }
        let (cost, vanishes) = (1 + self.below(capacity.min(40) / 2), self.below(4) == 0);
        let mut request = wanted(limit, "k", cost, self.pick(&[0, 30 * MS]));
        (request.terms.ttl, request.terms.refunds_on_expiry) = (vanishes.then_some(Nanos(SHORT)), true);
        let Ok(id) = self.cluster.lease(i, request) else { return };
        let (now, holders) = (self.cluster.now, self.holders.as_mut().unwrap());
        let until = if vanishes { now + SHORT } else { u64::MAX };
        holders.all.push(Holder { id, limit, cost, granted: Some((i, now)), until, end: None });
        let used = holders.used(limit, now, |holder| !holders.may_be_lost(holder));
        assert!(used <= capacity || holders.is_split, "{used} tokens of {limit} are held");
    }

    /// The node may not know the lease yet.
    fn end_lease(&mut self, i: usize, place: usize, cost: u64) {
        let holder = &mut self.holders.as_mut().unwrap().all[place];
        let is_settled = cost > 0 && holder.limit.starts_with('b');
        if holder.until == u64::MAX {
            let end = *holder.end.get_or_insert(if is_settled { Change::Settle(cost) } else { Change::Release });
            let _ = self.cluster.change(i, holder.id, end);
        }
    }

    /// Every node must list the leases that are held, and must be able to grant exactly what they leave.
    pub(super) fn compare_leases(&mut self) {
        let Some(mut holders) = self.holders.take() else { return };
        let up = self.cluster.up();
        for holder in std::mem::take(&mut holders.all) {
            let i = self.pick(&up);
            let change = holder.end.or((holder.until == u64::MAX).then_some(Change::Renew));
            match change.map(|change| self.cluster.change(i, holder.id, change)) {
                Some(Err(LeaseError::Unknown)) if holders.may_be_lost(&holder) => {}
                Some(Err(error)) => panic!("{holder:?} at node {i}: {error}"),
                Some(Ok(_)) if holder.end != Some(Change::Release) => {
                    holders.all.push(Holder { granted: None, ..holder })
                }
                _ => {}
            }
        }

        // tokens that a node has refunded for a silent one reach the slices with the next recount
        self.cluster.run(2500 * MS);
        let held: Vec<LeaseId> = holders.all.iter().filter(|holder| holder.end.is_none()).map(|h| h.id).collect();
        up.iter().for_each(|i| assert_eq!(self.cluster.held(*i), held, "at node {i}"));

        for (limit, capacity) in LEASED {
            let left = capacity.saturating_sub(holders.used(limit, self.cluster.now, |_| true));
            for i in &up {
                assert_eq!(self.cluster.ask(*i, &wanted(limit, "k", 0, 0).check).remaining, left, "{limit} at {i}");
            }
            let [i, j] = [self.pick(&up), self.pick(&up)];
            let all = (left > 0).then(|| self.cluster.lease(i, wanted(limit, "k", left, SECOND)));
            let all = all.transpose().unwrap_or_else(|denied| panic!("{limit} has lost some of {left}: {denied:?}"));
            assert!(self.cluster.lease(j, wanted(limit, "k", 1, 0)).is_err(), "{limit} has more than {left}");
            all.inspect(|id| _ = self.cluster.change(i, *id, Change::Release).unwrap());
        }

        self.cluster.run(200 * MS);
        self.holders = Some(Holders { all: holders.all, ..Holders::default() });
    }
}

#[test]
fn random_features_and_faults_leave_the_leases_of_one_central_limiter() {
    spillgate_seeds::run(0..60, |seed| {
        let mut trial = Trial { holders: Some(Holders::default()), ..Trial::new(seed) };
        (0..15).for_each(|_| trial.round());
    });
}
