//! The requests of the customers. A customer's key is its number.

use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::store::StoreOp;
use spillgate_core::lease::{Change, IdempotentRequest, LeaseId, LeaseRequest, Terms};
use spillgate_core::metering::Row;
use spillgate_core::node::{Attempt, Node};
use spillgate_core::time::{Nanos, Now};

use super::super::responses::Ruling;
use super::super::{Out, PeerMessage, Spillgate, time};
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
    /// The charge with an idempotency key that it has yet to send again, with the plan that it has named.
    retriable: Option<(u32, Option<&'static str>)>,
    /// The node at which its last request waits for Redis. It sends no other meanwhile.
    pub waits_at: Option<Endpoint>,
}

/// What a customer wants of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    Check,
    Charge,
    /// Sends the customer's last charge with an idempotency key again, or a new one if it has done that.
    ChargeOnce,
    Reset,
    /// Settles the customer's lease, or takes one if it has none.
    Lease,
    /// Refunds the customer's last check or charge, if the node has it in the period to which the refund would go.
    Refund,
    /// Reads the customer's count in Redis.
    Compare,
}

/// A request of a customer.
#[derive(Clone, Debug)]
pub(in super::super) struct Order {
    wish: Wish,
    customer: u32,
    /// The grant that it asks for or gives back.
    grant: u32,
    /// The plan that it names.
    plan: Option<&'static str>,
    key: String,
    /// The plan of the key's last check, where that applies and Redis needs it.
    last_plan: Option<Arc<str>>,
}

