//! The counts of the busiest keys.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::cluster::view::{CountedSpan, ReplicaId, TopBy};
use crate::model::decision::{Check, LimitRef};
use crate::model::limit::{Algorithm, Limit, Limits, Origin, RuleSpec};
use crate::model::pace::Pace;
use crate::model::time::{Nanos, Now};
use crate::node::{Node, NodeConfig};
use crate::requests::Attempt;

/// Each name is a limit's and its rate.
const LIMITS: [(&str, &str); 5] =
    [("odd", "9/m"), ("fast", "10/s"), ("slow", "10/h"), ("free", "unlimited"), ("shut", "0/s")];

fn node(max_keys: usize) -> Node {
    let limit = |(name, rate): (&str, &str)| {
        Limit::new(name, RuleSpec::new(Algorithm::TokenBucket, rate.parse().unwrap()), &[]).unwrap()
    };
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let replica = ReplicaId { node: "a".into(), incarnation: 1 };
    let config = NodeConfig { replica, hash_key: [0; 16], max_keys, shards_max: 4, clustered: false, pace };
    Node::new(config, Limits::new(LIMITS.map(limit)).unwrap())
}

fn at(second: u64) -> Now {
    Now::at(Nanos::from_secs(second))
}

fn is_allowed(node: &Node, limit: &str, key: &str, cost: u64, second: u64) -> bool {
    let check = Check { limit: LimitRef::Named(limit), key, cost, priority: "normal" };
    node.check(&check, at(second), Attempt::First).unwrap().allowed
}

proptest! {
    #[test]
    fn the_counts_are_those_of_the_decisions_in_the_span(steps in vec((0..9_u64, 0..12_u8, 0..5_usize, 0..3_u8, 1..9_u64), 1..200)) {
        // most keys are evicted again and again, but their counts have room
        let node = node(8);
        let table = node.table();
        let (mut second, mut decisions) = (0, Vec::new());
        for (pause, kind, limit, key, cost) in steps {
            second += pause;
            let (limit, key) = (LIMITS[limit].0, key.to_string());
            table.end_minute_if_due(at(second).at);
            match kind {
                0 => drop(node.reset(LimitRef::Named(limit), &key, at(second))),
                1 => drop(table.clear([cost as u8; 16], at(second))),
                _ => decisions.push((second, is_allowed(&node, limit, &key, cost, second), limit, key, cost)),
            }
        }

        let (lists, span) = table.with_span(at(second).at, || [TopBy::Granted, TopBy::Denied].map(|by| node.top(by, 99)));
        let seconds = span.length.0 / Nanos::SECOND.0;
        prop_assert!((second.min(60)..140).contains(&seconds) && !span.has_lower_bounds, "{span:?}");

        let mut expected = BTreeMap::<_, (u64, u64)>::new();
        for (_, is_allowed, limit, key, cost) in decisions.into_iter().filter(|one| one.0 + seconds >= second) {
            let sums = expected.entry((limit.to_owned(), key)).or_default();
            *sums = if is_allowed { (sums.0 + cost, sums.1) } else { (sums.0, sums.1 + 1) };
        }
        for top in lists.iter().flatten() {
            let handle = table.handle(&top.limit, Origin::Configured, &top.key);
            prop_assert_eq!(&table.keys_by_handle(&[handle].into())[&handle], top);
        }
        let listed = lists.into_iter().flatten().map(|top| ((top.limit, top.key), (top.granted, top.denied)));
        prop_assert_eq!(BTreeMap::from_iter(listed), expected);
    }
}

#[test]
fn a_flood_of_keys_takes_bounded_memory_and_hides_no_busy_key() {
    for limit in ["fast", "free"] {
        let node = node(1024);
        let table = node.table();
        let mut busy = 0;
        for n in 0..40_000_u64 {
            is_allowed(&node, limit, &n.to_string(), 1, 0);
            // these two come when the room has long run out
            if n >= 20_000 && n.is_multiple_of(10) {
                busy += u64::from(is_allowed(&node, "free", "busy", 1, 0));
                is_allowed(&node, "shut", "denied", 1, 0);
            }
        }

        for second in [60, 61] {
            let kept = node.top(TopBy::Granted, usize::MAX).len();
            assert!(kept <= 3 * 1024, "{kept}");

            let (granted, span) = table.with_span(at(second).at, || node.top(TopBy::Granted, 1));
            assert!(span.has_lower_bounds && granted[0].key == "busy", "{granted:?}");
            assert!((busy / 2..=busy).contains(&granted[0].granted), "{granted:?}");
            assert_eq!(node.top(TopBy::Denied, 1)[0].key, "denied");
            table.end_minute_if_due(at(second).at);
        }

        table.end_minute_if_due(at(120).at);
        let span = CountedSpan { length: Nanos::from_secs(60), has_lower_bounds: false };
        assert_eq!(table.with_span(at(120).at, || node.top(TopBy::Granted, 1)), (Vec::new(), span));
    }
}
