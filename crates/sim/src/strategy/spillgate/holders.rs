//! Clients that hold a lease while they work. They outlive their nodes, so their timers are those of the store.

use spillgate_core::decision::Check;
use spillgate_core::lease::{Acquired, Change, LeaseError, LeaseId, LeaseRequest, Terms};
use spillgate_core::time::Nanos;

use super::{Out, PeerMessage, Spillgate};
use crate::observe::{Observation, Request};
use crate::world::World;

/// A client at work.
#[derive(Debug)]
pub(super) struct Holder {
    request: Request,
    /// When its work is done, and when its lease expires as far as it knows.
    done: Nanos,
    expires: Nanos,
}

/// A lease has the number of its request.
fn lease_of(request: &Request) -> LeaseId {
    LeaseId(request.id.into())
}

impl Spillgate {
    /// Asks the request's node for a lease.
    pub(super) fn acquire(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        request: &Request,
        check: Check<'_>,
        wait: Nanos,
    ) {
        let terms = Terms { id: lease_of(request), ..Terms::default() };
        let process = self.processes[request.node].as_mut().expect("requests are sent to nodes that run");
        let mut out = Out::default();
        let now = super::time(world, request.node, &process.node);
        match process.node.acquire(&LeaseRequest { check, wait, terms }, Some(request.id), now, &mut out) {
            Ok(Acquired::Decided(decision)) => out.responses.push((request.id, vec![decision])),
            Ok(Acquired::Waiting(_)) => {}
            Ok(Acquired::NeedsCheck) | Err(_) => return world.decide(request, super::TOO_MANY),
        }
        process.waiting.insert(request.id, *request);
        self.carry(world, request.node, out);
    }

    /// Lets the client of an allowed request begin its work, if that takes time.
    pub(super) fn begin_work(&mut self, world: &mut World<'_, PeerMessage>, request: &Request) {
        let workload = world.scenario().workloads.get(usize::from(request.workload));
        let Some(lasts) = workload.and_then(|workload| workload.lasts) else { return };
        let now = world.now();
        let ttl = world.rule(request).spec().lease_ttl;
        self.go_on(world, Holder { request: *request, done: now.plus(lasts), expires: now.plus(ttl) });
    }

    /// A client renews its lease or releases it. If its lease has ended, it stops.
    pub(super) fn work(&mut self, world: &mut World<'_, PeerMessage>, id: u64) {
        let Some(mut holder) = self.holders.remove(&id) else { return };
        let request = holder.request;
        let now = world.now();
        if now < holder.done.min(holder.expires) {
            match self.change(world, &request, Change::Renew) {
                Ok(()) => holder.expires = now.plus(world.rule(&request).spec().lease_ttl),
                Err(LeaseError::Ended(_)) => holder.expires = now,
                Err(_) => {}
            }
            return self.go_on(world, holder);
        }
        world.observe(&Observation::Ended { at: world.stage().scenario_time(), request: &request });
        // a lease that can't be released expires
        let _ = self.change(world, &request, Change::Release);
    }

    /// Sets the client's timer. It renews after a third of the lease's life.
    fn go_on(&mut self, world: &mut World<'_, PeerMessage>, holder: Holder) {
        let renews = Nanos(world.rule(&holder.request).spec().lease_ttl.0.div_ceil(3));
        world.timer(world.store(), renews.min(holder.done.min(holder.expires).since(world.now())), holder.request.id);
        self.holders.insert(holder.request.id, holder);
    }

    /// Changes a lease at the node that has granted it, or else at the next one that accepts requests.
    fn change(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        request: &Request,
        change: Change,
    ) -> Result<(), LeaseError> {
        let nodes = &world.stage().cluster.nodes;
        let mut result = Err(LeaseError::Unavailable);
        let mut ring = (0..nodes.len()).map(|n| (request.node + n) % nodes.len());
        if let Some(node) = ring.find(|node| nodes[*node].serving && !nodes[*node].paused) {
            self.call(world, node, |node, now, out| {
                result = node.change_lease(lease_of(request), change, now, out).map(drop);
            });
        }
        result
    }

    /// Reports the leases at work that no running node knows, after a process has ended.
    pub(super) fn tell_lost_leases(&self, world: &mut World<'_, PeerMessage>, node: usize) {
        let at = world.stage().scenario_time();
        let now = world.clock(node);
        for Holder { request, .. } in self.holders.values() {
            if self.processes.iter().flatten().all(|process| process.node.lease(lease_of(request), now).is_none()) {
                let Request { limit, key, cost: tokens, .. } = *request;
                world.observe(&Observation::Forgotten { at, node, limit, key, tokens });
            }
        }
    }
}
