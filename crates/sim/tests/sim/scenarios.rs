//! Checks that all scenarios in `simulations` can be read, and that the results of the quick ones are as claimed. To
//! run all of them: `cargo run --release -- simulate simulations`.

use std::path::{Path, PathBuf};

use spillgate_core::limit::OnPartition;
use spillgate_sim::expectations::failures;
use spillgate_sim::run::{RunResult, run, run_all};
use spillgate_sim::scenario::Scenario;
use spillgate_sim::strategy;

use crate::matrix_cells::complaints;

/// Scenarios that take a fraction of a second each.
const QUICK: [&str; 20] = [
    "calendar-month",
    "crash-restart",
    "expiring-counter",
    "jobs",
    "jobs-faults",
    "light-use-recounts",
    "monthly-quota",
    "one-node",
    "one-way-link",
    "partition-default",
    "partition-even",
    "partition-minority",
    "rateguard-one-of-five",
    "redis-fallback",
    "sigcomm-load-change",
    "sigcomm-two-limiters",
    "restart-plans",
    "throttled",
    "users-regions",
    "users-zones",
];

/// Scenarios that must exist.
const PROMISED: [&str; 20] = [
    "steady-even",
    "steady-zipf",
    "one-node",
    "moving-node",
    "flash-crowd",
    "cold-flash-crowd",
    "on-off",
    "small-limits",
    "many-keys",
    "lossy-wan",
    "three-regions",
    "partition-even",
    "partition-minority",
    "one-way-link",
    "crash-restart",
    "rolling-restart",
    "join-leave",
    "gc-pause",
    "clock-skew",
    "retry-storm",
];

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../simulations")
}

fn load(name: &str) -> Scenario {
    let path = directory().join(format!("{name}.toml"));
    Scenario::load(&path).expect("what is shipped can be read")
}

/// The names of the scenarios in a folder, sorted.
fn names_in(folder: &Path) -> Vec<String> {
    let files = std::fs::read_dir(folder).expect("it is there").map(|entry| entry.expect("it can be listed").path());
    let files = files.filter(|path| path.extension().is_some_and(|e| e == "toml"));
    let mut names: Vec<String> =
        files.map(|path| path.file_stem().unwrap_or_default().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[test]
fn every_shipped_scenario_can_be_read_says_what_to_expect_and_claims_it() {
    let names = names_in(&directory());
    for name in &names {
        let scenario = load(name);
        assert!(!scenario.question.is_empty(), "{name} asks nothing");
        let text = std::fs::read_to_string(directory().join(format!("{name}.toml"))).unwrap();
        let told: String = text.lines().take_while(|line| line.starts_with('#')).collect();
        assert!(told.contains("xpect"), "{name} does not say what to expect");
        // a swarm has no claims: the checkers decide
        let claims = |strategy: &str| scenario.expects.iter().any(|e| e.strategies.iter().any(|s| s == strategy));
        assert!(scenario.swarm.is_some() || (claims("strict") && claims("bounded")), "{name} claims nothing");
    }
    for name in PROMISED {
        assert!(names.iter().any(|n| n == name), "{name} is not shipped");
    }
}

#[test]
fn quick_scenarios_meet_their_expectations() {
    for name in QUICK {
        let scenario = load(name);
        let results = run_all(&scenario, &scenario.strategies, &[scenario.seed], 2, &|_| {});
        assert_eq!(results.len(), scenario.strategies.len());
        for result in &results {
            let failed: Vec<String> = failures(&scenario, result).iter().map(ToString::to_string).collect();
            assert!(failed.is_empty() && result.violations.is_empty(), "{name}: {failed:#?} {:#?}", result.violations);
        }
    }
}

#[test]
fn requests_wait_about_as_long_as_in_one_central_queue_with_any_number_of_nodes() {
    let text = std::fs::read_to_string(directory().join("vendor-queue.toml")).unwrap();
    for nodes in [3, 10, 50] {
        let text =
            text.replace("count = 10", &format!("count = {nodes}")).replace("duration = \"8s\"", "duration = \"3s\"");
        let scenario = Scenario::parse("vendor-queue", &text, &|_| Err("no files".to_owned())).unwrap();
        // a run of 50 nodes takes some seconds
        let strategies = &scenario.strategies[..if nodes < 50 { 2 } else { 1 }];
        for result in run_all(&scenario, strategies, &[scenario.seed], 2, &|_| {}) {
            let failed: Vec<String> = failures(&scenario, &result).iter().map(ToString::to_string).collect();
            assert!(failed.is_empty() && result.violations.is_empty(), "{nodes}: {failed:#?} {:#?}", result.violations);
            assert!(result.measures.value("queue_wait_max_ms").unwrap() > 500.0, "the requests queue");
        }
    }
}

#[test]
fn equal_seeds_give_equal_runs_and_others_do_not() {
    let scenario = load("partition-even");
    let strict = strategy::find("strict").unwrap();
    let (first, second) = (run(&scenario, strict, 1), run(&scenario, strict, 1));
    assert_eq!((&first.hash, first.events), (&second.hash, second.events));
    assert_eq!(first, second);
    assert_ne!(first.hash, run(&scenario, strict, 2).hash);
}

#[test]
fn expiring_counters_keep_the_invariants_in_a_swarm() {
    let text = "[swarm]\nalgorithm = 'expiring-counter'\nrate_max = 500";
    let swarm = Scenario::parse("swarm", text, &|_| Err("no files".to_owned())).unwrap();
    assert!(swarm.swarm.as_ref().unwrap().text(1).contains("expiring-counter"));
    for result in run_all(&swarm, &swarm.strategies, &[1, 2, 3, 4, 5, 6], 2, &|_| {}) {
        assert_eq!(result.violations, []);
    }
}

/// Whether all that a run grants beyond the limit must be grants that have died with their node.
///
/// `bounded` may exceed a limit a little, and `continue` also grants what silent peers may still grant.
fn is_exact(scenario: &Scenario, result: &RunResult) -> bool {
    let continues = scenario.limits.iter().any(|limit| limit.own_rule().spec().on_partition == OnPartition::Continue);
    result.strategy == "strict" && !continues
}

/// Replays the reduced scenarios that once showed a bug. The files describe the bugs.
#[test]
fn regression_scenarios_keep_the_invariants_and_meet_their_expectations() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/found");
    let names = names_in(&folder);
    assert!(!names.is_empty());

    let mut wrong = Vec::new();
    for name in names {
        let scenario = Scenario::load(&folder.join(format!("{name}.toml"))).expect("it can be read");
        let seeds = spillgate_seeds::sample(scenario.seed..scenario.seed + scenario.seeds);
        for result in run_all(&scenario, &scenario.strategies, &seeds, 2, &|_| {}) {
            wrong.extend(complaints(&scenario, &result));

            let [overshoot, forgotten] = ["overshoot", "forgotten"].map(|of| result.measures.value(of).expect(of));
            if is_exact(&scenario, &result) && overshoot > forgotten {
                wrong.push(format!("{name}, seed {}: {overshoot} tokens over, {forgotten} forgotten", result.seed));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
