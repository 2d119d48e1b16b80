//! `static`: every node has a fixed part of the limit and never talks to the others.

use std::collections::BTreeMap;

use spillgate_core::limit::{Origin, Rule, RuleSpec};
use spillgate_core::rate::Rate;

use super::Strategy;
use super::gauges::{Gauges, Key};
use crate::observe::{Fault, Reason, Request, Verdict};
use crate::scenario::Scenario;
use crate::world::World;

/// The buckets and rules of all nodes.
///
/// Source: the manuals of load balancers and proxies, which advise to divide a limit without shared state by the number
/// of instances (nginx `limit_req`, Envoy's local rate limit). Here, that is the number of all nodes that the scenario
/// ever has, so the parts never add up to more than the limit. The rate of a bucket is divided exactly. If a burst or
/// the capacity of a window can't be divided evenly, the first nodes get one token more. A node whose part is 0 denies
/// all requests.
///
/// Simplified: the division stays the same when nodes come and go.
#[derive(Debug)]
pub(crate) struct FixedSplit {
    nodes: Vec<Gauges>,
    /// The rule of each node, by limit, and by key if some keys have their own rule.
    rules: BTreeMap<Key, Vec<Option<Rule>>>,
}

impl Strategy for FixedSplit {
    type Message = ();

    fn new(_name: &'static str, scenario: &Scenario) -> Self {
        let nodes = scenario.nodes.all.iter().map(|_| Gauges::default()).collect();
        Self { nodes, rules: BTreeMap::new() }
    }

    fn arrival(&mut self, world: &mut World<'_, ()>, request: &Request) {
        let key = if world.scenario().limits[request.limit].has_overrides() { request.key } else { 0 };
        let whole = world.rule(request);
        let nodes = self.nodes.len() as u64;
        let rules = self
            .rules
            .entry((request.limit, key))
            .or_insert_with(|| (0..nodes).map(|node| part(whole, node, nodes)).collect());
        let verdict = match &rules[request.node] {
            // a cost can be above the node's part and still within the limit
            Some(rule) if request.cost <= rule.capacity() || request.cost > whole.capacity() => {
                self.nodes[request.node].decide(rule, world.clock(request.node), request)
            }
            _ => Verdict::denied(Reason::OverLimit),
        };
        world.decide(request, verdict);
    }

    fn fault(&mut self, world: &mut World<'_, ()>, fault: Fault) {
        match fault {
            Fault::Up(node) => self.nodes[node] = Gauges::default(),
            Fault::Leaving(node) => world.end_leaving(node),
            _ => {}
        }
    }
}

/// The rule of one of `nodes` nodes. `None` if its part is 0.
fn part(whole: &Rule, node: u64, nodes: u64) -> Option<Rule> {
    let split = |tokens: u64| tokens / nodes + u64::from(node < tokens % nodes);
    let rate = whole.rate();
    let capacity = split(whole.capacity());
    let spec = if whole.algorithm().windowed() {
        let part = if rate.months() > 0 {
            Rate::monthly(capacity, rate.months().into())
        } else {
            Rate::new(capacity, rate.period())
        };
        RuleSpec { rate: part.ok()?, ..whole.spec().clone() }
    } else {
        let exact = Rate::new(rate.tokens(), rate.period().times(nodes));
        let rate = exact.or_else(|_| Rate::new(split(rate.tokens()), rate.period())).ok()?;
        RuleSpec { rate, burst: Some(capacity), ..whole.spec().clone() }
    };
    Rule::new(whole.limit(), Origin::Configured, spec).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use spillgate_core::limit::Algorithm;

    fn parts(algorithm: Algorithm, rate: &str, burst: Option<u64>, nodes: u64) -> Vec<(u64, f64)> {
        let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, rate.parse().unwrap()) };
        let whole = Rule::new("test", Origin::Configured, spec).unwrap();
        let one = |node| part(&whole, node, nodes).map_or((0, 0.0), |r| (r.capacity(), r.rate().per_second()));
        (0..nodes).map(one).collect()
    }

    #[test]
    fn the_parts_add_up_to_the_whole() {
        let bucket = parts(Algorithm::TokenBucket, "10/s", Some(7), 3);
        assert_eq!(bucket.iter().map(|p| p.0).collect::<Vec<_>>(), [3, 2, 2]);
        assert!((bucket.iter().map(|p| p.1).sum::<f64>() - 10.0).abs() < 1e-9);
        let window = parts(Algorithm::FixedWindow, "10/s", None, 4);
        assert_eq!(window.iter().map(|p| p.0).collect::<Vec<_>>(), [3, 3, 2, 2]);
        assert_eq!(parts(Algorithm::TokenBucket, "10/s", Some(2), 3)[2], (0, 0.0));
    }
}
