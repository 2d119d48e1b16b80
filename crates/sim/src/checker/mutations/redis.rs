//! Tests that the checkers find each way in which Redis drifts from its cluster.

use super::{Broken, Mutation, Options, all, run_prepared, violations_of_seed};

/// Customers with these `actions` use a limit in Redis, while these `events` happen.
fn scenario(actions: &str, events: &str) -> String {
    format!(
        "duration = '7s'\nsettle = '12s'\nsample_every = '500ms'\n[nodes]\ncount = 3\n[redis]\nmode = 'always'\n[[limit]]\nrate = '10/s'\n\
         [[workload]]\nrate = '1/s'\n[billing]\nevery = '50ms'\nperiod = '1d'\nactions = [{actions}]\n{events}"
    )
}

fn assert_is_found(text: &str) {
    let found = |mutation| Vec::from_iter((1..=3).flat_map(|seed| violations_of_seed(mutation, text, "strict", seed)));
    assert_eq!(found(Mutation::Sound), []);
    let found = found(Mutation::NeverAgrees);
    assert!(found.iter().any(|violation| violation.what.contains("Redis has")), "{found:?}");
}

#[test]
fn a_period_that_does_not_begin_at_zero_after_a_new_billing_day_is_found() {
    assert_is_found(&scenario("'check', 'billing-day', 'billing-day'", ""));
}

#[test]
fn settlements_that_redis_loses_with_its_data_are_found() {
    let restart = |at| format!("[[event]]\nat = '{at}s'\nkind = 'redis-restart'\nfor = '300ms'\nloses = 'all'\n");
    let slow = "[network]\nlatency = '40ms'\n[[network.link]]\nfrom = '*'\nto = 'store'\nlatency = '1ms'\n";
    assert_is_found(&scenario("'lease'", &([2, 4, 6].map(restart).concat() + slow)));
}

#[test]
fn a_refund_that_is_lost_because_its_node_restarts_during_an_outage_is_found() {
    let outage = "[[event]]\nat = '4s'\nkind = 'redis-restart'\nfor = '3s'\n";
    let restart = "[[event]]\nat = '6s'\nkind = 'restart'\nnode = 'n1'\nfor = '100ms'\n";
    assert_is_found(&scenario("'check', 'refund'", &format!("{outage}{restart}")));
}

#[test]
fn a_cluster_takes_the_usual_path_in_redis_until_it_has_something_to_report() {
    let paths = |events| {
        let scenario = super::scenario(&scenario("'check'", events));
        let nodes = Broken::with(Mutation::Sound, "strict", &scenario);
        let paths = nodes.paths_in_redis.clone();
        let options = Options { checkers: all(&scenario, "strict"), observers: Vec::new() };
        assert_eq!(run_prepared(nodes, "strict", &scenario, 1, options).violations, []);
        paths.get()
    };

    let healthy = paths("");
    assert!(healthy.usual > 10 * healthy.recovery, "{healthy:?}");

    let restarted = paths("[[event]]\nat = '2s'\nkind = 'redis-restart'\nfor = '1s'\n");
    assert!(restarted.usual > 0 && restarted.recovery > healthy.recovery, "{restarted:?}");
}

#[test]
fn tokens_that_redis_grants_again_beside_a_node_that_has_lost_it_are_found() {
    let limits = [("fixed-window", "150/d", 100), ("token-bucket", "15/h", 10)];
    let faults = ["kind = 'network'\nlatency = '300ms'", "kind = 'one-way'"];

    for ((algorithm, rate, load), fault) in limits.into_iter().flat_map(|limit| faults.map(|fault| (limit, fault))) {
        let text = format!(
            "duration = '6s'\n[nodes]\ncount = 3\n[redis]\nmode = 'always'\n[[limit]]\nalgorithm = '{algorithm}'\n\
             rate = '{rate}'\n[[workload]]\nrate = '{load}/s'\n[[event]]\nat = '1ms'\nfrom = 'n1'\nto = 'store'\n{fault}"
        );
        assert_eq!(violations_of_seed(Mutation::Sound, &text, "strict", 1), []);

        let found = violations_of_seed(Mutation::IgnoresBypass, &text, "strict", 1);
        assert!(found.iter().any(|violation| violation.checker == "with-redis"), "{rate} with {fault}");
    }
}