impl Order {
    pub fn check(&self) -> Check<'_> {
        let limit = LimitRef::Named(BILLED_LIMIT).or_plan(self.plan).or_plan(self.last_plan.as_deref());
        let cost = if matches!(self.wish, Wish::Compare | Wish::Reset) { 0 } else { cost_of(self.grant) };
        Check { limit, key: &self.key, cost, priority: "normal" }
    }

    /// Passes the order to `call` as a charge with an idempotency key.
    fn with_request<T>(&self, call: impl FnOnce(&IdempotentRequest<'_>) -> T) -> T {
        let idempotency_key = &format!("{}-{}", self.customer, self.grant);
        let limit = LimitRef::Named(BILLED_LIMIT).or_plan(self.plan);
        call(&IdempotentRequest {
            idempotency_key,
            limit,
            key: &self.key,
            cost: cost_of(self.grant),
            is_refund: false,
            batch: None,
        })
    }

    /// Whether the customer sends it to this node. Nothing is sent to a node at which the limit is not metered.
    pub fn suits(&self, node: &Node, now: Now) -> bool {
        match self.wish {
            Wish::Refund => is_refundable(node, &self.key, self.plan, cost_of(self.grant), now),
            _ => period(node, &self.key, self.plan, now).is_some(),
        }
    }

    /// Does the node's part of a check, a charge or a lease. Returns whether the tokens are granted.
    fn grant(&self, node: &Node, ruling: Option<Ruling>, now: Now, out: &mut Out) -> bool {
        let check = self.check();
        if matches!(self.wish, Wish::Charge | Wish::ChargeOnce) {
            return node.finish_charge(&check, ruling.and_then(Ruling::result), now).is_ok();
        }
        let decision = match ruling {
            Some(Ruling::Decided(decision)) => Ok(decision),
            _ => node.check(&check, now, Attempt::First),
        };
        let terms = Terms { id: lease_of(self.customer, self.grant), ..Terms::default() };
        let request = LeaseRequest { check, wait: Nanos::ZERO, terms };
        decision.is_ok_and(|decision| {
            decision.allowed && (self.wish != Wish::Lease || node.reserve(&request, &decision, now, out).is_ok())
        })
    }

    /// Decides a check provisionally, if the node has no share. Returns `None` otherwise.
    fn grant_provisionally(&self, node: &Node, now: Now) -> Option<bool> {
        let lacks_share = self.wish == Wish::Check && !node.summary().is_ready();
        lacks_share.then(|| node.provisional().check(&self.check(), now).is_ok_and(|decision| decision.allowed))
    }

    /// Does the node's part of a refund.
    fn refund(&self, node: &Node, ruling: Option<Ruling>, now: Now) -> bool {
        node.finish_refund(Node::refund, &self.check(), ruling.and_then(Ruling::result), now).is_ok()
    }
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

/// Whether a refund that names `plan` would go to the row that has the grant of this `cost`. The running quota also
/// includes what peers have counted under another calendar, but a refund goes to the running row first.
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

    pub(super) fn send(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32, wish: Wish) {
        let own = &mut self.callers.customers[customer as usize];
        let wanted = match (wish, own.leased) {
            _ if own.waits_at.is_some() => None,
            (Wish::Lease, Some(grant)) => return self.settle(world, at, customer, grant),
            (Wish::Refund, _) => own.refundable.pop(),
            (Wish::ChargeOnce, _) if own.retriable.is_some() => own.retriable.take(),
            _ => Some((own.grants, own.plan)),
        };
        let (Some((grant, plan)), Some(process)) = (wanted, &self.processes[at]) else { return };

        let mut order = Order { wish, customer, grant, plan, key: customer.to_string(), last_plan: None };
        if wish == Wish::ChargeOnce && order.with_request(|once| process.node.find_done(once)) != Ok(None) {
            return;
        }
        if self.asks_redis(at) {
            let node = &process.node;
            let now = time(world, at, &process.node);
            if !order.suits(node, now) {
                return;
            }
            if matches!(wish, Wish::Charge | Wish::ChargeOnce | Wish::Refund | Wish::Reset) {
                order.last_plan = node.limiter().last_plan(order.check().limit, &order.key, true, now);
            }
        }

        let op = match wish {
            Wish::Check | Wish::Lease => StoreOp::Check,
            Wish::Charge | Wish::ChargeOnce => StoreOp::Charge,
            Wish::Reset => StoreOp::Reset,
            Wish::Refund => StoreOp::Refund,
            Wish::Compare => StoreOp::Read,
        };
        self.callers.customers[customer as usize].waits_at = Some(at);
        self.ask_for_order(world, at, &order, op);
    }

    /// Does the node's part of an order, and reports the result. `ruling` is that of Redis, if it has carried the order
    /// out.
    pub(in super::super) fn finish_order(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        order: &Order,
        ruling: Option<Ruling>,
    ) {
        let Order { wish, customer, grant, plan, .. } = *order;
        let is_repeated = grant < self.callers.customers[customer as usize].grants;
        let mut told = None;
        let may_be_provisional = world.scenario().nodes.has_gateways && ruling.is_none();
        self.call(world, at, |node, now, out| {
            let provisional = may_be_provisional && order.suits(node, now);
            let event = match provisional.then(|| order.grant_provisionally(node, now)).flatten() {
                Some(is_allowed) => is_allowed.then_some(BillingEvent::GrantedProvisionally { customer, grant }),
                None => apply_order(node, order, ruling, is_repeated, now, out),
            };
            told = event.map(|event| (now, event));
        });

        let own = &mut self.callers.customers[customer as usize];
        own.waits_at = None;
        let Some((now, event)) = told else { return };
        tell(world, at, now, event);

        match wish {
            // no row has such a grant yet
            Wish::Check if matches!(event, BillingEvent::GrantedProvisionally { .. }) => {}
            Wish::Check | Wish::Charge => own.refundable.push((grant, plan)),
            Wish::Lease => own.leased = Some(grant),
            Wish::ChargeOnce if !is_repeated => own.retriable = Some((grant, plan)),
            Wish::ChargeOnce | Wish::Refund | Wish::Reset | Wish::Compare => return,
        }
        own.grants += 1;
    }

    /// Settles a lease for nothing, for its estimate, or for its estimate and the customer's next grant. The customer
    /// gives up a lease that the node does not know.
    fn settle(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32, grant: u32) {
        let own = &mut self.callers.customers[customer as usize];
        let estimate = cost_of(grant);
        let next = own.grants;
        own.leased = None;
        let cost = one_of(world, &[0, 0, estimate, estimate + cost_of(next)]);
        let mut settled_at = None;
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

/// Does the node's part of an order. Returns what the checkers should hear of it.
fn apply_order(
    node: &Node,
    order: &Order,
    ruling: Option<Ruling>,
    is_repeated: bool,
    now: Now,
    out: &mut Out,
) -> Option<BillingEvent<'static>> {
    let Order { wish, customer, grant, plan, ref key, .. } = *order;

    match (wish, ruling) {
        (Wish::Compare, Some(Ruling::Changed(stored))) => {
            let row = node.metering().running(BILLED_LIMIT, key, plan.or(Some("")), now).ok()?;
            let period = row.period.ends - row.period.starts;
            Some(BillingEvent::Compared { customer, stored: stored.used, used: row.used, period })
        }
        (Wish::Compare, _) => None,
        (Wish::Reset, _) => {
            node.finish_reset(&order.check(), ruling.and_then(Ruling::result), now).expect("the limit exists");
            node.flush(now, out);
            Some(BillingEvent::Reset { customer })
        }
        (Wish::ChargeOnce, _) => {
            let period = period(node, key, plan, now)?;
            if !order.grant(node, ruling, now, out) {
                return None;
            }
            order.with_request(|once| node.note_done(once, once.cost, now, out)).expect("the limit exists");
            if is_repeated {
                Some(BillingEvent::Repeated { customer, grant })
            } else {
                Some(BillingEvent::Granted { customer, grant, is_settlement: true, period })
            }
        }
        (Wish::Refund, _) => {
            if !order.suits(node, now) || !order.refund(node, ruling, now) {
                return None;
            }
            node.flush(now, out);
            Some(BillingEvent::Refunded { customer, grant, is_settlement: false })
        }
        _ => {
            let period = period(node, key, plan, now)?;
            if !order.grant(node, ruling, now, out) {
                return None;
            }
            Some(BillingEvent::Granted { customer, grant, is_settlement: false, period })
        }
    }
}
