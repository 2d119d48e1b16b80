//! The customers of a metered limit, and their administrator. They outlive the nodes, so their timer is that of the
//! store.

mod administrator;
mod customers;

use spillgate_core::node::Node;
use spillgate_core::time::{Nanos, Now};

pub(super) use self::administrator::{follow_records, with_billed_limit};
pub(super) use self::customers::Order;
use self::customers::{Customer, Wish};
use super::{PeerMessage, Spillgate, time};
use crate::billing::{BillingEvent, UsageRow};
use crate::observe::Observation;
use crate::scenario::{Action, BILLED_LIMIT, Endpoint};
use crate::world::World;

/// The store's timer for the next action. Its other timers have the numbers of requests.
pub(super) const ACT: u64 = u64::MAX;
/// The store's timer for comparing the counts of Redis with those of a node.
pub(super) const COMPARE: u64 = u64::MAX - 1;
/// How many customers are active at the same time. One that has had all its grants makes room for a new one.
const ACTIVE: usize = 4;
/// How often a node lists its rows at a sample, while requests come. A list brings the entries up to date, so lists at
/// every sample would hide what happens to an entry that nobody touches.
const LISTED: f64 = 0.15;

/// All that act on the metered limit.
#[derive(Debug, Default)]
pub(super) struct Callers {
    has_begun: bool,
    /// All customers so far, by their numbers.
    customers: Vec<Customer>,
    /// Whether the administrator's last change of the limit was a mistake.
    is_mistaken: bool,
}

impl Callers {
    /// Sets the timer for the first action, unless that has been done.
    pub fn begin(&mut self, world: &mut World<'_, PeerMessage>) {
        if world.scenario().billing.is_some() && !std::mem::replace(&mut self.has_begun, true) {
            world.timer(world.store(), world.scenario().start().since(world.now()).plus(Nanos(1000)), ACT);
            if world.scenario().redis.is_some() {
                world.timer(world.store(), world.scenario().probe_at(0).since(world.now()), COMPARE);
            }
        }
    }

    /// Lets the customers go on that wait for a process that has ended.
    pub fn give_up_on(&mut self, node: Endpoint) {
        for customer in &mut self.customers {
            customer.waits_at.take_if(|at| *at == node);
        }
    }

    /// One of the active customers.
    fn pick(&mut self, world: &mut World<'_, PeerMessage>) -> u32 {
        let mut active: Vec<usize> = (0..self.customers.len()).filter(|n| self.customers[*n].is_active()).collect();
        while active.len() < ACTIVE {
            active.push(self.customers.len());
            self.customers.push(Customer::default());
        }
        one_of(world, &active) as u32
    }
}

fn one_of<T: Copy>(world: &mut World<'_, PeerMessage>, choices: &[T]) -> T {
    choices[world.random().below(choices.len() as u64) as usize]
}

/// Reports what has happened at a node whose clock shows `now`.
pub(super) fn tell(world: &mut World<'_, PeerMessage>, node: Endpoint, now: Now, event: BillingEvent<'_>) {
    world.observe(&Observation::Billing { at: world.stage().scenario_time(), node, wall: now.wall, event });
}

impl Spillgate {
    /// Does one action at a node that accepts requests, if the workload has not ended.
    pub(super) fn act(&mut self, world: &mut World<'_, PeerMessage>) {
        let scenario = world.scenario();
        let Some(billing) = &scenario.billing else { return };
        if world.stage().scenario_time() >= scenario.duration {
            return;
        }

        let after = Nanos(1000 + world.random().below(billing.every.min(scenario.duration).times(2).0));
        world.timer(world.store(), after, ACT);

        let node = world.random().below(scenario.nodes.all.len() as u64) as usize;
        let state = &world.stage().cluster.nodes[node];
        if !state.serving || state.paused {
            return;
        }

        let customer = self.callers.pick(world);
        match one_of(world, &billing.actions) {
            Action::Check => self.send(world, node, customer, Wish::Check),
            Action::Charge => self.send(world, node, customer, Wish::Charge),
            Action::Refund => self.send(world, node, customer, Wish::Refund),
            Action::Lease => self.send(world, node, customer, Wish::Lease),
            Action::Reset => self.send(world, node, customer, Wish::Reset),
            Action::Retry => self.send(world, node, customer, Wish::ChargeOnce),
            Action::TopUp => self.top_up(world, node, customer),
            Action::NamePlan => self.name_plan(world, customer),
            action @ (Action::BillingDay | Action::Upgrade | Action::Downgrade) => {
                self.change_settings(world, node, customer, action);
            }
            action @ (Action::ChangeLimit | Action::Mistake) => self.change_limit(world, node, action),
        }
    }

    /// Lets one node ask Redis for the count of each customer.
    pub(super) fn compare_with_redis(&mut self, world: &mut World<'_, PeerMessage>) {
        let is_asked = |at: &Endpoint| self.asks_redis(*at) && world.stage().cluster.nodes[*at].serving;
        let nodes: Vec<Endpoint> = (0..world.nodes()).filter(is_asked).collect();
        if nodes.is_empty() {
            return;
        }
        for customer in 0..self.callers.customers.len() as u32 {
            let node = one_of(world, &nodes);
            self.send(world, node, customer, Wish::Compare);
        }
    }

    /// Reports the rows of the nodes that have a table.
    pub(super) fn tell_rows(&self, world: &mut World<'_, PeerMessage>) {
        if world.scenario().billing.is_none() {
            return;
        }
        let is_over = world.stage().scenario_time() >= world.scenario().duration;
        for (at, process) in self.processes.iter().enumerate() {
            let is_asked = !world.stage().cluster.nodes[at].paused && (is_over || world.random().happens(LISTED));
            let Some(process) = process.as_ref().filter(|process| is_asked && process.node.origin().is_some()) else {
                continue;
            };
            let now = time(world, at, &process.node);
            if !process.node.table().forgotten(now).is_empty() {
                tell(world, at, now, BillingEvent::Evicted);
            }
            tell(world, at, now, BillingEvent::Listed(&rows(&process.node, now)));
        }
    }
}

/// The rows that a node lists, in order. A row without the text of its key can't be billed, so it is left out.
fn rows(node: &Node, now: Now) -> Vec<UsageRow> {
    let mut all = Vec::new();
    node.metering().list(BILLED_LIMIT, None, now, |_, key, rows| {
        let Some(customer) = key.and_then(|key| key.parse().ok()) else { return true };
        all.extend(rows.into_iter().map(|row| UsageRow {
            customer,
            starts: row.period.starts,
            ends: row.period.ends,
            used: row.used,
            plan: row.plan.as_deref().map(str::to_owned),
            capacity: row.capacity,
            is_final: row.is_final,
        }));
        true
    });
    all.sort();
    all
}
