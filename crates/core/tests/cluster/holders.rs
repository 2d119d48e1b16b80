//! Takes and changes leases in a test cluster, as the daemon does.

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::lease::{Acquired, Change, LeaseError, LeaseId, LeaseRequest, LeaseView, Terms};
use spillgate_core::time::Nanos;

use crate::network::Cluster;

/// A request for a lease that has no id yet.
pub fn wanted<'a>(limit: &'a str, key: &'a str, cost: u64, wait: u64) -> LeaseRequest<'a> {
    let check = Check { limit: LimitRef::Named(limit), key, cost, priority: "normal" };
    LeaseRequest { check, wait: Nanos(wait), terms: Terms::default() }
}

impl Cluster {
    /// Sends a request for a lease. Its ticket is also the id of the lease.
    pub fn begin_lease(&mut self, i: usize, request: &mut LeaseRequest<'_>) -> (u64, Acquired) {
        let ticket = self.ticket();
        request.terms.id = LeaseId(ticket.into());
        (ticket, self.call(i, |node, now, output| node.acquire(request, Some(ticket), now, output)).unwrap())
    }

    /// Sends a request for a lease, and waits for its decision.
    pub fn lease(&mut self, i: usize, mut request: LeaseRequest<'_>) -> Result<LeaseId, Decision> {
        let decision = match self.begin_lease(i, &mut request) {
            (_, Acquired::Decided(decision)) => decision,
            (ticket, Acquired::Waiting(_)) => self.answer(ticket)[0],
            (_, Acquired::NeedsCheck) => {
                let first = self.ask(i, &request.check);
                let ticket = self.wait(i, &[request.check], &[first], request.wait.0);
                let decision = ticket.map_or(first, |ticket| self.answer(ticket)[0]);
                if decision.allowed {
                    self.call(i, |node, now, output| node.reserve(&request, &decision, now, output)).unwrap();
                }
                decision
            }
        };
        if decision.allowed { Ok(request.terms.id) } else { Err(decision) }
    }

    /// Takes `cost` tokens of the key `k` under the limit `api`.
    pub fn take(&mut self, i: usize, cost: u64) -> Result<LeaseId, Decision> {
        self.lease(i, wanted("api", "k", cost, 0))
    }

    pub fn change(&mut self, i: usize, id: LeaseId, change: Change) -> Result<LeaseView, LeaseError> {
        self.call(i, |node, now, output| node.change_lease(id, change, now, output))
    }

    /// The leases that a node lists, in the order of their ids.
    pub fn held(&self, i: usize) -> Vec<LeaseId> {
        let mut ids: Vec<_> = self.node(i).leases(None, None, self.present(i)).iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        ids
    }

    /// What every node reports as remaining of the key `k`. All must agree.
    pub fn agreed(&mut self) -> u64 {
        let said: Vec<u64> = self.up().into_iter().map(|i| self.remaining(i, "k")).collect();
        assert!(said.iter().all(|remaining| *remaining == said[0]), "{said:?}");
        said[0]
    }

    /// Cuts a node off from all others.
    pub fn isolate(&mut self, i: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != i) {
            self.cut(i, other);
            self.cut(other, i);
        }
    }
}
