//! Tests the tables that `spillgate simulate --table` writes into a page.

use spillgate_sim::report::tables::{Outcome, fill};
use spillgate_sim::run::{Job, RunResult, run_jobs};
use spillgate_sim::scenario::Scenario;

/// The results of all strategies in each of these scenarios, with the seeds of the scenario.
fn results(scenarios: &[&Scenario]) -> Vec<Vec<RunResult>> {
    let seeds: Vec<Vec<u64>> = scenarios.iter().map(|s| (s.seed..s.seed + s.seeds).collect()).collect();
    let jobs: Vec<Job<'_>> = scenarios.iter().zip(&seeds).flat_map(|(s, n)| Job::all(s, &s.strategies, n)).collect();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut all = run_jobs(&jobs, threads, &|_| {}).into_iter();
    scenarios.iter().map(|s| all.by_ref().take(s.strategies.len() * s.seeds as usize).collect()).collect()
}

const PAGE: &str = "# a page\n<!-- simulated: questions -->\nold\n<!-- /simulated -->\nthe end\n";

#[test]
fn a_table_replaces_only_what_is_between_its_marks() {
    let text =
        "duration = '1s'\nstrategies = ['strict', 'gossip']\n[[limit]]\nrate = '100/s'\n[[workload]]\nload = 3\n";
    let scenario = Scenario::parse("mine", text, &|_| Err("no files".to_owned())).expect("a scenario");
    let results = results(&[&scenario]);
    let outcome = Outcome { scenario: &scenario, results: &results[0] };
    let page = fill(PAGE, &[outcome]).expect("it has a place for a table");
    assert!(page.starts_with("# a page\n") && page.ends_with("<!-- /simulated -->\nthe end\n"), "{page}");
    assert!(page.contains("-->\n\n| scenario | gossip | strict |\n") && !page.contains("old"), "{page}");
    assert_eq!(fill(&page, &[outcome]).expect("again"), page, "made anew it is the same");
}

#[test]
fn published_figures_stand_above_the_runs_of_their_set_up() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../simulations/rateguard-one-of-five.toml");
    let scenario = Scenario::load(file.as_ref()).expect("what is shipped can be read");
    let results = results(&[&scenario]);
    let outcome = [Outcome { scenario: &scenario, results: &results[0] }];
    let page = fill(&PAGE.replace("questions", "rateguard"), &outcome).expect("a table");
    assert!(page.contains("| demand on 1 of 5 nodes | *published: rateguard* | 0.96 | 0.96 | 0 |"), "{page}");
    assert!(page.contains("\n|  | strict | "), "{page}");
    let page = fill(&PAGE.replace("questions", "rivals"), &outcome).expect("a table");
    assert!(page.contains("none where another design overshoots less and admits more than `strict`"), "{page}");
}

#[test]
fn a_page_that_cannot_be_filled_in_is_explained() {
    let scenario =
        Scenario::parse("mine", "duration = '1s'\n[[limit]]\nrate = '9/s'\n[[workload]]\nload = 1\n", &|_| {
            Err(String::new())
        });
    let scenario = scenario.expect("a scenario");
    let (results, why) = (results(&[&scenario]), |page: &str, outcomes: &[Outcome<'_>]| {
        fill(page, outcomes).expect_err("it is wrong").to_string()
    });
    let outcome = [Outcome { scenario: &scenario, results: &results[0] }];
    assert!(why("# nothing\n", &outcome).starts_with("no table to fill in"));
    assert!(why("<!-- simulated: questions -->\n", &outcome).starts_with("line 1: the table has no end"));
    assert!(
        why(&PAGE.replace("questions", "somebody"), &outcome).contains("line 2: table \"somebody\" would be empty")
    );
}
