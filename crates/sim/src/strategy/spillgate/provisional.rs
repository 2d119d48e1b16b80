//! The provisional decisions of nodes without a share, in a scenario with `traffic = "gateway"`.
//!
//! The requests of the workloads still count as unavailable, and only the checker `provisional` sees these decisions. In a
//! scenario with `[billing]`, the customers get them instead.

use spillgate_core::internals::records::Source;

use super::billing::tell;
use super::{PeerMessage, Spillgate, check_of, time};
use crate::billing::BillingEvent;
use crate::observe::{Observation, Request};
use crate::scenario::Endpoint;
use crate::world::World;

impl Spillgate {
    /// Lets a node decide a request of a workload that it has found unavailable.
    pub(super) fn decide_provisionally(&self, world: &mut World<'_, PeerMessage>, request: &Request) {
        let scenario = world.scenario();
        if !scenario.nodes.has_gateways || scenario.billing.is_some() || scenario.has_leases() {
            return;
        }

        let Some(process) = &self.processes[request.node] else { return };
        let now = time(world, request.node, &process.node);
        let decision = process.node.provisional().check(&check_of(scenario, request), now);
        let decision = &(self.alter_provisional)(decision.expect("the request was valid for the node's own limiter"));
        world.observe(&Observation::Provisional { at: world.stage().scenario_time(), request, now, decision });
    }

    /// Lets a node bill the provisional grants of the customers, if it has joined.
    pub(super) fn bill_provisional(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        let can_bill = self.processes[at].as_ref().is_some_and(|process| process.node.provisional().can_bill());
        if !can_bill || world.scenario().billing.is_none() {
            return;
        }

        let mut billed_at = None;
        self.call(world, at, |node, now, out| {
            while node.provisional().can_bill() {
                let record = node.provisional().bill(now, out);
                node.merge(Vec::from_iter(record), Source::Own, now);
            }
            billed_at = Some(now);
        });
        if let Some(now) = billed_at {
            tell(world, at, now, BillingEvent::BilledProvisional);
        }
    }
}
