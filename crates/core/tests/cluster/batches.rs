//! Tests of batches, which are granted as a whole or check by check.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};

use crate::network::{Cluster, MS, SECOND, limit};

fn two_limits(algorithm: Algorithm, accuracy: Accuracy) -> Limits {
    let small = RuleSpec { accuracy, ..limit(Algorithm::TokenBucket, "5/d", accuracy) };
    let limits = [("api", limit(algorithm, "100/d", accuracy)), ("small", small)];
    Limits::new(limits.map(|(name, spec)| Limit::new(name, spec, &[]).expect("a limit"))).expect("limits")
}

fn check<'a>(limit: &'a str, key: &'a str, cost: u64) -> Check<'a> {
    Check { limit: LimitRef::Named(limit), key, cost, priority: "normal" }
}

#[test]
fn a_denied_batch_takes_no_tokens() {
    for algorithm in Algorithm::ALL {
        for accuracy in [Accuracy::Strict, Accuracy::default(), Accuracy::Gossip] {
            let mut cluster = Cluster::formed(3, two_limits(algorithm, accuracy));
            assert!(cluster.request(0, "known", 10, 0).allowed);
            cluster.run(2 * SECOND);
            let counts = |cluster: &Cluster| cluster.explain(0, "known").expect("known").replicas[0].granted;
            let before = counts(&cluster);
            let batch =
                [check("api", "known", 3), check("api", "new", 3), check("api", "known", 4), check("small", "new", 6)];
            for _ in 0..20 {
                let decisions = cluster.call(0, |node, now, _| node.check_all(&batch, now, &[])).expect("decisions");
                assert_eq!(decisions.iter().map(|d| d.allowed).collect::<Vec<_>>(), [false; 4]);
                let reasons = [None, None, None, Some(Reason::TooLarge)];
                assert_eq!(decisions.iter().map(|d| d.reason).collect::<Vec<_>>(), reasons);
                assert_eq!(decisions.iter().map(|d| d.remaining).collect::<Vec<_>>(), [90, 100, 90, 5]);
                cluster.run(50 * MS);
            }
            assert_eq!(counts(&cluster), before, "{algorithm:?}, {accuracy:?}");
            let tallies = cluster.node(0).tallies();
            let tally = |name| tallies.iter().find(|(of, ..)| of == name).expect("configured").1;
            assert_eq!(
                (tally("api").allowed, tally("api").denied, tally("small").denied),
                (1, [0; 5], [0, 0, 0, 20, 0])
            );
            let granted = (0..200).take_while(|_| cluster.request(0, "new", 1, 0).allowed).count();
            assert_eq!(granted, 100, "{algorithm:?}, {accuracy:?}");
        }
    }
}

/// The grants that a denied attempt undoes must not count at other nodes.
#[test]
fn a_batch_gets_missing_tokens_from_peers() {
    let mut cluster = Cluster::formed(3, two_limits(Algorithm::TokenBucket, Accuracy::Strict));
    let batch = [check("api", "k", 80), check("small", "k", 5)];
    let denied = cluster.call(0, |node, now, _| node.check_all(&batch, now, &[])).expect("decisions");
    assert!(denied.iter().all(|d| !d.allowed && d.reason == Some(Reason::Unconfirmed)), "{denied:?}");
    let ticket = cluster.wait(0, &batch, &denied, SECOND).expect("peers may have the tokens");
    let decisions = cluster.answer(ticket);
    assert!(decisions.iter().all(|d| d.allowed), "{decisions:?}");
    cluster.run(SECOND);
    assert_eq!(cluster.remaining(1, "k"), 20);
}

#[test]
fn a_batch_of_single_checks_is_decided_one_by_one() {
    let [together, alone] = [(); 2].map(|()| Cluster::formed(1, two_limits(Algorithm::TokenBucket, Accuracy::Strict)));
    let keys = ["a", "b", "a", "a", "c", "b"];
    let checks: Vec<_> = keys.iter().zip((1..).step_by(20)).map(|(key, cost)| check("api", key, cost)).collect();
    let now = alone.present(0);
    let one_by_one =
        checks.iter().map(|c| alone.node(0).check(c, now, spillgate_core::node::Attempt::First).expect("valid"));
    let one_by_one: Vec<_> = one_by_one.collect();
    assert_eq!(together.node(0).check_each(&checks, now).expect("valid"), one_by_one);
    assert!(one_by_one.iter().any(|d| d.allowed) && one_by_one.iter().any(|d| !d.allowed));
}

#[test]
fn a_batch_that_a_quota_denies_neither_asks_nor_blames_the_peers() {
    for delay in [MS / 10, 40 * MS] {
        let mut cluster = Cluster::formed(3, two_limits(Algorithm::TokenBucket, Accuracy::Strict));
        cluster.delay = (delay, 0);
        assert!(cluster.request(0, "k", 1, 0).allowed);
        cluster.call(0, |node, now, _| node.charge(LimitRef::Named("small"), "k", 5, now)).expect("a limit");
        cluster.run(5 * SECOND);

        let batch = [check("api", "k", 80), check("small", "k", 1)];
        let denied = cluster.call(1, |node, now, _| node.check_all(&batch, now, &[])).expect("decisions");
        assert_eq!(
            Vec::from_iter(denied.iter().map(|d| (d.allowed, d.reason))),
            [(false, None), (false, Some(Reason::OverLimit))]
        );

        cluster.run(200 * MS);
        let tallies = cluster.node(1).tallies();
        assert_eq!(tallies.iter().find(|(name, ..)| name == "api").expect("configured").1.denied, [0; 5]);
        assert!(cluster.explain(1, "k").expect("known").weight < 0.34);
    }
}
