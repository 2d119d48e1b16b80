//! `oracle`: one bucket for each key, which every node sees at once. Other strategies are measured against it. No real
//! system can be like it, because real nodes have to send messages.

use super::Strategy;
use crate::bucket::Buckets;
use crate::observe::Request;
use crate::scenario::Scenario;
use crate::world::World;

/// The central buckets, all on the clock of the store.
#[derive(Debug, Default)]
pub(crate) struct Oracle(Buckets);

impl Strategy for Oracle {
    type Message = ();

    fn new(_: &'static str, _: &Scenario) -> Self {
        Self::default()
    }

    fn arrival(&mut self, world: &mut World<'_, ()>, request: &Request) {
        let rule = world.rule(request);
        let now = world.clock(world.store());
        let verdict = self.0.decide(rule, now, request.limit, request.key, request.cost);
        world.decide(request, verdict);
    }
}
