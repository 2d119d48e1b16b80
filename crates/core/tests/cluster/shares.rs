//! Tests that shares never add up to more than the whole, and that all nodes together grant no more than one central
//! limiter, whatever happens to nodes and links. The last grants of a node are excepted if it crashes, or if it can't
//! reach its peers while it leaves.

use std::sync::Arc;

use proptest::prelude::*;
use spillgate_core::limit::{Accuracy, Algorithm, Rule};

use crate::central::Grants;
use crate::draw_and_test;
use crate::network::{Cluster, EPOCH, FORGET, LEAVE_MAX, MS, limit, limits};

/// An event in a cluster.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// That many milliseconds pass.
    Pass(u64),
    /// A node receives a request of this cost.
    Ask(usize, u64),
    /// A node receives a request every millisecond, this many times.
    Drain(usize, u64),
    Start(usize),
    Crash(usize),
    Leave(usize),
    /// A node is paused for that many milliseconds.
    Pause(usize, u64),
    /// Messages from one node to another are lost.
    Cut(usize, usize),
    /// Messages from one node to another wait.
    Hold(usize, usize),
    /// The messages in transit between two nodes are lost.
    Lose(usize, usize),
    Heal,
    /// All links are restored, then time passes until the nodes forget those that don't run.
    Forget,
}

const KEY: &str = "k";
/// The longest partition. If running nodes forgot each other, each side would be a cluster of its own.
const APART_MAX: u64 = FORGET / 2;

fn event(nodes: usize) -> impl Strategy<Value = Event> {
    let node = move || 0..nodes;
    let pair = move || (0..nodes, 1..nodes).prop_map(move |(a, step)| (a, (a + step) % nodes));
    prop_oneof![
        4 => prop_oneof![0..5u64, 0..300u64].prop_map(Event::Pass),
        6 => (node(), 1..30u64).prop_map(|(i, cost)| Event::Ask(i, cost)),
        2 => (node(), 1..200u64).prop_map(|(i, ms)| Event::Drain(i, ms)),
        2 => node().prop_map(Event::Start),
        1 => node().prop_map(Event::Crash),
        1 => node().prop_map(Event::Leave),
        1 => (node(), 1..1000u64).prop_map(|(i, ms)| Event::Pause(i, ms)),
        1 => pair().prop_map(|(a, b)| Event::Cut(a, b)),
        1 => pair().prop_map(|(a, b)| Event::Hold(a, b)),
        1 => pair().prop_map(|(a, b)| Event::Lose(a, b)),
        2 => Just(Event::Heal),
        1 => Just(Event::Forget),
    ]
}

/// A cluster to which events happen, and its grants, for comparison with one central limiter.
pub struct History {
    pub cluster: Cluster,
    rule: Arc<Rule>,
    grants: Grants,
    /// When the first link was cut or held since all links worked.
    apart_since: Option<u64>,
    /// The grants that their nodes may not have sent yet: node, wall-clock time and cost.
    unsent: Vec<(usize, u64, u64)>,
    /// When the last fault of a link or pause has ended, or will end.
    calm_since: u64,
}

impl History {
    pub fn new(nodes: usize, algorithm: Algorithm, rate: &str, seed: u64) -> Self {
        let limits = limits(limit(algorithm, rate, Accuracy::Strict));
        let rule = Arc::clone(limits.find("api").expect("a limit").rule());
        let mut cluster = Cluster::formed(nodes, limits);
        cluster.random.0 = seed;
        cluster.delay = [(MS / 10, 0), (MS, 3 * MS), (20 * MS, 5 * MS)][(seed % 3) as usize];
        Self { cluster, rule, grants: Grants::default(), apart_since: None, unsent: Vec::new(), calm_since: 0 }
    }

    fn runs(&self, i: usize) -> bool {
        self.cluster.machines[i].node.is_some()
    }

    fn ask(&mut self, i: usize, cost: u64) {
        if self.runs(i) && self.cluster.check(i, KEY, cost).allowed {
            let wall = self.cluster.present(i).wall;
            self.grants.0.push((wall, cost));
            self.unsent.push((i, wall, cost));
        }
    }

    fn crash(&mut self, i: usize) {
        self.cluster.crash(i);
        self.forget_unsent(i);
    }

    /// A node that leaves waits for its peers to confirm its counts. After the timeout, it ends as in a crash.
    fn leave(&mut self, i: usize) {
        let began = self.cluster.now;
        self.cluster.leave(i);
        if self.apart_since.is_some() && self.cluster.now - began >= LEAVE_MAX {
            self.forget_unsent(i);
        } else {
            self.unsent.retain(|(node, ..)| *node != i);
        }
    }

    /// The cluster forgets the grants that a node has not sent when it ends.
    fn forget_unsent(&mut self, i: usize) {
        for (_, wall, cost) in self.unsent.extract_if(.., |(node, ..)| *node == i) {
            if let Some(position) = self.grants.0.iter().position(|grant| *grant == (wall, cost)) {
                self.grants.0.remove(position);
            }
        }
    }

    fn pass(&mut self, nanos: u64) {
        if self.apart_since.is_some_and(|since| self.cluster.now + nanos > since + APART_MAX) {
            self.heal();
        }
        self.cluster.run(nanos);
        if self.apart_since.is_none() {
            let (now, within) = (EPOCH + self.cluster.now, if self.rule.is_slow() { 100 * MS } else { 550 * MS });
            self.unsent.retain(|(_, wall, _)| now < (*wall).max(EPOCH + self.calm_since) + within);
        }
    }

