//! What the command prints, writes and exits with.

mod topologies;
mod verdicts;

use clap::Parser;

use super::*;

const PLAIN: &str =
    "duration = '1s'\nstrategies = ['oracle', 'strict']\n[[limit]]\nrate = '100/s'\n[[workload]]\nload = 3\n";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: SimulateArgs,
}

/// Runs the command on a scenario with this text in a temporary directory, which `$DIR` stands for.
fn simulate(text: &str, more: &[&str], look: impl FnOnce(&Path)) -> (anyhow::Result<Exit>, String) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("mine.toml");
    fs::write(&file, text).unwrap();
    let here = directory.path().to_str().unwrap();
    let more = more.iter().map(|arg| arg.replace("$DIR", here));
    let line = ["simulate".to_owned(), file.to_str().unwrap().to_owned()].into_iter().chain(more);
    let args = Line::try_parse_from(line).unwrap().args;
    let mut out = Vec::new();
    let exit = run(&args, &mut out);
    look(directory.path());
    (exit, String::from_utf8(out).unwrap().replace(here, "$DIR"))
}

#[test]
fn runs_that_are_as_expected_exit_with_0() {
    let (exit, out) = simulate(PLAIN, &[], |_| {});
    assert_eq!(exit.unwrap(), Exit::Ok);
    assert!(out.contains("oracle") && out.contains("strict"), "{out}");
    assert!(out.ends_with("2 runs of 1 scenario: no invariant broken, no expectations to check\n"), "{out}");
}

#[test]
fn all_is_as_expected_only_if_every_expectation_was_checked() {
    let claim =
        |strategy| format!("[[expect]]\nstrategy = {strategy}\nmeasure = 'overshoot'\nmax = 0\nwhy = 'exact'\n");
    let text = format!("{PLAIN}{}{}", claim("'strict'"), claim("['oracle', 'strict']"));

    for (strategies, verdict) in [
        ("oracle,strict", ": all as expected\n"),
        ("strict", ": nothing failed, but 1 of 2 expectations skipped\n"),
        ("bounded", ": nothing failed, but 2 of 2 expectations skipped\n"),
    ] {
        let (exit, out) = simulate(&text, &["--strategy", strategies], |_| {});
        assert!(exit.unwrap() == Exit::Ok && out.ends_with(verdict), "{strategies}: {out}");
    }
}

#[test]
fn a_failed_expectation_exits_with_1_and_shows_how_to_repeat_it() {
    let claim = "[[expect]]\nstrategy = 'strict'\nmeasure = 'utilisation_percent'\nmin = 200\nwhy = 'a wish'\n";
    let (exit, out) = simulate(&format!("{PLAIN}{claim}"), &["--seed", "5", "--seeds", "2"], |_| {});
    assert_eq!(exit.unwrap(), Exit::Negative);
    assert!(out.contains("FAILED mine: strict, seed 5: utilisation_percent is "), "{out}");
    assert!(out.contains("(line 7: a wish)"), "{out}");
    assert!(out.contains("again: spillgate simulate $DIR/mine.toml --strategy strict --seed 6\n"), "{out}");
    assert!(out.ends_with("4 runs of 1 scenario: 2 not as expected\n"), "{out}");
}

#[test]
fn a_bad_scenario_is_explained_by_line_and_exits_with_2() {
    let (exit, _) = simulate(&PLAIN.replace("100/s", "100/x"), &[], |_| {});
    let error = exit.unwrap_err();
    assert_eq!(Exit::after(&error), Exit::Usage);
    let text = error.to_string();
    assert!(text.contains("mine.toml:4: ") && text.contains("rate \"100/x\" is not like"), "{text}");
    assert_eq!(Line::try_parse_from(["simulate", "x.toml", "--strategy", "strickt"]).err().unwrap().exit_code(), 2);
    assert_eq!(Line::try_parse_from(["simulate"]).err().unwrap().exit_code(), 2);
}

