//! The nodes: which of them run, what their clocks show, and what they know about each other's membership.

use spillgate_core::time::{Instant, Nanos, Now};

use crate::network::Links;
use crate::random::Random;
use crate::scenario::{Endpoint, Membership, NodeSpec, Scenario};

/// The wall clock at the start of the workload. It is midnight, so that windows of up to a day begin there.
pub const WALL_AT_START: u64 = 1_699_920_000 * 1_000_000_000;

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessStatus {
    /// No process runs.
    Down,
    /// The process runs.
    Up,
    /// The process runs, but is leaving the cluster.
    Leaving,
}

/// One node.
#[derive(Clone, Debug)]
pub struct NodeState {
    /// The state of its process.
    pub status: ProcessStatus,
    /// The number of its process, from 1; 0 before the first start.
    pub incarnation: u64,
    /// Whether its last process left the cluster before it ended.
    pub left: bool,
    /// Whether it is paused.
    pub paused: bool,
    /// Whether it receives requests.
    pub serving: bool,
    /// Its clocks.
    pub clock: Clock,
}

impl NodeState {
    /// Whether a process runs.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.status != ProcessStatus::Down
    }
}

/// A node's clocks: a monotonic clock that starts with the process, and a wall clock. Both run at the speed of the
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock {
    ppm: i64,
    /// When the speed was last set: on the simulation's clock, and on the node's.
    since: (Nanos, Nanos),
    /// The node's clock at the start of the process.
    started: Nanos,
    /// Wall time minus the node's clock. It changes when the wall clock jumps.
    wall_offset: i128,
}

impl Clock {
    /// Creates the clocks of a node. `start` is when the workload begins.
    #[must_use]
    pub fn new(spec: &NodeSpec, start: Nanos) -> Self {
        let wall_offset = i128::from(WALL_AT_START) - i128::from(start.0) + i128::from(spec.wall_offset);
        Self { ppm: spec.clock_ppm, since: (Nanos::ZERO, Nanos::ZERO), started: Nanos::ZERO, wall_offset }
    }

    /// The node's clock, which starts with the simulation and not with the process.
    fn reads(&self, now: Nanos) -> Nanos {
        let passed = u128::from(now.since(self.since.0).0);
        let own = passed * (1_000_000 + i128::from(self.ppm)).unsigned_abs() / 1_000_000;
        self.since.1.plus(Nanos(u64::try_from(own).unwrap_or(u64::MAX)))
    }

    /// The current time as the node's process sees it.
    #[must_use]
    pub fn present(&self, now: Nanos) -> Now {
        let reads = self.reads(now);
        let wall = u64::try_from(i128::from(reads.0) + self.wall_offset).unwrap_or(0);
        Now { at: Instant::after_start(reads.since(self.started)), wall }
    }

    /// How long it takes until `own` has passed on the node's clock, rounded up.
    #[must_use]
    pub fn real_duration(&self, own: Nanos) -> Nanos {
        let pace = (1_000_000 + i128::from(self.ppm)).unsigned_abs();
        let real = (u128::from(own.0) * 1_000_000).div_ceil(pace);
        Nanos(u64::try_from(real).unwrap_or(u64::MAX))
    }

    /// Starts the monotonic clock of a new process.
    pub fn start(&mut self, now: Nanos) {
        self.started = self.reads(now);
    }

    /// Sets the speed if `ppm` is given, and moves the wall clock by `jump` nanoseconds.
    pub fn change(&mut self, now: Nanos, ppm: Option<i64>, jump: i64) {
        self.since = (now, self.reads(now));
        self.ppm = ppm.unwrap_or(self.ppm);
        self.wall_offset += i128::from(jump);
    }
}

/// What membership has told a node about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Nothing,
    Alive(u64),
    Dead(u64),
    Left(u64),
}

/// A message of membership about a peer. It names the number of the peer's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEvent {
    /// The process is up.
    Up(u64),
    /// The process is dead or can't be reached.
    Dead(u64),
    /// The process has left for good.
    Left(u64),
}

/// All nodes, and what membership has told each of them about the others.
///
/// Membership works like gossip: nodes pass on what they hear. So a node counts as unreachable only if no chain of
/// running nodes leads to it. A node is told that a peer is up only if the two can also reach each other directly.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes.
    pub nodes: Vec<NodeState>,
    /// By node and peer.
    told: Vec<Told>,
    /// Nodes with the same number can reach each other, directly or through others.
    component: Vec<usize>,
    membership: Membership,
    random: Random,
}

impl Cluster {
    /// Creates the nodes, none of which runs yet.
    #[must_use]
    pub fn new(scenario: &Scenario, random: Random) -> Self {
        let start = scenario.start();
        let node = |spec: &NodeSpec| NodeState {
            status: ProcessStatus::Down,
            incarnation: 0,
            left: false,
            paused: false,
            serving: false,
            clock: Clock::new(spec, start),
        };
        let nodes: Vec<NodeState> = scenario.nodes.all.iter().map(node).collect();
        let n = nodes.len();
        let told = vec![Told::Nothing; n * n];
        let component = (0..n).collect();
        Self { nodes, told, component, membership: scenario.membership, random }
    }

    /// The number of nodes, running or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no nodes. There is always at least one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Starts a node's process.
    pub fn start(&mut self, node: Endpoint, now: Nanos) {
        let n = self.nodes.len();
        let state = &mut self.nodes[node];
        state.status = ProcessStatus::Up;
        state.incarnation += 1;
        state.left = false;
        state.serving = true;
        state.clock.start(now);
        self.told[node * n..(node + 1) * n].fill(Told::Nothing);
    }

