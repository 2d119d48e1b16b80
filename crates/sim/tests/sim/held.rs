//! Runs seeds of `simulations/swarm-held.toml`, in which nodes without a share decide provisionally.

use std::path::Path;

use spillgate_seeds::sample;
use spillgate_sim::report::{coverage, coverage_table};
use spillgate_sim::run::{RunResult, run_all};
use spillgate_sim::scenario::{Action, Scenario};

use crate::swarm::reaches;

fn swarm() -> Scenario {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../simulations/swarm-held.toml");
    Scenario::load(&path).expect("what is shipped can be read")
}

fn run_without_violations(scenario: &Scenario, seeds: &[u64]) -> Vec<RunResult> {
    let results = run_all(scenario, &scenario.strategies, seeds, seeds.len().min(2), &|_| {});
    let violations: Vec<String> = results.iter().flat_map(|run| &run.violations).map(ToString::to_string).collect();
    assert_eq!(violations, [""; 0]);
    results
}

#[test]
fn the_first_seeds_bound_provisional_decisions_and_have_enough_checker_coverage() {
    let results = run_without_violations(&swarm(), &sample(0..26));

    let checked: Vec<_> = coverage(&results).into_iter().filter(|one| one.checker == "provisional").collect();
    let table = coverage_table(&results);
    println!("{table}");
    assert_eq!(checked.len(), 2);
    assert!(checked.iter().all(|one| reaches(one.runs.percent(), 40.0)), "{table}");
}

fn with_stutter() -> Scenario {
    let mut scenario = swarm();
    let drawn = scenario.swarm.as_mut().expect("a swarm");
    drawn.has_stutter = true;
    drawn.rate_max = 200;
    scenario
}

#[test]
fn a_guest_without_a_lender_is_unavailable_also_when_it_is_back_from_a_pause() {
    run_without_violations(&with_stutter(), &[20028, 20532]);
}

#[test]
fn a_member_that_stalls_in_the_recount_after_its_return_may_be_ended_early() {
    run_without_violations(&with_stutter(), &[21679]);
}

#[test]
fn provisional_grants_stay_in_a_sliding_window_when_older_usage_arrives() {
    run_without_violations(&with_stutter(), &[157_001_241]);
}

#[test]
fn random_provisional_grants_are_each_in_one_row() {
    let mut scenario = swarm();
    let drawn = scenario.swarm.as_mut().expect("a swarm");
    drawn.billing = Action::ALL.map(|(action, _)| action).to_vec();
    drawn.rate_max = 10;

    spillgate_seeds::run(0..40, |seed| _ = run_without_violations(&scenario, &[seed]));
}