#[test]
fn results_are_written_and_compared() {
    let only = ["--strategy", "oracle", "--out", "$DIR/new/out"];
    let (exit, _) = simulate(PLAIN, &only, |dir| {
        let kept = outcome::read(&dir.join("new/out/results.json")).unwrap();
        assert_eq!((kept.len(), kept[0].strategy.as_str()), (1, "oracle"));
        assert_eq!(fs::read_to_string(dir.join("new/out/results.csv")).unwrap().lines().count(), 2);
        let page = fs::read_to_string(dir.join("new/out/report.html")).unwrap();
        assert!(page.contains("<svg") && page.contains("oracle"), "{page}");
    });
    assert_eq!(exit.unwrap(), Exit::Ok);
    let (exit, _) = simulate(PLAIN, &["--baseline", "$DIR/mine.toml"], |_| {});
    assert!(exit.unwrap_err().to_string().contains("no results.json"));
}

#[test]
fn every_decision_is_traced() {
    let (exit, out) = simulate(PLAIN, &["--strategy", "strict", "--seed", "3", "--trace", "$DIR/t.csv"], |dir| {
        let text = fs::read_to_string(dir.join("t.csv")).unwrap();
        let offered = text.lines().count() - 1;
        assert!(text.starts_with("time_ns,node,limit,key,cost,allowed,reason\n"), "{text}");
        assert!((200..400).contains(&offered), "{offered}");
        assert!(text.lines().skip(1).all(|l| l.split(',').count() == 7 && l.contains(",api,k,1,")), "{text}");
    });
    assert_eq!(exit.unwrap(), Exit::Ok, "{out}");
    let (exit, _) = simulate(PLAIN, &["--trace", "$DIR/t.csv"], |dir| {
        assert!(dir.join("t.mine.oracle.1.csv").exists() && dir.join("t.mine.strict.1.csv").exists());
    });
    assert_eq!(exit.unwrap(), Exit::Ok);
}

#[test]
fn a_swarm_draws_the_same_scenario_with_a_trace() {
    let run = |more: &[&str]| {
        let args = [&["--strategy", "strict", "--seed", "7"], more].concat();
        simulate("[swarm]\nnodes = [2, 3]\nrate_max = 300", &args, |_| {}).1
    };
    assert_eq!(run(&["--trace", "$DIR/t.csv"]), run(&[]));
}

#[test]
fn a_swarm_prints_the_coverage_of_the_checkers() {
    let (_, out) = simulate("[swarm]\nnodes = [2, 3]\nrate_max = 300", &["--seed", "7"], |_| {});
    let (_, table) = out.split_once("what was checked in mine\n").unwrap();
    let row = |checker: &str| table.lines().find(|line| line.trim_start().starts_with(checker)).unwrap();
    assert!(row("memory").ends_with("100.0   100.0    100.0  0 %, 0 %"), "{table}");
    assert!(row("holders").ends_with("0.0     0.0      0.0  nothing checked"), "{table}");
    assert!(!simulate(PLAIN, &[], |_| {}).1.contains("checked"));
}

#[test]
fn all_scenarios_of_a_directory_run_and_tables_are_filled_in() {
    let page = "# mine\n<!-- simulated: questions -->\n<!-- /simulated -->\nrest\n";
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    for name in ["b.toml", "a.toml"] {
        fs::write(path(name), PLAIN).unwrap();
    }
    fs::write(path("page.md"), page).unwrap();
    let here = directory.path().to_str().unwrap().to_owned();
    let table = path("page.md").to_str().unwrap().to_owned();
    let mut out = Vec::new();
    let args = Line::try_parse_from(["simulate", &here, "--table", &table]).unwrap().args;
    assert_eq!(run(&args, &mut out).unwrap(), Exit::Ok);
    let out = String::from_utf8(out).unwrap();
    assert!(
        out.starts_with("a: with strict, ")
            && out.contains("\nb: with strict, ")
            && out.ends_with("4 runs of 2 scenarios: no invariant broken, no expectations to check\n"),
        "{out}"
    );
    let filled = fs::read_to_string(path("page.md")).unwrap();
    assert!(filled.starts_with("# mine\n") && filled.ends_with("rest\n"), "{filled}");
    assert!(filled.contains("\n| a | 0 / ") && filled.contains("\n| b | 0 / "), "{filled}");
    // a page without tables is rejected before any simulation runs
    fs::write(path("page.md"), "# mine\n").unwrap();
    assert!(run(&args, &mut Vec::new()).unwrap_err().to_string().contains("no table to fill in"));
    let empty = tempfile::tempdir().unwrap();
    let args = Line::try_parse_from(["simulate", empty.path().to_str().unwrap()]).unwrap().args;
    assert!(run(&args, &mut Vec::new()).unwrap_err().to_string().contains("no scenario in this directory"));
}

