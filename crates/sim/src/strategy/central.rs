//! `central`: one store decides every request, a round trip away, as limiters over Redis do.

use super::Strategy;
use super::calls::{CALL_TIMEOUT, Call, Calls, LEAVE};
use crate::bucket::Buckets;
use crate::observe::{Fault, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::world::World;

/// The store, and the requests that wait for it.
///
/// Source: the common pattern, in which one script or command in Redis reads, decides and writes at once. Kong's and
/// Spring Cloud Gateway's limiters use a Lua script, and redis-cell is a module. The store is exact: it uses the core's
/// own arithmetic, and its clock is right. If the response takes longer than 500 ms, the request is denied as
/// `unreachable`, although the store may have charged it. Many limiters can be configured to allow such requests
/// instead, and some do by default, like Envoy's. Then nothing keeps the limit while the store can't be reached.
///
/// Simplified, always in its favour: the store never fails, and decides at once however many requests arrive. There is
/// no connection pool, no failover and no lost write.
#[derive(Debug, Default)]
pub(crate) struct Central {
    store: Buckets,
    calls: Calls,
}

impl Strategy for Central {
    type Message = Call;

    fn new(_name: &'static str, _scenario: &Scenario) -> Self {
        Self::default()
    }

    fn arrival(&mut self, world: &mut World<'_, Call>, request: &Request) {
        let store = world.store();
        self.calls.ask(world, store, request);
    }

    fn deliver(&mut self, world: &mut World<'_, Call>, _from: Endpoint, to: Endpoint, call: &Call) {
        match call {
            Call::Ask(request) => {
                let now = world.clock(to);
                let verdict = self.store.decide(world.rule(request), now, request.limit, request.key, request.cost);
                Calls::reply(world, to, request, verdict);
            }
            Call::Response(request, verdict) => self.calls.answered(world, request, *verdict),
        }
    }

    fn timer(&mut self, world: &mut World<'_, Call>, node: Endpoint, token: u64) {
        self.calls.timer(world, node, token);
    }

    fn fault(&mut self, world: &mut World<'_, Call>, fault: Fault) {
        match fault {
            Fault::Leaving(node) => world.timer(node, CALL_TIMEOUT, LEAVE),
            Fault::Crashed(node) | Fault::Gone(node) => self.calls.drop_of(node),
            _ => {}
        }
    }
}
