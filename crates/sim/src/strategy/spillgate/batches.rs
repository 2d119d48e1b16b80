//! Lets a node decide several checks together, all or none.

use spillgate_core::decision::{Check, Decision};

use super::{Out, PeerMessage, Spillgate, check_of, time, wait_of};
use crate::observe::Request;
use crate::world::World;

impl Spillgate {
    /// Collects the checks of a batch, and lets the node decide when all `size` are there. The checks of a batch arrive
    /// at the same instant, and have consecutive numbers.
    pub(super) fn add_to_batch(&mut self, world: &mut World<'_, PeerMessage>, request: &Request, size: usize) {
        self.batch.push(*request);
        if self.batch.len() < size {
            return;
        }
        let batch = std::mem::take(&mut self.batch);
        let scenario = world.scenario();
        let checks: Vec<Check<'_>> = batch.iter().map(|request| check_of(scenario, request)).collect();
        let process = self.processes[request.node].as_mut().expect("requests are sent to nodes that run");
        let now = time(world, request.node, &process.node);
        let decisions = process.node.check_all(&checks, now, &[]).expect("the scenario has only valid checks");
        process.waiting.extend(batch.iter().map(|request| (request.id, *request)));
        let ticket = batch[0].id;
        let mut out = Out::default();
        if !process.node.wait(ticket, &checks, &decisions, wait_of(scenario, request), now) {
            out.responses.push((ticket, decisions));
        }
        self.carry(world, request.node, out);
    }
}

/// The number and the decision of each check in a response. A check that was denied only because of another one gets
/// that one's reason.
pub(super) fn by_request((ticket, decisions): &(u64, Vec<Decision>)) -> impl Iterator<Item = (u64, Decision)> {
    let of_batch = decisions.iter().find_map(|decision| decision.reason);
    let with_reason = move |decision: &Decision| Decision { reason: decision.reason.or(of_batch), ..*decision };
    (*ticket..).zip(decisions.iter().map(with_reason))
}
