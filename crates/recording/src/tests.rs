//! The recorder, with a node that has no peers.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig};
use spillgate_core::rate::Rate;
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;

use super::recorder::{EXPIRES_AFTER, PART_BOUNDS};
use super::*;

const NOW: Now = Now::at(Nanos::SECOND);

fn node() -> Node {
    let spec = RuleSpec::new(Algorithm::TokenBucket, Rate::UNLIMITED);
    let limits = Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap();
    let config = NodeConfig {
        replica: ReplicaId { node: "a".into(), incarnation: 1 },
        hash_key: [7; 16],
        max_keys: 1000,
        shards_max: 1,
        clustered: false,
        pace: Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND },
    };
    Node::new(config, limits)
}

fn poll(id: u64) -> Poll {
    Poll { id, limit: "api".to_owned(), is_inline: false, halvings: 0, is_last: false }
}

fn check(recorder: &Recorder, node: &Node, key: &str) {
    let check = Check { limit: LimitRef::Named("api"), key, cost: 1, priority: "normal" };
    let decision = node.check(&check, NOW, Attempt::First).unwrap();
    recorder.add(node, &Event { action: Action::Check, check: &check, decision: Some(&decision) }, || NOW);
}

#[test]
fn a_recording_ends_with_its_last_poll_or_when_nobody_polls() {
    let recorder = Recorder::default();
    recorder.poll(&poll(1), Now::at(Nanos::ZERO)).unwrap();
    recorder.poll(&Poll { is_last: true, ..poll(1) }, Now::at(Nanos::ZERO)).unwrap();
    assert!(!recorder.is_active());

    recorder.poll(&poll(2), Now::at(Nanos::ZERO)).unwrap();
    recorder.poll(&poll(2), Now::at(Nanos::SECOND)).unwrap();
    recorder.expire(Now::at(EXPIRES_AFTER).at);
    assert!(recorder.is_active());
    recorder.expire(Now::at(EXPIRES_AFTER.plus(Nanos::SECOND)).at);
    assert!(!recorder.is_active());
}

#[test]
fn a_node_runs_only_a_few_recordings() {
    let recorder = Recorder::default();
    let now = Now::at(Nanos::ZERO);
    for id in 0..RECORDINGS_MAX as u64 {
        assert!(recorder.poll(&poll(id), now).is_some());
    }

    assert!(recorder.poll(&poll(99), now).is_none());
    assert!(recorder.poll(&poll(0), now).is_some());
}

#[test]
fn a_part_beyond_its_bound_has_all_requests_of_a_sample_of_the_keys() {
    let recorder = Recorder::default();
    let node = node();
    recorder.poll(&poll(1), NOW).unwrap();
    let keys = 3 * PART_BOUNDS.keys;
    for key in (0..keys).chain(0..keys) {
        check(&recorder, &node, &key.to_string());
    }

    let part = recorder.poll(&poll(1), NOW).unwrap();
    let mut requests = vec![0; part.keys.len()];
    part.requests.iter().for_each(|(_, key, ..)| requests[*key as usize] += 1);
    assert_eq!((part.halvings, part.is_cut_short), (2, false));
    assert!(requests.iter().all(|requests| *requests == 2));
    assert!(part.keys.len().abs_diff(keys / 4) < keys / 100, "{}", part.keys.len());

    // the next part has the same keys
    (0..keys).for_each(|key| check(&recorder, &node, &key.to_string()));
    let next = recorder.poll(&poll(1), NOW).unwrap();
    assert!(next.keys.iter().map(|key| &key.key).eq(part.keys.iter().map(|key| &key.key)));
}

#[test]
fn a_part_of_one_busy_key_is_cut_short() {
    let recorder = Recorder::default();
    let node = node();
    recorder.poll(&poll(1), NOW).unwrap();
    (0..PART_BOUNDS.requests + 10).for_each(|_| check(&recorder, &node, "all"));

    let part = recorder.poll(&poll(1), NOW).unwrap();
    assert_eq!((part.halvings, part.is_cut_short, part.requests.len()), (0, true, PART_BOUNDS.requests));
}

#[test]
fn each_action_has_one_name_and_its_discriminant_as_index() {
    for (index, action) in Action::ALL.into_iter().enumerate() {
        assert_eq!((action as usize, serde_json::json!(action)), (index, action.as_str().into()));
    }
}
