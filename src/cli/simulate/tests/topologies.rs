//! Regions, timed partitions, and the table of all limits and plans.

use super::*;

const LIMITS: &str = "
[[limit]]
name = 'speed'
rate = '2/s'
plan = [{ name = 'gold', rate = '10/s' }, { name = 'off', rate = '0/s' }]
[[limit]]
name = 'monthly'
rate = '100/month'
accuracy = 'strict'
[[limit]]
name = 'exports'
concurrency = 2
";

/// Returns the output for [`LIMITS`], and all runs.
fn with_file(flags: &str) -> (String, Vec<RunResult>) {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path().display();
    fs::write(directory.path().join("s.toml"), LIMITS).unwrap();

    let out = without_file(&format!("--config {here}/s.toml --out {here} {flags}"));
    (out, outcome::read(&directory.path().join("results.json")).unwrap())
}

#[test]
fn each_limit_and_plan_has_a_row_with_the_figures_of_its_own_accuracy() {
    let (out, runs) = with_file("--regions 2,2 --rtt 70ms --partition 20s");
    assert!(out.starts_with("Each limit and plan on 2 + 2 nodes (a round trip of 70ms"), "{out}");

    let gold = runs.iter().find(|run| run.scenario == "speed+gold-partition" && run.strategy == "bounded").unwrap();
    let limit = &gold.measures.limits[0];
    let peak = limit.peak.unwrap();
    assert!(peak.tokens > 100.0 && peak.from_ms > 3000.0 && (18_000.0..23_000.0).contains(&peak.until_ms), "{peak:?}");

    let figures = format!("{} ({:.0} %)", peak.tokens.round(), limit.overshoot_percent);
    assert!(out.contains(&format!("speed gold 10/s bounded partition {figures} ")), "{out}");
    assert!(out.contains(" s, in the fault ") && out.contains(" ms times out "), "{out}");
    assert!(out.contains("monthly - 100/month strict partition 0 - "), "{out}");
    assert!(out.contains("exports - 2 at once bounded partition 0 - ") && !out.contains(" off "), "{out}");
}

#[test]
fn only_the_first_region_keeps_the_central_store_and_the_others_pay_the_round_trip() {
    let (_, runs) = with_file("--regions 1,3 --rtt 70ms --partition 20s --strategy central");
    let measures = &runs.iter().find(|run| run.scenario == "speed-partition").unwrap().measures;

    assert_eq!(Vec::from_iter(measures.spans.iter().map(|span| [span.from_ms, span.until_ms])), [[2000.0, 22_000.0]]);
    // three quarters of the nodes lack the store for two thirds of the time
    assert!((40.0..60.0).contains(&measures.wrong_refusals.requests_percent()), "{:?}", measures.wrong_refusals);

    let (out, runs) = with_file("--regions 1,3 --rtt 70ms --strategy central");
    assert!(!out.contains("exports") && !out.contains("times out"), "{out}");
    let waits = &runs.iter().find(|run| run.scenario == "speed+gold").unwrap().measures.waits;
    assert!(waits.median_ms < 2.0 && (70.0..75.0).contains(&waits.max_ms), "{waits:?}");
}

#[test]
fn the_users_of_a_concurrency_keep_it() {
    let (_, runs) = with_file("--crash");
    let measures = &runs.iter().find(|run| run.scenario == "exports-crash").unwrap().measures;
    assert_eq!((measures.wrong_refusals.keys_within_limit, measures.limits[0].holders_max), (22, 2));
}

#[test]
fn bad_regions_and_times_are_explained() {
    for (flags, cause) in [
        ("--regions 4,4", "--rtt"),
        ("--rtt 70ms", "--regions"),
        ("--regions 4 --rtt 70ms", "two or more regions"),
        ("--regions 4,0 --rtt 70ms", "not in 1..=1000"),
        ("--regions 600,600 --rtt 70ms", "1000 nodes in all"),
        ("--regions 4,4 --rtt 70ms --nodes 3", "cannot be used with"),
        ("--rtt 70ms --nodes 3", "cannot be used with"),
        ("--regions 4,4 --rtt 3s", "at most 2s"),
        ("--partition 1h", "at most 10m"),
    ] {
        let line = Line::try_parse_from(["simulate", "--limit", "5/s"].into_iter().chain(flags.split(' ')));
        let outcome = line.map_err(anyhow::Error::from).and_then(|line| run(&line.args, &mut Vec::new()));
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(cause), "{flags}: {error}");
    }
}
