//! Tests workloads whose requests come together, and the measure of wrong denials.

use spillgate_sim::measure::{Measures, WrongDenials};
use spillgate_sim::run::run;
use spillgate_sim::scenario::Scenario;
use spillgate_sim::strategy;

/// Two nodes share 10/h, and the first gets all requests of the `workloads`.
fn scenario(workloads: &[&str]) -> Result<Scenario, String> {
    let mut text = "duration = '1s'\n[nodes]\ncount = 2\n[[limit]]\nrate = '10/h'\n".to_owned();
    for workload in workloads {
        text += &format!("[[workload]]\nnodes = 'n1'\narrivals = 'constant'\n{workload}\n");
    }
    Scenario::parse("bursts", &text, &|_| Err(String::new())).map_err(|problems| problems.to_string())
}

fn measure(workloads: &[&str], strategy: &str) -> Measures {
    run(&scenario(workloads).expect("a scenario"), strategy::find(strategy).expect("a strategy"), 1).measures
}

#[test]
fn only_denials_of_keys_within_their_limit_count_as_wrong() {
    let users = ["key = 'light'\nrate = '2/s'", "key = 'busy'\nrate = '8/s'", "key = 'greedy'\nrate = '11/s'"];
    let of_halves = WrongDenials {
        requests: 3,
        requests_within_limit: 10,
        keys: 1,
        keys_within_limit: 2,
        ..WrongDenials::default()
    };
    let measures = measure(&users, "static");
    assert_eq!((measures.wrong_refusals, measures.limits[0].wrong_refusals), (of_halves, of_halves));
    assert_eq!(measures.value("wrong_refusals_percent"), Some(30.0));
    assert_eq!(measures.value("wrongly_refused_keys_percent"), Some(50.0));
    assert_eq!(measure(&users, "strict").wrong_refusals, WrongDenials { requests: 0, keys: 0, ..of_halves });
}

#[test]
fn a_burst_has_one_user_whose_batches_check_several_keys() {
    let measures = measure(&["keys = 300\nrate = '36/s'\nburst = 12\nburst_within = '1ms'\nbatch = 3"], "strict");
    assert_eq!((measures.offered.count, measures.admitted.count, measures.limits[0].classes[0].keys), (36, 30, 3));
}

#[test]
fn errors_in_bursts_are_explained() {
    for (keys, part) in [
        ("burst_within = '1s'", "without burst"),
        ("keys = 5\nbatch = 2", "a multiple of 2"),
        ("keys = 2\nbatch = 2\nretry = {}", "together with retry"),
    ] {
        let error = scenario(&[&format!("load = 1\n{keys}")]).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}
