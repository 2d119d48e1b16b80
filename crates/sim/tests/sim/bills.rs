//! Runs swarms with a metered limit, which the checker `bills` checks.

use std::path::Path;

use spillgate_seeds::sample;
use spillgate_sim::report::{coverage, coverage_table};
use spillgate_sim::run::{RunResult, run_all};
use spillgate_sim::scenario::Scenario;

use crate::swarm::reaches;

/// The actions of the customers.
const REQUESTS: &str = "'charge', 'refund', 'lease', 'name-plan'";

/// The actions of the customers and of the administrator, without resets, top-ups and retries.
const ALL: &str = "'check', 'charge', 'refund', 'lease', 'name-plan', 'billing-day', 'upgrade', 'downgrade', 'change-limit', 'mistake'";

/// For each rule of the checker, the least percentages of the runs and of the cases that it checks in the first seeds.
const FLOORS: [(&str, [f64; 2]); 4] = [
    ("no token counts twice", [100.0, 97.0]),
    ("no token is lost", [100.0, 99.0]),
    ("all list the same rows", [100.0, 92.0]),
    ("a final row stays", [96.0, 83.0]),
];

/// The requests that name no plan.
const PLAIN: &str = "'check', 'charge', 'refund', 'lease'";

/// Runs these seeds of a swarm with these `actions`.
fn run_swarm(actions: &str, most_faults: u64, seeds: &[u64]) -> Vec<RunResult> {
    run_with(&format!("faults = [0, {most_faults}]\nbilling = [{actions}]"), seeds)
}

fn run_with_redis(seeds: &[u64]) -> Vec<RunResult> {
    run_with(&format!("faults = [0, 3]\nredis = true\nbilling = [{ALL}]"), seeds)
}

/// Runs these seeds of a swarm that has these further `keys`.
fn run_with(keys: &str, seeds: &[u64]) -> Vec<RunResult> {
    let text = format!("strategies = ['strict']\n[swarm]\nnodes = [2, 5]\nrate_max = 10\n{keys}");
    let scenario = Scenario::parse("bills", &text, &|_| Err(String::new())).expect("a swarm");
    run_all(&scenario, &scenario.strategies, seeds, seeds.len().min(2), &|_| {})
}

fn violations(results: &[RunResult]) -> Vec<String> {
    results.iter().flat_map(|run| &run.violations).map(ToString::to_string).collect()
}

#[test]
fn the_first_seeds_lose_no_token_and_have_enough_checker_coverage() {
    let results = run_swarm(REQUESTS, 0, &sample(0..30));
    assert_eq!(violations(&results), [""; 0]);
    let checked: Vec<_> = coverage(&results).into_iter().filter(|one| one.checker == "bills").collect();
    println!("{}", coverage_table(&results));
    assert_eq!(Vec::from_iter(checked.iter().map(|one| one.rule)), FLOORS.map(|(rule, _)| rule));

    for (one, (rule, [runs, cases])) in checked.iter().zip(FLOORS) {
        let is_enough = reaches(one.runs.percent(), runs) && reaches(one.cases.percent(), cases);
        assert!(is_enough, "too little is checked by \"{rule}\"");
    }
}

/// The first 30 seeds run in the test of the floors.
#[test]
fn random_requests_in_a_healthy_cluster_are_each_in_one_row() {
    spillgate_seeds::run(30..40, |seed| assert_eq!(violations(&run_swarm(REQUESTS, 0, &[seed])), [""; 0]));
}

#[test]
fn a_new_billing_day_in_a_healthy_cluster_loses_no_token() {
    assert_eq!(violations(&run_swarm("'billing-day'", 0, &sample(0..30))), [""; 0]);
}

#[test]
fn a_shorter_period_or_a_limit_that_stops_metering_loses_no_token() {
    assert_eq!(violations(&run_swarm("'upgrade', 'downgrade'", 0, &sample(0..16))), [""; 0]);
    assert_eq!(violations(&run_swarm("'mistake', 'check'", 0, &[0, 1, 2, 3, 9, 72, 92])), [""; 0]);
}

#[test]
fn checks_and_settlements_count_once_in_faults() {
    assert_eq!(violations(&run_swarm("'check'", 5, &sample(0..20))), [""; 0]);
    assert_eq!(violations(&run_swarm("'lease'", 5, &sample(10..30))), [""; 0]);
    assert_eq!(violations(&run_swarm("'charge', 'refund', 'lease'", 5, &[102, 135, 144, 172])), [""; 0]);
    assert_eq!(violations(&run_swarm(PLAIN, 5, &[6, 216, 387])), [""; 0]);
}

#[test]
fn nodes_that_hear_of_a_change_at_different_times_list_the_same_rows() {
    assert_eq!(violations(&run_swarm("'name-plan'", 5, &[5])), [""; 0]);
    assert_eq!(violations(&run_swarm("'upgrade'", 5, &[4, 30])), [""; 0]);
    assert_eq!(violations(&run_swarm("'upgrade', 'downgrade', 'check'", 0, &[55])), [""; 0]);
    assert_eq!(violations(&run_swarm("'mistake', 'check'", 0, &[62])), [""; 0]);
}

#[test]
fn random_actions_in_faults_leave_each_token_in_one_row() {
    spillgate_seeds::run(0..60, |seed| assert_eq!(violations(&run_swarm(ALL, 5, &[seed])), [""; 0]));
}

#[test]
fn random_faults_without_a_change_of_period_leave_each_token_in_one_row() {
    let actions = format!("{PLAIN}, 'top-up'");
    spillgate_seeds::run(0..20, |seed| assert_eq!(violations(&run_swarm(&actions, 5, &[seed])), [""; 0]));
}

/// Runs these seeds of a scenario in the project.
fn run_file(path: &str, seeds: &[u64]) -> Vec<RunResult> {
    let scenario = Scenario::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("it can be read");
    run_all(&scenario, &scenario.strategies, seeds, seeds.len().min(2), &|_| {})
}

#[test]
fn a_cell_counts_once_although_its_node_has_merged_two_counts() {
    assert_eq!(violations(&run_file("tests/found/cell-in-two-counts.toml", &[346])), [""; 0]);
}

#[test]
fn the_first_seeds_with_redis_lose_no_token_and_have_enough_checker_coverage() {
    let results = run_with_redis(&sample(0..44));
    assert_eq!(violations(&results), [""; 0]);

    let (checked, table) = (coverage(&results), coverage_table(&results));
    println!("{table}");
    for (rule, runs) in [("no token is lost", 97.0), ("Redis lacks no token", 22.0), ("Redis has no other token", 4.0)]
    {
        let one = checked.iter().find(|one| one.rule == rule).expect("the checker has that rule");
        assert!(reaches(one.runs.percent(), runs), "too little is checked by \"{rule}\"\n{table}");
    }
}

/// The first 44 seeds run in the test of the floors.
#[test]
fn random_faults_of_redis_leave_each_token_in_one_row_and_in_redis() {
    spillgate_seeds::run(44..54, |seed| assert_eq!(violations(&run_with_redis(&[seed])), [""; 0]));
}

#[test]
fn random_resets_top_ups_and_retries_leave_each_token_in_one_row() {
    let path = "../../simulations/swarm-bills.toml";
    spillgate_seeds::run(0..40, |seed| assert_eq!(violations(&run_file(path, &[seed])), [""; 0]));
}

#[test]
fn random_resets_top_ups_and_retries_with_redis_leave_each_token_in_one_row() {
    let path = "../../simulations/swarm-redis.toml";
    spillgate_seeds::run(0..40, |seed| assert_eq!(violations(&run_file(path, &[seed])), [""; 0]));
}
