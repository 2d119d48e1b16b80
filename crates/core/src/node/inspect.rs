//! What a node reports about itself: its keys, tallies and peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::check::validate;
use super::cluster::Cluster;
use super::{Node, Tally};
use crate::counts::{Counted, RunId};
use crate::decision::{CheckError, LimitRef};
use crate::limit::{Accuracy, Catalog, Rule};
use crate::membership::process_of;
use crate::slice::policy;
use crate::slice::share::{WHOLE, part_of};
use crate::table::{Denial, Entry};
use crate::time::{Instant, Nanos, Now};
use crate::view::{Explanation, PeerView, ReplicaCount, ReplicaId, TopBy, TopKey};

impl Node {
    /// The state of a key. `None` if it has no entry and therefore is full.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn explain(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Option<Explanation>, CheckError> {
        validate(key, 0)?;
        let id = self.key_id(limit, key);
        let cluster = self.cluster.lock();
        let mut shard = self.shard(id).lock();
        let last_plan = shard.last_plan(id, limit);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = shard.rule(id, limit, key, now)?.into_owned();
        let (is_fixed, id) = (rule.rate().is_fixed(), if rule.is_concurrency() { id.of_slots() } else { id });
        let Some(known) = shard.place(id) else { return Ok(None) };
        let place = if is_fixed { known } else { shard.locate(id, limit, key, now)? };
        let portion = Arc::clone(shard.portion());
        let entry = shard.at(place, now);
        let usual = portion.share(id, &entry.rule);
        let (rule, share) = (&entry.rule, if entry.rule.is_sliced() { entry.slice.share() } else { WHOLE });
        Ok(Some(Explanation {
            algorithm: rule.algorithm().as_str(),
            accuracy: rule.spec().accuracy.as_str(),
            rate: rule.rate(),
            capacity: rule.capacity(),
            level: entry.levels(now).total.as_f64(),
            unacked: part_of(rule.whole(), usual.saturating_sub(share)).as_f64(),
            allowance: entry.capacity().as_f64(),
            weight: f64::from(share) / f64::from(WHOLE),
            demand: entry.slice.demand.rate(now.at),
            bound: self.bound(rule),
            window: entry.known().window(rule, now),
            denied: entry.last_denial.map(Denial::reason),
            denied_age: now.at.since(entry.last_denial.map_or(Instant::START, Denial::at)),
            replicas: self.replica_counts(&cluster, entry, now),
        }))
    }

    /// The counts of each process, this one's first.
    fn replica_counts(&self, cluster: &Cluster, entry: &Entry, now: Now) -> Vec<ReplicaCount> {
        let process = |run: &RunId| {
            let link = cluster.links.iter().find(|link| link.run_id() == *run);
            let guess = || ReplicaId { node: Arc::clone(&run.node), incarnation: process_of(run.number) };
            link.map_or_else(guess, |link| link.replica.clone())
        };
        let mut own = if self.config.clustered { entry.unreported() } else { Counted::grant(entry.granted) };
        let mut others: BTreeMap<ReplicaId, (Counted, Instant)> = BTreeMap::new();
        for slot in entry.slots().iter().filter(|slot| !slot.is_restored) {
            let Some(replica) = cluster.runs.id(slot.run).map(process) else { continue };
            if slot.run == cluster.own || replica == self.config.replica {
                own = own.plus(slot.counted);
            } else {
                let (counted, changed) = others.entry(replica).or_default();
                (*counted, *changed) = (counted.plus(slot.counted), slot.changed_at().max(*changed));
            }
        }
        let count = |replica, Counted { granted, refunded }, demand, age| ReplicaCount {
            replica,
            granted,
            refunded,
            recent: granted as u32,
            demand,
            age,
        };
        let own = count(self.config.replica.clone(), own, entry.slice.demand.rate(now.at), Nanos::ZERO);
        let others = others.into_iter().map(|(replica, (counted, at))| count(replica, counted, 0.0, now.at.since(at)));
        std::iter::once(own).chain(others).collect()
    }

    /// Keys in the table.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shards.iter().map(|s| s.0.lock().len()).sum()
    }

    /// Whether no key is in the table.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of evicted keys that held information.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.shards.iter().map(|s| s.0.lock().evictions).sum()
    }

    /// The most that all nodes may grant beyond a limit, in tokens. Infinite for `gossip`.
    #[must_use]
    pub fn bound(&self, rule: &Rule) -> f64 {
        let members = self.standing().members;
        match rule.spec().accuracy {
            _ if !self.config.clustered || rule.rate().is_fixed() => 0.0,
            Accuracy::Strict => 0.0,
            Accuracy::Bounded { .. } => {
                // `members` includes those that have just left, because their debt may still count
                policy::overshoot_max(rule, members).as_f64()
            }
            Accuracy::Gossip => f64::INFINITY,
        }
    }

    /// The tally of each limit, and the bound of its rule in tokens. The bound is NaN for limits that are not
    /// configured.
    #[must_use]
    pub fn tallies(&self) -> Vec<(String, Tally, f64)> {
        let catalog = Arc::clone(&self.catalog.read());
        let mut sums = self.sums(&catalog);
        for shard in &self.shards {
            for tally in shard.0.lock().tallied() {
                if let Some(sum) = sums.get_mut(usize::from(tally)) {
                    sum.keys += 1;
                }
            }
        }
        let bound = |name: &str| catalog.limits.find(name).map_or(f64::NAN, |l| self.bound(l.rule()));
        let names = catalog.tally_names();
        names.iter().zip(sums).map(|(name, sum)| (name.clone(), sum, bound(name))).collect()
    }

    /// The tally of each limit without [`Tally::keys`]. Its cost does not grow with the number of keys.
    #[must_use]
    pub fn counts(&self) -> Vec<(String, Tally)> {
        let catalog = Arc::clone(&self.catalog.read());
        let sums = self.sums(&catalog);
        catalog.tally_names().iter().cloned().zip(sums).collect()
    }

    fn sums(&self, catalog: &Catalog) -> Vec<Tally> {
        let mut sums = vec![Tally::default(); catalog.tally_names().len()];
        for shard in &self.shards {
            for (sum, tally) in sums.iter_mut().zip(shard.0.lock().tallies.all()) {
                sum.allowed += tally.allowed;
                sum.granted = sum.granted.saturating_add(tally.granted);
                sum.would_deny += tally.would_deny;
                sum.overshoot = sum.overshoot.max(tally.overshoot);
                for (sum, denied) in sum.denied.iter_mut().zip(tally.denied) {
                    *sum += denied;
                }
            }
        }
        sums
    }

    /// The `n` busiest keys at this node, each with the demand at its last request.
    #[must_use]
    pub fn top(&self, by: TopBy, n: usize) -> Vec<TopKey> {
        self.top_at(by, n, None)
    }

    /// The `n` busiest keys at this node, with the demand at `now` if that is given.
    #[must_use]
    pub fn top_at(&self, by: TopBy, n: usize, now: Option<Instant>) -> Vec<TopKey> {
        let mut top = Vec::new();
        for shard in &self.shards {
            shard.0.lock().top(by, n, now, &mut top);
        }
        top.sort_by(|a, b| match by {
            TopBy::Granted => b.granted.cmp(&a.granted),
            TopBy::Denied => b.denied.cmp(&a.denied),
            TopBy::Demand => b.demand.total_cmp(&a.demand),
        });
        top.truncate(n);
        top
    }

    /// The peers as this node sees them.
    #[must_use]
    pub fn peers(&self, now: Instant) -> Vec<PeerView> {
        self.cluster.lock().views(now)
    }

    /// How long a sample of the reports took until all peers had confirmed it, since the last call.
    #[must_use]
    pub fn take_converged(&self) -> Vec<Nanos> {
        std::mem::take(&mut self.cluster.lock().converged)
    }
}
