//! Runs seeds of `simulations/swarm.toml`.

use std::path::Path;

use spillgate_seeds::{is_sample, sample};
use spillgate_sim::report::{coverage, coverage_table};
use spillgate_sim::run::{RunResult, run_all};
use spillgate_sim::scenario::Scenario;

/// For each checker and rule, the least percentages of the runs, the time and the cases that it checks in the first
/// seeds. A floor is a little below what was measured. Raise it when a checker checks more.
const FLOORS: [(&str, &str, [f64; 3]); 17] = [
    ("promise", "a limit holds", [100.0, 40.0, 100.0]),
    ("live-bound", "a stated bound holds", [93.0, 32.0, 92.0]),
    ("ledger", "shares fit into the whole", [100.0, 95.0, 96.0]),
    ("forgotten", "only the last grants die", [14.0, 0.05, 41.0]),
    ("nothing-lost", "no level is too low", [100.0, 97.0, 98.0]),
    ("nothing-lost", "levels agree", [82.0, 27.0, 25.0]),
    ("nothing-lost", "slices hold the level", [87.0, 28.0, 26.0]),
    ("agreement", "lent shares return", [24.0, 10.0, 9.0]),
    ("not-for-good", "tokens left are granted", [48.0, 1.0, 41.0]),
    ("within-limit", "a key within its limit is served", [29.0, 2.0, 14.0]),
    // a swarm draws no concurrency, so this checker has a test of its own
    ("holders", "a concurrency holds", [0.0, 0.0, 0.0]),
    ("available", "a ready node has a share", [84.0, 51.0, 58.0]),
    ("available", "a majority holds half", [84.0, 42.0, 51.0]),
    ("available", "all shares come back", [82.0, 38.0, 47.0]),
    ("own-trouble", "a denial has a cause", [58.0, 8.0, 100.0]),
    ("memory", "keys fit into the table", [100.0, 98.0, 100.0]),
    ("same-records", "all have the same records", [24.0, 6.0, 20.0]),
];

/// Whether a checker's coverage reaches its `floor`, both in percent.
///
/// A floor holds for all seeds together. In a sample of them, the checker only has to check something, unless its cases
/// are so rare that the sample may have none.
pub fn reaches(coverage: f64, floor: f64) -> bool {
    let is_rare = floor < 5.0;
    if is_sample() { coverage > 0.0 || is_rare } else { coverage >= floor }
}

fn load(name: &str) -> Scenario {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../simulations/{name}.toml"));
    Scenario::load(&path).expect("what is shipped can be read")
}

/// The swarm without its users. Their keys change each run, and the cases that the checkers count.
fn swarm_without_users() -> Scenario {
    let mut scenario = load("swarm");
    scenario.swarm.as_mut().expect("a swarm").has_users = false;
    scenario
}

/// Runs these seeds of a scenario with its strategies, and fails if a checker finds a violation.
fn run_without_violations(scenario: &Scenario, seeds: &[u64], threads: usize) -> Vec<RunResult> {
    let results = run_all(scenario, &scenario.strategies, seeds, threads, &|_| {});
    let violations: Vec<String> = results.iter().flat_map(|run| &run.violations).map(ToString::to_string).collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    results
}

#[test]
fn the_first_seeds_break_no_invariant_and_have_enough_checker_coverage() {
    let results = run_without_violations(&swarm_without_users(), &sample(0..120), 2);

    let (coverage, table) = (coverage(&results), coverage_table(&results));
    println!("{table}");
    let rules: Vec<_> = coverage.iter().map(|one| (one.checker, one.rule)).collect();
    assert_eq!(rules, FLOORS.map(|(checker, rule, _)| (checker, rule)), "each rule needs a floor");
    for (one, (checker, rule, floors)) in coverage.iter().zip(FLOORS) {
        let checked = [one.runs, one.time, one.cases].map(|part| part.percent());
        let is_enough = checked.iter().zip(floors).all(|(checked, floor)| reaches(*checked, floor));
        assert!(is_enough, "{checker} checks {checked:?} by the rule \"{rule}\", and its floors are {floors:?}");
    }
}

#[test]
fn every_grant_of_a_concurrency_limit_is_checked_during_faults() {
    let results = run_without_violations(&load("jobs-faults"), &[1], 2);
    let coverage = coverage(&results);
    let holders = coverage.iter().find(|one| one.checker == "holders").expect("the scenario has leases");
    assert_eq!(holders.cases.percent(), 100.0, "{}", coverage_table(&results));
}

/// The first 120 seeds run in the test of the floors.
#[test]
fn random_scenarios_break_no_promise() {
    spillgate_seeds::run(120..130, |seed| {
        run_without_violations(&load("swarm"), &[seed], 1);
        run_without_violations(&swarm_without_users(), &[seed], 1);
    });
}

#[test]
fn random_faults_leave_each_side_one_limit_that_continues() {
    spillgate_seeds::run(0..120, |seed| _ = run_without_violations(&load("swarm-continue"), &[seed], 1));
}

#[test]
fn random_stutters_break_no_promise() {
    spillgate_seeds::run(0..40, |seed| _ = run_without_violations(&load("swarm-stutter"), &[seed], 1));
}

#[test]
fn the_first_user_swarms_have_enough_checker_coverage() {
    let results = run_without_violations(&load("swarm-users"), &sample(0..40), 2);

    let coverage = coverage(&results);
    let checked = coverage.iter().find(|one| one.checker == "within-limit").expect("it watches each rate");
    assert!(reaches(checked.cases.percent(), 26.0), "{}", coverage_table(&results));
}

#[test]
fn random_users_who_keep_their_limits_are_served() {
    spillgate_seeds::run(40..60, |seed| _ = run_without_violations(&load("swarm-users"), &[seed], 1));
}

#[test]
fn random_restarts_harm_no_customer_with_a_plan() {
    spillgate_seeds::run(0..20, |seed| _ = run_without_violations(&load("restart-plans"), &[seed], 1));
}

#[test]
fn random_faults_keep_the_bound_of_the_fallback_to_redis() {
    let mut swarm = swarm_without_users().swarm.expect("a swarm");
    swarm.has_redis = true;
    swarm.rate_max = 500;

    spillgate_seeds::run(0..30, |seed| {
        let text = swarm.text(seed).replace("mode = \"always\"", "mode = \"fallback\"");
        let scenario = Scenario::parse("fallback", &text, &|_| Err(String::new())).expect("a scenario");
        run_without_violations(&scenario, &[seed], 1);
    });
}

#[test]
fn random_faults_of_redis_keep_the_bound_of_the_mode_always() {
    let mut swarm = swarm_without_users().swarm.expect("a swarm");
    swarm.has_redis = true;
    swarm.faults = (0, 0);
    swarm.rate_max = 500;

    spillgate_seeds::run(0..40, |seed| {
        let text = swarm.text(seed).replace("mode = \"fallback\"", "mode = \"always\"");
        let scenario = Scenario::parse("always", &text, &|_| Err(String::new())).expect("a scenario");
        run_without_violations(&scenario, &[seed], 1);
    });
}
