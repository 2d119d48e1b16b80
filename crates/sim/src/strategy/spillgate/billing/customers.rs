//! The requests of the customers. A customer's key is its number.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::lease::{Change, LeaseId, LeaseRequest, Terms};
use spillgate_core::metering::Row;
use spillgate_core::node::{Attempt, Node};
use spillgate_core::time::{Nanos, Now};

use super::super::{Out, PeerMessage, Spillgate};
use super::administrator::{PLANS, Settings};
use super::{one_of, tell};
use crate::billing::{BillingEvent, GRANTS_MAX, cost_of};
use crate::scenario::{BILLED_LIMIT, Endpoint};
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Customer {
    /// The plan that its requests name.
    plan: Option<&'static str>,
    /// What the administrator has last set.
    pub settings: Settings,
    /// How many grants it has had.
    grants: u32,
    /// The checks and charges that have not been refunded, each with the plan that it has named.
    refundable: Vec<(u32, Option<&'static str>)>,
    /// The grant that is a lease and has not been settled.
    leased: Option<u32>,
}

impl Customer {
    /// Whether it can have another grant.
    pub const fn is_active(&self) -> bool {
        self.grants < GRANTS_MAX
    }
}

/// The id of the lease that is this grant of this customer. The leases of the workloads have lower ids.
fn lease_of(customer: u32, grant: u32) -> LeaseId {
    LeaseId(u128::from(customer + 1) << 64 | u128::from(grant))
}

/// The length of the period in which a node counts the requests of `key` that name `plan`. `None` if it meters none.
fn period(node: &Node, key: &str, plan: Option<&str>, now: Now) -> Option<u64> {
    let row = node.metering().running(BILLED_LIMIT, key, plan.or(Some("")), now).ok()?;
    Some(row.period.ends - row.period.starts)
}

/// Whether a refund that names `plan` would go to the row that has the grant of this `cost`. The running quota also includes
/// what peers have counted under another calendar, but a refund goes to the running row first.
fn is_refundable(node: &Node, key: &str, plan: Option<&str>, cost: u64, now: Now) -> bool {
    let has_grant = |row: &Row| row.used / cost % 4 == 1;
    let Some(running) = node.metering().running(BILLED_LIMIT, key, plan, now).ok().filter(has_grant) else {
        return false;
    };
    node.metering().rows(BILLED_LIMIT, key, now).iter().all(|row| row.period != running.period || has_grant(row))
}

impl Spillgate {
    pub(super) fn name_plan(&mut self, world: &mut World<'_, PeerMessage>, customer: u32) {
        let plan = one_of(world, &PLANS);
        self.callers.customers[customer as usize].plan = world.random().happens(0.75).then_some(plan);
    }

    pub(super) fn send_check(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32) {
        let grant = self.ask_for_grant(world, at, customer, |node, check, now, _| {
            node.check(check, now, Attempt::First).is_ok_and(|decision| decision.allowed)
        });
        let own = &mut self.callers.customers[customer as usize];
        own.refundable.extend(grant.map(|grant| (grant, own.plan)));
    }

    pub(super) fn send_charge(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32) {
        let grant = self.ask_for_grant(world, at, customer, |node, check, now, _| {
            node.charge(check.limit, check.key, check.cost, now).is_ok()
        });
        let own = &mut self.callers.customers[customer as usize];
        own.refundable.extend(grant.map(|grant| (grant, own.plan)));
    }

    /// Settles the customer's lease, or takes one if it has none.
    pub(super) fn send_lease(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32) {
        let Customer { leased, grants, .. } = self.callers.customers[customer as usize];
        if let Some(grant) = leased {
            return self.settle(world, at, customer, grant);
        }
        let terms = Terms { id: lease_of(customer, grants), ..Terms::default() };
        let leased = self.ask_for_grant(world, at, customer, |node, check, now, out| {
            let request = LeaseRequest { check: *check, wait: Nanos::ZERO, terms };
            let decision = node.check(check, now, Attempt::First);
            decision.is_ok_and(|decision| decision.allowed && node.reserve(&request, &decision, now, out).is_ok())
        });
        self.callers.customers[customer as usize].leased = leased;
    }

    /// Asks for the customer's next grant with `send`, and returns its number if the node has counted it. Nothing is sent
    /// to a node at which the limit is not metered.
    fn ask_for_grant(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        customer: u32,
        send: impl FnOnce(&Node, &Check<'_>, Now, &mut Out) -> bool,
    ) -> Option<u32> {
        let Customer { plan, grants: grant, .. } = self.callers.customers[customer as usize];
        let (key, limit) = (customer.to_string(), LimitRef::Named(BILLED_LIMIT).or_plan(plan));
        let check = Check { limit, key: &key, cost: cost_of(grant), priority: "normal" };
        let mut granted_at = None;
        self.call(world, at, |node, now, out| {
            granted_at =
                period(node, &key, plan, now).filter(|_| send(node, &check, now, out)).map(|period| (now, period));
        });
        let (now, period) = granted_at?;
        tell(world, at, now, BillingEvent::Granted { customer, grant, is_settlement: false, period });
        self.callers.customers[customer as usize].grants += 1;
        Some(grant)
    }

    /// Refunds the customer's last check or charge, if the node has it in the period to which the refund would go.
    pub(super) fn send_refund(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32) {
        let Some((grant, plan)) = self.callers.customers[customer as usize].refundable.pop() else { return };
        let (key, cost, mut refunded_at) = (customer.to_string(), cost_of(grant), None);
        self.call(world, at, |node, now, out| {
            if is_refundable(node, &key, plan, cost, now)
                && node.refund(LimitRef::Named(BILLED_LIMIT).or_plan(plan), &key, cost, now).is_ok()
            {
                refunded_at = Some(now);
                node.flush(now, out);
            }
        });
        if let Some(now) = refunded_at {
            tell(world, at, now, BillingEvent::Refunded { customer, grant, is_settlement: false });
        }
    }

    /// Settles a lease for nothing, for its estimate, or for its estimate and the customer's next grant. The customer gives
    /// up a lease that the node does not know.
    fn settle(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32, grant: u32) {
        let own = &mut self.callers.customers[customer as usize];
        let (estimate, next) = (cost_of(grant), own.grants);
        own.leased = None;
        let (cost, mut settled_at) = (one_of(world, &[0, 0, estimate, estimate + cost_of(next)]), None);
        self.call(world, at, |node, now, out| {
            if let Some(period) = period(node, &customer.to_string(), None, now)
                && node.change_lease(lease_of(customer, grant), Change::Settle(cost), now, out).is_ok()
            {
                settled_at = Some((now, period));
            }
        });
        let Some((now, period)) = settled_at else { return };
        if cost == 0 {
            tell(world, at, now, BillingEvent::Refunded { customer, grant, is_settlement: true });
        } else if cost > estimate {
            tell(world, at, now, BillingEvent::Granted { customer, grant: next, is_settlement: true, period });
            self.callers.customers[customer as usize].grants += 1;
        }
    }
}
