//! Tests that invalid requests and peeks take no tokens, count as no demand, and evict no keys.

use std::sync::Arc;

use spillgate_core::decision::{Check, CheckError, LimitRef, Reason};
use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, Origin, Reserve, Rule, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;

const MAX_KEYS: usize = 1000;

fn spec(burst: u64) -> RuleSpec {
    let low = Reserve { priority: "low".into(), fraction: 0.2 };
    let rate = "1/h".parse().expect("a rate");
    RuleSpec { burst: Some(burst), reserve: vec![low], ..RuleSpec::new(Algorithm::TokenBucket, rate) }
}

fn now(ms: u64) -> Now {
    Now { at: Instant::after_start(Nanos::from_millis(ms)), wall: 1_700_000_000_000_000_000 + ms * 1_000_000 }
}

fn check<'a>(key: &'a str, cost: u64, priority: &'a str) -> Check<'a> {
    Check { limit: LimitRef::Named("api"), key, cost, priority }
}

/// A node whose table is full. Each of its keys has used one token.
fn full_node() -> Node {
    let pace =
        Pace { interval: Nanos::from_millis(10), stale_after: Nanos::from_millis(200), forget_after: Nanos::SECOND };
    let config = NodeConfig {
        replica: ReplicaId { node: "a".into(), incarnation: 1 },
        hash_key: [7; 16],
        max_keys: MAX_KEYS,
        shards_max: 1,
        clustered: false,
        pace,
    };
    let node = Node::new(config, Limits::new([Limit::new("api", spec(100), &[]).expect("a limit")]).expect("limits"));
    for i in 0..MAX_KEYS {
        assert!(node.check(&check(&format!("known{i}"), 1, "normal"), now(1), Attempt::First).expect("a rule").allowed);
    }
    assert_eq!((node.table().len(), node.table().evictions()), (MAX_KEYS, 0));
    node
}

#[test]
fn invalid_requests_change_nothing() {
    let node = full_node();
    let before = format!("{node:?}");
    let long = "k".repeat(1025);
    let unknown = Check { limit: LimitRef::Named("apii"), ..check("new", 1, "normal") };
    for key in ["new", "known7"] {
        for (wrong, error) in [
            (unknown, CheckError::UnknownLimit("apii".into())),
            (check("", 1, "normal"), CheckError::KeyLength(0)),
            (check(&long, 1, "normal"), CheckError::KeyLength(1025)),
            (check(key, 1_000_000_001, "normal"), CheckError::Cost(1_000_000_001)),
            (
                check(key, 1, "lowest"),
                CheckError::Priority { limit: "api".into(), priority: "lowest".into(), known: ", low".into() },
            ),
        ] {
            assert_eq!(node.check(&wrong, now(2), Attempt::First), Err(error.clone()));
            let batch = [check("known1", 5, "normal"), check("new2", 5, "normal"), wrong];
            assert_eq!(node.check_all(&batch, now(2), &[]), Err((2, error.clone())));
            assert_eq!(node.check_each(&batch, now(2)), Err((2, error)));
        }
    }
    assert!(node.refund(LimitRef::Named("apii"), "k", 1, now(2)).is_err());
    assert!(node.reset(LimitRef::Named("api"), &long, now(2)).is_err());
    assert!(node.explain(LimitRef::Named("api"), "", now(2)).is_err());
    assert_eq!(format!("{node:?}"), before);
}

#[test]
fn peeks_refunds_and_resets_add_no_key_to_the_table() {
    let node = full_node();
    let names = || node.top(spillgate_core::view::TopBy::Granted, MAX_KEYS * 2).len();
    for i in 0..3 * MAX_KEYS {
        let key = format!("new{i}");
        let peek = node.check(&check(&key, 0, "normal"), now(2), Attempt::First).expect("a rule");
        assert_eq!((peek.allowed, peek.remaining, peek.reset_after), (true, 100, Nanos::ZERO));
        let refunded = node.refund(LimitRef::Named("api"), &key, 5, now(2)).expect("a rule");
        assert_eq!((refunded.refunded, refunded.remaining), (0, 100));
        assert_eq!(node.reset(LimitRef::Named("api"), &key, now(2)).expect("a rule").refunded, 0);
        assert_eq!(node.explain(LimitRef::Named("api"), &key, now(2)), Ok(None));
    }
    assert_eq!((node.table().len(), node.table().evictions(), names()), (MAX_KEYS, 0, MAX_KEYS));
}

#[test]
fn a_cost_that_can_never_be_granted_counts_as_no_demand_and_adds_no_key() {
    let node = full_node();
    for (key, cost, priority) in
        [("known1", 101, "normal"), ("known1", 1_000_000_000, "normal"), ("known1", 81, "low"), ("new", 101, "normal")]
    {
        let denied = node.check(&check(key, cost, priority), now(2), Attempt::First).expect("a rule");
        let left = if key == "new" { 100 } else { 99 };
        assert_eq!((denied.allowed, denied.reason, denied.remaining), (false, Some(Reason::TooLarge), left));
        assert_eq!(denied.retry_after, Nanos::MAX);
    }
    assert_eq!((node.table().len(), node.table().evictions()), (MAX_KEYS, 0));
    let explained = node.explain(LimitRef::Named("api"), "known1", now(1000)).expect("a rule").expect("known");
    assert!(explained.demand < 1.0, "{explained:?}");
    let (_, tally, _) = node.tallies().into_iter().find(|(name, ..)| name == "api").expect("configured");
    assert_eq!((tally.allowed, tally.denied), (MAX_KEYS as u64, [0, 0, 0, 4, 0]));
}