    fn heal(&mut self) {
        self.cluster.heal();
        if self.apart_since.take().is_some() {
            self.calm_since = self.calm_since.max(self.cluster.now);
        }
    }

    pub fn happen(&mut self, event: Event) {
        let now = self.cluster.now;
        match event {
            Event::Pass(ms) => self.pass(ms * MS),
            Event::Ask(i, cost) => self.ask(i, cost),
            Event::Drain(i, ms) => {
                for _ in 0..ms {
                    self.ask(i, 1);
                    self.pass(MS);
                }
            }
            Event::Start(i) if !self.runs(i) => self.cluster.start(i),
            Event::Crash(i) if self.runs(i) => self.crash(i),
            Event::Leave(i) if self.runs(i) => self.leave(i),
            Event::Pause(i, ms) => {
                self.cluster.pause(i, ms * MS);
                self.calm_since = self.calm_since.max(now + ms * MS);
            }
            Event::Cut(a, b) | Event::Hold(a, b) => {
                if matches!(event, Event::Cut(..)) {
                    self.cluster.cut(a, b)
                } else {
                    self.cluster.hold(a, b)
                }
                self.apart_since.get_or_insert(now);
            }
            Event::Lose(a, b) => {
                self.cluster.lose(a, b);
                self.calm_since = self.calm_since.max(now);
            }
            Event::Heal => self.heal(),
            Event::Forget => {
                self.heal();
                self.pass(FORGET + 500 * MS);
            }
            Event::Start(_) | Event::Crash(_) | Event::Leave(_) => {}
        }

        // if no node with a share is left, the limit is full again, like a central limiter after a restart
        if self.cluster.up().iter().all(|i| !self.cluster.node(*i).summary().has_share) {
            self.grants.0.clear();
        }
    }

    pub fn audit(&mut self) -> Result<(), TestCaseError> {
        let over = self.grants.over(&self.rule);
        prop_assert!(over == 0.0, "{over} tokens beyond the limit: {:?}", self.grants);
        let shares = self.cluster.shares(KEY);
        prop_assert!(shares <= 1.0, "the shares add up to {shares}");
        Ok(())
    }
}

impl History {
    /// Restores all links and starts all nodes. Then the shares must add up to the whole again.
    fn end_well(mut self) -> Result<(), TestCaseError> {
        let nodes = self.cluster.machines.len();
        self.happen(Event::Forget);
        for i in 0..nodes {
            self.happen(Event::Start(i));
        }
        self.pass(FORGET + 1000 * MS);
        self.audit()?;
        let untouched = (0..nodes).filter(|i| self.cluster.explain(*i, KEY).is_none()).count();
        let shares = self.cluster.shares(KEY) + untouched as f64 / nodes as f64;
        prop_assert!(shares > 0.999_999, "the shares add up to only {shares}");
        Ok(())
    }
}

#[test]
fn random_events_never_let_a_cluster_grant_more_than_one_central_limiter() {
    spillgate_seeds::run(0..60, |seed| {
        let rates = prop::sample::select(vec!["100/d", "100/s", "20/s", "5/s", "1000/m"]);
        let cases = (2..5usize, 0..4usize, rates, prop::collection::vec(event(4), 1..60));
        draw_and_test(seed, &cases, |(nodes, which, rate, events)| {
            let mut history = History::new(nodes, Algorithm::ALL[which], rate, seed);
            for event in events {
                let fits = |i: usize| i < nodes;
                let is_valid = match event {
                    Event::Ask(i, _) | Event::Drain(i, _) | Event::Pause(i, _) => fits(i),
                    Event::Start(i) | Event::Crash(i) | Event::Leave(i) => fits(i),
                    Event::Cut(a, b) | Event::Hold(a, b) | Event::Lose(a, b) => fits(a) && fits(b),
                    Event::Pass(_) | Event::Heal | Event::Forget => true,
                };
                if is_valid {
                    history.happen(event);
                    history.audit()?;
                }
            }
            history.end_well()
        });
    });
}

/// Replays events with which the test above once failed, so that each run includes them.
fn retrace(nodes: usize, seed: u64, events: &[Event]) {
    let mut history = History::new(nodes, Algorithm::TokenBucket, "100/d", seed);
    for event in events {
        history.happen(*event);
        history.audit().unwrap();
    }
    history.end_well().unwrap();
}

#[test]
fn a_message_counts_for_its_sender_even_if_its_list_has_a_new_run_of_another_node() {
    use Event::{Crash, Cut, Drain, Leave, Pass, Start};
    retrace(4, 0, &[Leave(3), Start(3), Drain(1, 23), Cut(3, 0), Crash(0), Drain(2, 128), Start(0), Pass(21)]);
}

/// The only peer that the node has met ends before it could name others.
#[test]
fn a_joining_node_that_loses_its_only_peer_looks_for_others_before_it_takes_the_whole_limit() {
    let mut cluster = Cluster::new(2, limits(limit(Algorithm::TokenBucket, "100/d", Accuracy::Strict)));
    cluster.start(0);
    cluster.hold(0, 1);
    cluster.start(1);
    cluster.call(1, |node, now, output| node.set_discovering(false, now, output));
    let gone = cluster.node(0).replica().clone();
    cluster.crash(0);
    cluster.call(1, |node, now, output| node.peer_ended(&gone, now, output));
    assert!(!cluster.node(1).summary().has_share);
    cluster.run(300 * MS);
    assert!(cluster.node(1).summary().has_share, "without another peer, the node takes the whole limit");
}
