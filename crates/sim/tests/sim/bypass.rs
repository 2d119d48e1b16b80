//! In the mode `always`, one node of a cluster loses Redis, and the others still reach it.

use spillgate_sim::measure::Measures;
use spillgate_sim::run::run;
use spillgate_sim::scenario::Scenario;
use spillgate_sim::strategy;

/// Redis becomes slow for the first of three nodes after four seconds.
fn measure(algorithm: &str, rate: &str, workload: &str) -> Measures {
    let text = format!(
        "duration = '7s'\n[nodes]\ncount = 3\n[redis]\nmode = 'always'\n\
         [[limit]]\nalgorithm = '{algorithm}'\nrate = '{rate}'\n[[workload]]\narrivals = 'constant'\n{workload}\n\
         [[event]]\nat = '4s'\nkind = 'network'\nfrom = 'store'\nto = 'n1'\nlatency = '300ms'"
    );
    let scenario = Scenario::parse("bypass", &text, &|_| Err(String::new())).expect("a scenario");
    let result = run(&scenario, strategy::find("strict").expect("a strategy"), 1);
    assert_eq!(result.violations, []);
    result.measures
}

#[test]
fn a_rush_at_all_nodes_gets_a_strict_limit_once() {
    for algorithm in ["token-bucket", "fixed-window", "sliding-window"] {
        let measures = measure(algorithm, "15/h", "rate = '600/s'\nfrom = '5s'\nuntil = '5200ms'");
        assert_eq!(measures.admitted.count, 15, "{algorithm}");
    }
}

#[test]
fn a_user_at_another_node_is_served_on() {
    for algorithm in ["token-bucket", "fixed-window", "sliding-window"] {
        let measures = measure(algorithm, "100/s", "rate = '80/s'\nnodes = 'n2'");
        assert_eq!(measures.admitted.count, measures.offered.count, "{algorithm}");
    }
}
