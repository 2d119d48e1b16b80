//! Finds the grants that die with a node.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::amount::Amount;
use spillgate_core::node::Node;
use spillgate_core::time::Now;

use crate::scenario::{KeyIndex, LimitIndex, Scenario};

/// For each key, the tokens that `dying` has counted and no survivor has. Messages in transit may still bring some.
///
/// Without a survivor that grants, this includes everything that is missing of a limit.
pub(super) fn forgotten(
    scenario: &Scenario,
    dying: &Node,
    survivors: &[&Node],
    now: Now,
) -> Vec<(LimitIndex, KeyIndex, u64)> {
    let is_last = !survivors.iter().any(|node| node.summary().may_grant());
    let alone = dying.audit().known_only_here(survivors, now);

    let mut all = Vec::new();
    for (limit, spec) in scenario.limits.iter().enumerate() {
        let name = LimitRef::Named(spec.name());
        for key in 0..scenario.keys.len() as KeyIndex {
            let text = scenario.keys.text(key);
            let tokens = if is_last {
                let left = dying.audit().slice(name, text, now).expect("the limit is in the scenario").total;
                (scenario.rule(limit, key).whole() - left).max(Amount::ZERO).ceil()
            } else {
                alone.get(&dying.key_id(name, text)).map_or(0, |counted| counted.granted)
            };
            if tokens > 0 {
                all.push((limit, key, tokens));
            }
        }
    }
    all
}