/// Some keys are in the batch more than once, and new keys evict others.
#[test]
fn a_batch_of_single_checks_is_decided_like_separate_requests() {
    let (together, alone) = (full_node(), full_node());
    let keys: Vec<String> = (0..100).map(|i| format!("{}{}", ["known", "new"][i / 4 % 2], i * 7 % 5)).collect();
    let checks: Vec<_> = keys.iter().enumerate().map(|(i, key)| check(key, i as u64 % 50, "low")).collect();
    let one_by_one = checks.iter().map(|check| alone.check(check, now(2), Attempt::First).expect("a rule"));
    let one_by_one: Vec<_> = one_by_one.collect();
    assert_eq!(together.check_each(&checks, now(2)).expect("a rule"), one_by_one);
    assert!(one_by_one.iter().any(|d| d.allowed) && one_by_one.iter().any(|d| !d.allowed));
    assert_eq!(format!("{together:?}"), format!("{alone:?}"));
}

/// The rest of the batch, including its peek, counts neither as allowed nor as denied.
#[test]
fn a_denied_batch_counts_only_the_check_that_was_denied() {
    let node = full_node();
    let batch = [check("known1", 5, "normal"), check("new", 0, "normal"), check("known2", 100, "normal")];
    let decisions = node.check_all(&batch, now(2), &[]).expect("a rule");
    assert_eq!(decisions.iter().map(|d| d.allowed).collect::<Vec<_>>(), [false; 3]);
    // as if there had been no batch; a token comes back in an hour
    assert_eq!(decisions.iter().map(|d| d.remaining).collect::<Vec<_>>(), [99, 100, 99]);
    let seconds: Vec<_> = decisions.iter().map(|d| d.reset_after.as_secs_ceil()).collect();
    assert_eq!(seconds, [3600, 0, 3600]);
    let (_, tally, _) = node.tallies().into_iter().find(|(name, ..)| name == "api").expect("configured");
    assert_eq!((tally.allowed, tally.denied), (MAX_KEYS as u64, [1, 0, 0, 0, 0]));
}

#[test]
fn granted_tokens_are_counted_per_limit_without_those_of_denied_batches() {
    let node = full_node();
    let counted = || {
        let (_, tally) = node.table().counts().into_iter().find(|(name, _)| name == "api").expect("configured");
        (tally.allowed, tally.granted, tally.keys)
    };
    let (allowed, granted, _) = counted();
    let decide = |key, cost| node.check(&check(key, cost, "normal"), now(2), Attempt::First).expect("a rule").allowed;
    assert!(decide("known1", 40) && decide("known1", 0) && !decide("known1", 60));
    let batch = [check("known2", 5, "normal"), check("known2", 99, "normal")];
    let rejected = node.check_all(&batch, now(2), &[]).expect("a rule");
    assert!(rejected.iter().all(|d| !d.allowed));
    // the batch needs 104 of 100 tokens, so waiting is useless
    assert_eq!((rejected[1].reason, rejected[1].retry_after), (Some(Reason::TooLarge), Nanos::MAX));
    node.charge(LimitRef::Named("api"), "known1", 70, now(2)).expect("a rule");
    // the peek is no grant
    assert_eq!(counted(), (allowed + 2, granted + 110, 0));
}

/// The key keeps the new rule, and the tokens used under the old one stay used.
#[test]
fn a_denied_batch_with_another_rule_keeps_the_used_tokens() {
    let node = full_node();
    let rule = |rate: &str| {
        let spec =
            RuleSpec { burst: Some(100), ..RuleSpec::new(Algorithm::TokenBucket, rate.parse().expect("a rate")) };
        Arc::new(Rule::new("own", Origin::Inline, spec).expect("a rule"))
    };
    let hour = now(3_600_000);
    for (before, after) in [("3/s", "1/s"), ("1/s", "3/s")] {
        let (before, after) = (rule(before), rule(after));
        let ask = |rule, key, cost| Check { limit: LimitRef::Inline(rule), ..check(key, cost, "normal") };
        assert!(node.check(&ask(&before, before.limit(), 40), hour, Attempt::First).expect("a rule").allowed);
        let batch = [ask(&after, before.limit(), 1), ask(&after, "other", 101)];
        let decisions = node.check_all(&batch, hour, &[]).expect("a rule");
        assert_eq!(decisions.iter().map(|d| (d.allowed, d.remaining)).collect::<Vec<_>>(), [(false, 60), (false, 100)]);
        assert_eq!(node.reset(LimitRef::Inline(&after), before.limit(), hour).expect("a rule").refunded, 40);
    }
}

/// The reason still says why the request would have been denied, even for a key without an entry.
#[test]
fn a_dry_run_allows_a_cost_above_the_capacity() {
    let node = full_node();
    let spec = RuleSpec { enforce: false, accuracy: Accuracy::Gossip, ..spec(10) };
    let rule = Arc::new(Rule::new("dry", Origin::Inline, spec).expect("a rule"));
    let ask = Check { limit: LimitRef::Inline(&rule), ..check("new", 11, "normal") };
    let decision = node.check(&ask, now(2), Attempt::First).expect("a rule");
    assert_eq!((decision.allowed, decision.reason), (true, Some(Reason::TooLarge)));
    assert_eq!((decision.retry_after, decision.delay), (Nanos::ZERO, Nanos::ZERO));
}
