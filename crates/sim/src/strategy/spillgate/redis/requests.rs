//! Lets Redis carry out requests, and the node if Redis can't.

use spillgate_core::decision::{Check, Decision};
use spillgate_core::internals::deadlines;
use spillgate_core::internals::store::{Load, Settlement, StoreOp, StoreQuery, StoreReply, queries_in_time};
use spillgate_core::node::{Attempt, Node};
use spillgate_core::time::{Instant, Nanos, Now};

use super::super::billing::Order;
use super::super::responses::Ruling;
use super::super::{PeerMessage, Spillgate, check_of, time, wait_of};
use super::store_of;
use crate::observe::Request;
use crate::scenario::Endpoint;
use crate::world::World;

/// What waits for a reply of Redis.
#[derive(Debug)]
pub(in super::super) enum Task {
    Heartbeat,
    /// A key of the backlog.
    Report,
    /// A request of a workload, which has come at the instant `since`.
    Check {
        request: Request,
        attempt: Attempt,
        since: Instant,
    },
    Order(Order),
    Settlement(Settlement),
}

/// Applies a reply that has come in time. Returns `None` if the node must still carry the request out.
pub(super) fn apply(
    node: &Node,
    key: &str,
    query: &StoreQuery,
    reply: &StoreReply,
    task: &Task,
    now: Now,
) -> Option<Ruling> {
    let store = store_of(node);
    if !matches!(task, Task::Report) {
        store.note_response();
    }
    if matches!(task, Task::Order(order) if !order.suits(node, now)) {
        // the limit has changed meanwhile, and the customer gives up
        store.note_unapplied(query, reply, now);
        return None;
    }
    if query.op != StoreOp::Check {
        return store.apply_change(key, query, reply, now).ok().map(Ruling::Changed);
    }
    if !store.handle_replies(std::slice::from_ref(query), &[*reply], now) {
        return None;
    }
    let attempt = if let Task::Check { attempt, .. } = task { *attempt } else { Attempt::First };
    store.apply_check(key, query, reply, attempt, true, now).ok().map(Ruling::Decided)
}

impl Spillgate {
    /// Whether Redis is to decide the requests at this node.
    pub(in super::super) fn asks_redis(&self, at: Endpoint) -> bool {
        self.processes[at].as_ref().is_some_and(|own| own.redis.is_some() && own.node.limiter().store_decides())
    }

    /// Lets Redis carry out `op`, if it is to decide and is up. The `task` is finished afterwards, or at once without
    /// Redis.
    pub(in super::super) fn ask(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        (check, op): (&Check<'_>, StoreOp),
        task: Task,
    ) {
        if self.asks_redis(at)
            && let Some((node, client, now)) = self.client(world, at)
            && let Ok(Some(query)) = store_of(node).query(check, op, now)
        {
            let load = Load::of(client.exchanges.len(), queries_in_time(client.timeout));
            if let Task::Check { attempt, .. } = task
                && let Some(replies) = store_of(node).predict_denial(std::slice::from_ref(&query), load, now)
            {
                let decision = store_of(node).apply_check(check.key, &query, &replies[0], attempt, true, now);
                return self.finish(world, at, task, decision.ok().map(Ruling::Decided));
            }

            if store_of(node).status().is_up {
                return self.send_query(world, at, (check.key.to_owned(), query), task);
            }
            store_of(node).note_unanswered(&query);
        }
        self.finish(world, at, task, None);
    }

    /// Like [`Self::ask`], for the request of a customer.
    pub(in super::super) fn ask_for_order(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        order: &Order,
        op: StoreOp,
    ) {
        self.ask(world, at, (&order.check(), op), Task::Order(order.clone()));
    }

    /// Lets Redis count each settlement that the node has to book.
    pub(in super::super) fn settle_in_redis(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        let Some((node, ..)) = self.client(world, at) else { return };
        for settlement in node.take_settlements() {
            self.ask(world, at, (&settlement.check(), settlement.op), Task::Settlement(settlement.clone()));
        }
    }

    /// Makes the next attempt of a request that waits.
    pub(in super::super) fn try_again(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, task: Task) {
        if let Task::Check { request, .. } = &task {
            self.ask(world, at, (&check_of(world.scenario(), request), StoreOp::Check), task);
        }
    }

    /// Finishes a task. Without a `ruling` of Redis, the node carries its request out.
    pub(super) fn finish(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        task: Task,
        ruling: Option<Ruling>,
    ) {
        let ruling = match (ruling, &self.processes[at]) {
            (Some(Ruling::Changed(result)), Some(process)) => {
                Some(Ruling::Changed(store_of(&process.node).resolve_doubt(result, time(world, at, &process.node))))
            }
            _ => ruling,
        };

        match task {
            Task::Heartbeat => self.beat_later(world, at),
            Task::Report => self.report_backlog(world, at),
            Task::Check { request, attempt, since } => {
                let check = check_of(world.scenario(), &request);
                let mut decided = None;
                self.call(world, at, |node, now, _| {
                    decided = match ruling {
                        Some(Ruling::Decided(decision)) => Some(decision),
                        _ => node.check(&check, now, attempt).ok(),
                    };
                });
                let decision = decided.expect("limit, key and cost were checked when the scenario was read");
                self.respond_or_hold(world, request, since, &decision);
            }
            Task::Order(order) => self.finish_order(world, at, &order, ruling),
            Task::Settlement(settlement) => self.call(world, at, |node, now, out| {
                node.finish_settlement(&settlement, ruling.and_then(Ruling::result), now, out);
            }),
        }
    }

    /// Answers a request that has come at `since`, or holds it for another attempt.
    fn respond_or_hold(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        request: Request,
        since: Instant,
        decision: &Decision,
    ) {
        let wait = wait_of(world.scenario(), &request);
        if let Some((_, client, now)) = self.client(world, request.node)
            && decision.reason.is_some()
            && let Some(next) = deadlines::next(&[*decision], since, wait, now.at)
        {
            let number =
                client.set_timer(world, request.node, next.since(now.at).clamp(Nanos(1000), deadlines::PAUSE_MAX));
            client
                .held
                .insert(number, (Task::Check { request, attempt: Attempt::Again(decision.reason), since }, None));
        } else {
            self.answer(world, &request, decision);
        }
    }
}
