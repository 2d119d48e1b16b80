//! Strategies decide the requests at the nodes. This module contains what they have in common.

mod calls;
pub(crate) mod central;
pub(crate) mod cloud_control;
pub(crate) mod demand_share;
pub(crate) mod fixed_split;
mod fluid;
mod forgotten;
mod gauges;
pub(crate) mod oracle;
pub(crate) mod owner;
pub(crate) mod owner_async;
mod peers;
mod sides;
pub(crate) mod spillgate;
pub(crate) mod window_counter;

pub use crate::names::{ALL, Registered, find};

use crate::observe::{Fault, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::world::World;

/// Decides the requests at all nodes of a cluster.
///
/// One value stands for all nodes. It must make sure that each node acts only on what that node can know: its own
/// state, the messages that it has received, and its own clock. It may keep state for each node, which is void when the
/// node's process ends.
///
/// Calls come one at a time, in order of virtual time. In each call the strategy may send messages, set timers, and
/// answer requests with [`World::decide`]: the one that arrives, or others that it has kept. It must answer each
/// request once.
pub trait Strategy: Sized {
    /// What its messages say.
    type Message: Clone;

    /// Creates the strategy for a run of `scenario`, before any node runs. `name` is the name by which it was chosen.
    fn new(name: &'static str, scenario: &Scenario) -> Self;

    /// A request arrives at a node that runs and accepts requests.
    fn arrival(&mut self, world: &mut World<'_, Self::Message>, request: &Request);

    /// A message arrives at `to`. The process that sent it may have ended, and another process of `from` may run.
    fn deliver(&mut self, world: &mut World<'_, Self::Message>, from: Endpoint, to: Endpoint, message: &Self::Message) {
        let _ = (world, from, to, message);
    }

    /// A timer that the node has set expires.
    fn timer(&mut self, world: &mut World<'_, Self::Message>, node: Endpoint, token: u64) {
        let _ = (world, node, token);
    }

    /// Something happens to a node, or membership tells it about a peer. The strategy must call [`World::end_leaving`]
    /// for a leaving node sooner or later.
    fn fault(&mut self, world: &mut World<'_, Self::Message>, fault: Fault) {
        if let Fault::Leaving(node) = fault {
            world.end_leaving(node);
        }
    }

    /// Reports bounds, convergence and what nodes know with [`World::observe`]. This must not change any decision.
    fn sample(&mut self, world: &mut World<'_, Self::Message>) {
        let _ = world;
    }
}