/// Runs the command without a scenario. Returns its output with single spaces.
fn without_file(flags: &str) -> String {
    let args = Line::try_parse_from(["simulate"].into_iter().chain(flags.split(' '))).unwrap().args;
    let mut out = Vec::new();
    let exit = run(&args, &mut out).unwrap();

    let out = Vec::from_iter(str::from_utf8(&out).unwrap().split_whitespace()).join(" ");
    assert_eq!(exit, Exit::Ok, "{out}");
    out
}

/// The number after each `start`.
fn numbers_after(out: &str, start: &str) -> Vec<f64> {
    out.split(start).skip(1).map(|rest| rest.split(' ').next().unwrap().replace(',', "").parse().unwrap()).collect()
}

#[test]
fn a_limit_alone_tells_five_strategies_apart_and_the_files_keep_all() {
    let directory = tempfile::tempdir().unwrap();
    let out = without_file(&format!("--limit 100/s --out {}", directory.path().display()));
    assert!(out.contains("static (limit / nodes)") && !out.contains("oracle"), "{out}");
    assert!(without_file("--limit api=10/s --all").contains("oracle"));

    let results = outcome::read(&directory.path().join("results.json")).unwrap();
    let of = |name, measure| results.iter().find(|run| run.strategy == name).unwrap().measures.value(measure).unwrap();
    assert_eq!(results.len(), strategy::ALL.len());
    assert!(of("static", "utilisation_percent") < 75.0 && of("bounded", "utilisation_percent") > 95.0, "{out}");
    assert!(of("gossip", "overshoot") > 5.0 && of("strict", "overshoot") == 0.0, "{out}");
}

/// The first `count` cells after `label` in the table.
fn cells(out: &str, label: &str, count: usize) -> Vec<f64> {
    let (_, table) = out.split_once(" in ms ").expect(out);
    let (_, row) = table.split_once(&format!("{label} ")).expect(out);
    row.split(' ').take(count).map(|cell| cell.replace(',', "").parse().expect(out)).collect()
}

