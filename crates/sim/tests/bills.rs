//! Runs swarms with a metered limit, which the checker `bills` judges.

use spillgate_sim::report::{coverage, coverage_table};
use spillgate_sim::run::{RunResult, run_all};
use spillgate_sim::scenario::Scenario;

/// The actions of the customers.
const REQUESTS: &str = "'charge', 'refund', 'lease', 'name-plan'";

/// The actions of the customers and of the administrator.
const ALL: &str = "'check', 'charge', 'refund', 'lease', 'name-plan', 'billing-day', 'upgrade', 'downgrade', 'change-limit', 'mistake'";

/// For each rule of the checker, the least percentages of the runs and of the cases that it judges in the first seeds.
const FLOORS: [(&str, [f64; 2]); 4] = [
    ("no token counts twice", [100.0, 97.0]),
    ("no token is lost", [100.0, 99.0]),
    ("all list the same rows", [100.0, 92.0]),
    ("a final row stays", [96.0, 83.0]),
];

/// A run in which the nodes are known to break the promise of usage.
struct KnownFault {
    actions: &'static str,
    most_faults: u64,
    seed: u64,
    /// A part of the checker's finding.
    says: &'static str,
    /// What the nodes do wrong.
    what: &'static str,
}

const fn known(
    actions: &'static str,
    most_faults: u64,
    seed: u64,
    says: &'static str,
    what: &'static str,
) -> KnownFault {
    KnownFault { actions, most_faults, seed, says, what }
}

/// The requests that name no plan.
const PLAIN: &str = "'check', 'charge', 'refund', 'lease'";

/// In each of them, tables of different clusters meet. Their usage that is in no slot is merged by its maximum.
const KNOWN_FAULTS: [KnownFault; 3] = [
    known(
        ALL,
        5,
        66,
        "no sum of grants",
        "one cluster has taken totals from the disks, and the other adds their slots",
    ),
    known(
        ALL,
        5,
        1239,
        "in no row",
        "a node that has begun a cluster alone loses what it has granted in an ended period",
    ),
    known(ALL, 5, 1795, "was refunded", "a cluster that begins on a new disk takes the highest total"),
];

/// Seeds with all actions that have found a fault.
const MENDED: [u64; 14] = [99, 246, 306, 378, 395, 480, 489, 492, 495, 630, 1599, 1617, 1650, 1653];

/// Runs these seeds of a swarm with these `actions`.
fn run_swarm(actions: &str, most_faults: u64, seeds: &[u64]) -> Vec<RunResult> {
    let swarm = format!("nodes = [2, 5]\nfaults = [0, {most_faults}]\nrate_max = 10\nbilling = [{actions}]");
    let text = format!("strategies = ['strict']\n[swarm]\n{swarm}");
    let scenario = Scenario::parse("bills", &text, &|_| Err(String::new())).expect("a swarm");
    run_all(&scenario, &scenario.strategies, seeds, seeds.len().min(2), &|_| {})
}

fn violations(results: &[RunResult]) -> Vec<String> {
    results.iter().flat_map(|run| &run.violations).map(ToString::to_string).collect()
}

#[test]
fn the_first_seeds_lose_no_token_and_the_checker_judges_enough_of_them() {
    let results = run_swarm(REQUESTS, 0, &Vec::from_iter(0..30));
    assert_eq!(violations(&results), [""; 0]);
    let judged: Vec<_> = coverage(&results).into_iter().filter(|one| one.checker == "bills").collect();
    println!("{}", coverage_table(&results));
    assert_eq!(Vec::from_iter(judged.iter().map(|one| one.rule)), FLOORS.map(|(rule, _)| rule));
    for (one, (rule, [runs, cases])) in judged.iter().zip(FLOORS) {
        assert!(one.runs.percent() >= runs && one.cases.percent() >= cases, "too little is judged by \"{rule}\"");
    }
}

/// The first 30 seeds run in the test of the floors.
#[test]
fn random_requests_in_a_healthy_cluster_are_each_in_one_row() {
    spillgate_seeds::run(30..40, |seed| assert_eq!(violations(&run_swarm(REQUESTS, 0, &[seed])), [""; 0]));
}

#[test]
fn a_new_billing_day_in_a_healthy_cluster_loses_no_token() {
    assert_eq!(violations(&run_swarm("'billing-day'", 0, &Vec::from_iter(0..30))), [""; 0]);
}

#[test]
fn a_shorter_period_or_a_limit_that_stops_metering_loses_no_token() {
    assert_eq!(violations(&run_swarm("'upgrade', 'downgrade'", 0, &Vec::from_iter(0..16))), [""; 0]);
    assert_eq!(violations(&run_swarm("'mistake', 'check'", 0, &[0, 1, 2, 3, 9, 72, 92])), [""; 0]);
}

#[test]
fn checks_and_settlements_count_once_in_faults() {
    assert_eq!(violations(&run_swarm("'check'", 5, &Vec::from_iter(0..20))), [""; 0]);
    assert_eq!(violations(&run_swarm("'lease'", 5, &Vec::from_iter(10..30))), [""; 0]);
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
fn all_actions_in_faults_leave_each_token_in_one_row() {
    assert_eq!(violations(&run_swarm(ALL, 5, &Vec::from_iter((0..60).chain(MENDED)))), [""; 0]);
}

/// Once a fault is fixed, its actions and faults belong in a test that passes.
#[test]
fn the_known_faults_are_found() {
    for KnownFault { actions, most_faults, seed, says, what } in KNOWN_FAULTS {
        let found = violations(&run_swarm(actions, most_faults, &[seed]));
        assert!(found.iter().any(|violation| violation.contains(says)), "{what}, but the checker says {found:?}");
    }
}
