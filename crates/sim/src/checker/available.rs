//! `available`: while a fault lasts, the other nodes go on granting.

use spillgate_core::time::Nanos;

use super::cluster_state::ClusterState;
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::observe::{Fault, Observation, Reach};
use crate::scenario::{Endpoint, Scenario};
use crate::stage::Stage;

/// The nodes act on a silence within this time. Then they need [`ClusterState::settling`] to recount.
const ACTED_WITHIN: Nanos = Nanos::from_secs(5);
/// The rounding error of a sum of shares.
const ROUNDING: f64 = 1e-6;

/// One part of the invariant at one node.
#[derive(Clone, Copy, Debug, Default)]
struct Wait {
    /// Since when the part has applied to the node.
    applies: Option<Nanos>,
    /// Since when it has not been kept.
    fails: Option<Nanos>,
}

impl Wait {
    fn update(&mut self, at: Nanos, applies: bool, fails: bool) {
        self.applies = applies.then(|| self.applies.unwrap_or(at));
        self.fails = (applies && fails).then(|| self.fails.unwrap_or(at));
    }
}

/// What is remembered of one node's process.
#[derive(Clone, Copy, Debug, Default)]
struct Watch {
    any: Wait,
    half: Wait,
    all: Wait,
    division: Option<u64>,
    has_broken_link: bool,
    is_leaving: bool,
}

/// Checks the guarantee of `docs/internals/accuracy.md` with the shares of a key that nobody has borrowed:
///
/// - A node that is ready can reach some share.
/// - Nodes that hear each other, and are a majority, hold at least half of the shares within a few seconds.
/// - Within about `forget_after`, such nodes reach all shares again, or recount.
///
/// The nodes can't tell a new silence from a delay at once, and each new silence can stop a recount. So the last two
/// parts pause for a few seconds after each crash, pause or change of links, and after a process starts at one end of a
/// broken link. They do not pause when other nodes join or leave. The first part never pauses, because a node needs no
/// peer to say that it is not ready.
///
/// Once all faults are over and the nodes have settled, there is no silence to wait for. A node that is ready must then
/// keep all three parts at once. A node that leaves may take seconds, and that is not over until its process has ended.
/// A full table causes recounts without any fault, so it gives the nodes the time that one takes.
pub(super) struct Available<'s> {
    state: ClusterState<'s>,
    /// When a node last crashed or paused, or links last changed.
    silenced: Nanos,
    watches: Vec<Watch>,
    /// The three parts, in the order above.
    tallies: [Tally; 3],
    found: Option<Finding>,
}

impl<'s> Available<'s> {
    pub fn new(scenario: &'s Scenario) -> Self {
        let rules = ["a ready node has a share", "a majority holds half", "all shares come back"];
        Self {
            state: ClusterState::new(scenario),
            silenced: Nanos::ZERO,
            watches: vec![Watch::default(); scenario.nodes.all.len()],
            tallies: rules.map(|rule| Tally::new(scenario, rule, Unit::Seconds)),
            found: None,
        }
    }

    fn update(&mut self, at: Nanos, node: Endpoint, reach: Reach) {
        let watch = &mut self.watches[node];
        if reach.division.is_some() && std::mem::replace(&mut watch.division, reach.division) != reach.division {
            watch.all = Wait::default();
        }
        if !std::mem::replace(&mut watch.has_broken_link, reach.has_broken_link) && reach.has_broken_link {
            self.silenced = at;
        }
        watch.any.update(at, reach.is_ready, reach.shares == 0.0);
        watch.half.update(at, reach.has_majority, reach.shares_nearby < 0.5 - ROUNDING);
        watch.all.update(at, reach.has_majority, reach.shares < 1.0 - ROUNDING);
    }