#[test]
fn a_crash_shows_that_continue_denies_fewer_requests() {
    let out = without_file("--limit 20/s,on_partition=share --crash");
    let [share, continued] = ["bounded", r#"bounded with "continue""#].map(|label| cells(&out, label, 2)[1]);
    assert!(share > 100.0 && continued < share / 5.0, "{out}");

    let lost = numbers_after(&out, "keys within the limit lose ");
    assert!(out.starts_with("api: if a node dies, keys within the limit lose "), "{out}");
    assert!(out.contains(r#"With on_partition = "continue", keys"#) && lost[1] < lost[0] / 5.0, "{out}");

    for figure in [share, lost[0], lost[1]].map(|figure| figure.to_string()) {
        assert_eq!(out.split(' ').filter(|word| *word == figure).count(), 1, "{figure}: {out}");
    }
}

#[test]
fn by_default_a_crash_costs_a_user_of_the_dead_node_few_requests() {
    let out = without_file("--limit 20/s --crash --strategy bounded");
    assert!(out.contains(r#"with your accuracy = "bounded" and on_partition = "continue""#), "{out}");

    let worst = numbers_after(&out, "the worst-hit key within the limit loses ");
    let (share, continued) = worst.split_last().expect(&out);
    assert!(*share > 90.0 && continued.iter().all(|lost| *lost < 10.0), "{out}");
}

#[test]
fn a_crash_shows_that_a_user_of_the_dead_node_loses_most_requests_under_share() {
    for flags in ["--limit 20/s,on_partition=share", "--limit 20/s,accuracy=strict"] {
        let out = without_file(&format!("{flags} --crash --strategy bounded --strategy strict"));
        let worst = numbers_after(&out, "the worst-hit key within the limit loses ");
        assert!(worst[0] > 90.0 && worst[1..].iter().all(|continued| *continued < 10.0), "{out}");
    }

    let out = without_file("--limit 20/s,on_partition=share --crash --strategy bounded --all");
    assert!(numbers_after(&out, "the worst-hit key within the limit loses ")[0] > 0.9 * 16.0 * 25.0, "{out}");
}

#[test]
fn the_answer_is_about_the_accuracy_of_the_limit() {
    let out = without_file("--limit 100/s,accuracy=gossip");
    assert!(out.starts_with("api: if a key is flooded, a key exceeds the limit by "), "{out}");
    assert!(out.contains(r#"That is with your accuracy = "gossip"."#) && out.contains(" in ms gossip "), "{out}");

    let out = without_file("--limit 100/s --crash --strategy static");
    assert!(out.contains("That is with the strategy static.") && !out.contains("on_partition"), "{out}");
}

#[test]
fn the_other_choice_in_a_fault_names_its_only_seed() {
    let out = without_file("--limit 5/s --crash --strategy bounded --seeds 2");
    assert!(out.contains(r#"With on_partition = "share" and only seed 1, "#), "{out}");
}

#[test]
fn the_table_has_the_figures_of_the_results_with_whole_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let out = without_file(&format!("--limit 100/s --strategy gossip --out {}", directory.path().display()));
    let measures = outcome::read(&directory.path().join("results.json")).unwrap().remove(0).measures;

    let overshoot = measures.limits[0].overshoot;
    assert!(overshoot.fract() > 0.0, "{overshoot}");
    assert_eq!(cells(&out, "gossip", 2), [measures.admitted.count as f64, overshoot.round()], "{out}");
}

#[test]
fn a_partition_shows_the_overshoot_under_the_default_of_the_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("spillgate.toml");
    let limits = "[[limit]]\nname = 'web'\nrate = '20/s'";
    fs::write(directory.path().join("secret"), "a secret").unwrap();
    fs::write(&file, format!("[cluster]\nsecret_file = 'secret'\n{limits}")).unwrap();

    let out = without_file(&format!("--config {} --partition", file.display()));
    let overshoot = ["bounded", r#"bounded with "share""#].map(|label| cells(&out, label, 3)[2]);
    assert!(out.starts_with("web: if the network splits, "), "{out}");
    assert!(out.contains(r#"with your accuracy = "bounded" and on_partition = "continue""#), "{out}");
    assert!(!out.contains("crash"), "{out}");
    assert!(overshoot[0] > 100.0 && overshoot[1] <= 3.0, "{out}");
}

#[test]
fn each_accuracy_inherits_the_default_on_partition_as_in_a_real_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("spillgate.toml");
    let cluster = "[cluster]\nsecret_file = 'secret'";
    fs::write(directory.path().join("secret"), "a secret").unwrap();

    for accuracy in ["bounded", "strict"] {
        fs::write(&file, format!("{cluster}\n[[limit]]\nname = 'web'\nrate = '20/s'\naccuracy = '{accuracy}'"))
            .unwrap();
        let flags = format!("--partition --strategy bounded --strategy strict --out {}", directory.path().display());
        let out = without_file(&format!("--config {} {flags}", file.display()));

        let results = outcome::read(&directory.path().join("results.json")).unwrap();
        let overshoot = |name| results.iter().find(|run| run.strategy == name).unwrap().measures.limits[0].overshoot;
        assert!(overshoot("bounded") > 100.0 && overshoot("strict") == 0.0, "{out}");
    }
}

#[test]
fn the_users_in_a_fault_keep_a_small_burst_and_a_sliding_window() {
    for limit in ["2/s", "10/s:1", "10/s,algorithm=sliding-window"] {
        let out = without_file(&format!("--limit {limit} --crash --strategy central --all"));
        let question = without_file(&format!("--limit {limit} --crash --strategy central"));
        let asked = 22.0 * numbers_after(&question, "each ask for ")[0];

        let (_, advice) = out.split_once("their limit are denied ").unwrap();
        let (counts, _) = advice.split_once(" requests").unwrap();
        assert!(numbers_after(counts, " of ")[0] > 0.99 * asked, "{out}");
    }
}

#[test]
fn a_fault_needs_a_limit_and_each_limit_its_own_name() {
    for (flags, cause) in
        [("--crash", "no limit to simulate"), ("--limit 5/s --limit 9/s", "two limits are called api")]
    {
        let args = Line::try_parse_from(["simulate"].into_iter().chain(flags.split(' '))).unwrap().args;
        let error = run(&args, &mut Vec::new()).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