    /// Ends a node's process. `left` tells whether it left the cluster before.
    pub fn stop(&mut self, node: Endpoint, left: bool) {
        let state = &mut self.nodes[node];
        state.status = ProcessStatus::Down;
        state.left = left;
        state.paused = false;
        state.serving = false;
    }

    /// Computes which nodes can reach each other.
    pub fn connect(&mut self, links: &Links) {
        let n = self.nodes.len();
        self.component = (0..n).collect();
        let mut seen = vec![false; n];
        for first in 0..n {
            if seen[first] || !self.nodes[first].runs() {
                continue;
            }
            seen[first] = true;
            let mut reached = vec![first];
            while let Some(at) = reached.pop() {
                self.component[at] = first;
                for (next, seen) in seen.iter_mut().enumerate() {
                    if !*seen && self.nodes[next].runs() && links.talk(at, next) {
                        *seen = true;
                        reached.push(next);
                    }
                }
            }
        }
    }

    /// What membership has yet to tell `node` about `peer`.
    fn due(&self, node: Endpoint, peer: Endpoint, links: &Links) -> Option<MembershipEvent> {
        if node == peer || !self.nodes[node].runs() {
            return None;
        }

        let told = self.told[node * self.nodes.len() + peer];
        let state = &self.nodes[peer];
        let incarnation = state.incarnation;
        if state.runs() {
            let reach = self.component[node] == self.component[peer];
            return match told {
                Told::Alive(known) if known == incarnation => (!reach).then_some(MembershipEvent::Dead(known)),
                Told::Alive(old) if old != incarnation && reach => Some(MembershipEvent::Dead(old)),
                _ => (reach && links.talk(node, peer)).then_some(MembershipEvent::Up(incarnation)),
            };
        }

        match told {
            Told::Alive(known) | Told::Dead(known) if state.left && known == incarnation && links.talk(node, peer) => {
                Some(MembershipEvent::Left(known))
            }
            Told::Alive(known) => Some(MembershipEvent::Dead(known)),
            _ => None,
        }
    }

    /// Whether `node` can reach a running peer of which it has been told neither that it is up nor that it has left.
    #[must_use]
    pub fn is_discovering(&self, node: Endpoint) -> bool {
        let told = &self.told[node * self.nodes.len()..];
        let other = |(peer, state): (Endpoint, &NodeState)| {
            let known = matches!(told[peer], Told::Alive(known) | Told::Left(known) if known == state.incarnation);
            peer != node && state.runs() && self.component[peer] == self.component[node] && !known
        };
        self.nodes.iter().enumerate().any(other)
    }

    /// Lists each node and peer for which membership has updates, with a random delay. `of` is the only node that has
    /// changed; `None` means that any of them may have.
    pub fn pending_updates(&mut self, of: Option<Endpoint>, links: &Links) -> Vec<(Endpoint, Endpoint, Nanos)> {
        let mut looks = Vec::new();
        for node in 0..self.nodes.len() {
            for peer in 0..self.nodes.len() {
                if of.is_some_and(|one| node != one && peer != one) {
                    continue;
                }
                let (least, most) = match self.due(node, peer, links) {
                    None => continue,
                    Some(MembershipEvent::Dead(_)) => self.membership.death,
                    Some(MembershipEvent::Up(_) | MembershipEvent::Left(_)) => self.membership.news,
                };
                looks.push((node, peer, Nanos(self.random.between(least.0, most.0))));
            }
        }
        looks
    }

    /// Delivers what membership has to tell `node` about `peer`.
    pub fn look(&mut self, node: Endpoint, peer: Endpoint, links: &Links) -> Option<MembershipEvent> {
        let update = self.due(node, peer, links)?;
        self.tell(node, peer, update);
        Some(update)
    }

    fn tell(&mut self, node: Endpoint, peer: Endpoint, update: MembershipEvent) {
        let n = self.nodes.len();
        self.told[node * n + peer] = match update {
            MembershipEvent::Up(incarnation) => Told::Alive(incarnation),
            MembershipEvent::Dead(incarnation) => Told::Dead(incarnation),
            MembershipEvent::Left(incarnation) => Told::Left(incarnation),
        };
    }

    /// Tells `node`, wrongly, that `peer` is dead. Does nothing unless `node` believes that the peer is alive.
    pub fn suspect(&mut self, node: Endpoint, peer: Endpoint) -> Option<MembershipEvent> {
        let Told::Alive(incarnation) = self.told[node * self.nodes.len() + peer] else { return None };
        let update = MembershipEvent::Dead(incarnation);
        self.tell(node, peer, update);
        Some(update)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(clock_ppm: i64, wall_offset: i64) -> NodeSpec {
        NodeSpec { name: "n1".into(), group: None, initial: true, clock_ppm, wall_offset }
    }

    #[test]
    fn a_clock_drifts_at_its_rate_and_only_wall_time_jumps() {
        let mut clock = Clock::new(&spec(100_000, -500), Nanos(1000));
        assert_eq!(
            clock.present(Nanos(1000)),
            Now { at: Instant::after_start(Nanos(1100)), wall: WALL_AT_START + 100 - 500 }
        );
        clock.start(Nanos(1000));
        assert_eq!(clock.present(Nanos(2000)).at.since_start(), Nanos(1100));
        clock.change(Nanos(2000), Some(-500_000), 1_000_000);
        assert_eq!(clock.present(Nanos(2000)).at.since_start(), Nanos(1100));
        assert_eq!(
            clock.present(Nanos(4000)),
            Now { at: Instant::after_start(Nanos(2100)), wall: WALL_AT_START + 1_001_700 }
        );
        assert_eq!((clock.real_duration(Nanos(10)), clock.real_duration(Nanos(11))), (Nanos(20), Nanos(22)));
    }
}