    fn check(&mut self, at: Nanos, node: Endpoint, reach: Reach) {
        let nodes = &self.state.scenario.nodes;
        let settling = self.state.settling().unwrap_or(Nanos::MAX);
        let few = settling.plus(ACTED_WITHIN);
        let is_over = self.state.has_divided(at) && !self.watches.iter().any(|watch| watch.is_leaving);
        let has_settled = reach.is_ready && is_over;
        let is_paused = at.since(self.silenced) < few;
        let recount = if self.state.scenario.is_crowded() { settling } else { Nanos::ZERO };

        // returns for how long the part has not been kept, if that is too long
        let overdue = |tally: &mut Tally, wait: Wait, within: Nanos, is_paused: bool| {
            let is_long = |since: &Nanos| has_settled || !is_paused && at.since(*since) >= within;
            let tolerance = if has_settled { settling } else { within };
            let is_checked =
                tally.should_check(at, wait.applies.as_ref().is_some_and(is_long), tolerance.as_secs_f64());
            wait.fails
                .filter(|since| is_checked && is_long(since) && at.since(*since) >= recount)
                .map(|since| at.since(since))
        };
        let watch = self.watches[node];
        let [any, half, all] = &mut self.tallies;
        let any = overdue(any, watch.any, few, false);
        let half = overdue(half, watch.half, few, is_paused);
        let all = overdue(all, watch.all, nodes.forget_after.plus(few), is_paused);

        let name = nodes.name(node);
        let percent = 100.0 * reach.shares;
        let what = match (any, half, all) {
            (Some(any), ..) => format!("{name} has been ready for {any} without a share in its reach"),
            (_, Some(half), _) => {
                format!("{name} hears a majority, which has held less than half of the shares for {half}")
            }
            (.., Some(all)) => {
                format!("{name} reaches {percent:.0} % of the shares, and has not reached all for {all}")
            }
            (None, None, None) => return,
        };
        self.found.get_or_insert(Finding { at, key: None, what });
    }
}

impl Checker for Available<'_> {
    fn name(&self) -> &'static str {
        "available"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        self.state.note(seen);
        match *seen {
            Observation::Fault { at, fault: Fault::Paused(_) } | Observation::Links { at, .. } => self.silenced = at,
            Observation::Fault { at, fault: Fault::Crashed(node) } => {
                self.silenced = at;
                self.watches[node] = Watch::default();
            }
            Observation::Fault { fault: Fault::Leaving(node), .. } => self.watches[node].is_leaving = true,
            Observation::Fault { fault: Fault::Up(node) | Fault::Gone(node), .. } => {
                self.watches[node] = Watch::default()
            }
            Observation::Reach { at, node, reach } => {
                self.update(at, node, reach.unwrap_or_default());
                if let Some(reach) = reach {
                    self.check(at, node, reach);
                }
            }
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        self.tallies.iter().collect()
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUT: Observation<'static> = Observation::Links { at: Nanos::ZERO, label: "partition", over: false };

    /// What the checker finds if a node reports `reach` in each of that many seconds of a partition.
    fn found(seconds: u64, reach: impl Fn(u64) -> Reach) -> String {
        found_after(&[CUT], seconds, reach)
    }

    /// The same after these `faults`. `forget_after` is 20 s.
    fn found_after(faults: &[Observation<'_>], seconds: u64, reach: impl Fn(u64) -> Reach) -> String {
        let text = "duration = '1s'\n[nodes]\nforget_after = '20s'\n[[limit]]\nrate = '9/s'\n[[workload]]\nload = 1";
        let scenario = Scenario::parse("test", text, &|_| Err(String::new())).unwrap();
        let mut checker = Available::new(&scenario);
        faults.iter().for_each(|fault| checker.observe(fault));
        for second in 0..=seconds {
            checker.observe(&Observation::Reach { at: Nanos::from_secs(second), node: 0, reach: Some(reach(second)) });
        }
        checker.found.map(|finding| finding.what).unwrap_or_default()
    }

    fn majority(shares: f64) -> Reach {
        let ready = Reach { is_ready: true, has_majority: true, ..Reach::default() };
        Reach { shares, shares_nearby: shares, division: Some(1), ..ready }
    }

    #[test]
    fn a_ready_node_must_reach_a_share() {
        assert!(found(10, |_| Reach { is_ready: true, ..Reach::default() }).contains("without a share"));
        assert_eq!(found(60, |_| Reach::default()), "");
    }

    #[test]
    fn a_majority_has_a_few_seconds_to_hold_half() {
        assert_eq!(found(5, |_| majority(0.4)), "");
        assert!(found(10, |_| majority(0.4)).contains("less than half"));
        assert_eq!(found(60, |_| Reach { has_majority: false, ..majority(0.4) }), "");
    }

    #[test]
    fn nodes_that_have_settled_after_all_faults_must_reach_all_shares() {
        let healed = [CUT, Observation::Links { at: Nanos::ZERO, label: "partition", over: true }];
        assert_eq!(found_after(&healed, 2, |_| majority(0.9)), "");
        assert!(found_after(&healed, 3, |_| majority(0.9)).contains("reaches 90 %"));
    }

    #[test]
    fn shares_may_stay_out_of_reach_until_forget_after_or_between_recounts() {
        assert_eq!(found(25, |_| majority(0.5)), "");
        assert!(found(30, |_| majority(0.9)).contains("reaches 90 %"));
        assert_eq!(found(90, |second| Reach { division: Some(second / 20), ..majority(0.9) }), "");
    }
}
