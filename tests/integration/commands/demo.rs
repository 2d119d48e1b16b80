//! Tests `spillgate demo` as a process: its result, and that all processes of it end.

use rustix::process::Signal;
use spillgate_harness::command::{Outcome, finish, run};
use spillgate_harness::daemon::{program, until};
use spillgate_harness::demo::Running;
use spillgate_harness::processes::runs;
use tokio::process::Command;

/// The figures in the last line.
#[derive(Debug)]
struct Verdict {
    admitted: u64,
    offered: u64,
    overshoot_percent: f64,
    utilisation_percent: f64,
}

impl Verdict {
    fn of(outcome: &Outcome) -> Self {
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let line = outcome.out.lines().last().unwrap();
        let read = || {
            let (admitted, rest) = line.strip_prefix("allowed ")?.split_once(" of ")?;
            let (offered, rest) = rest.split_once("; beyond the limit at worst: ")?;
            let (tokens, rest) = rest.split_once(" (")?;
            let (overshoot, rest) = rest.split_once(" % of the burst); left unused: ")?;
            tokens.parse::<f64>().ok()?;
            Some(Self {
                admitted: admitted.parse().ok()?,
                offered: offered.parse().ok()?,
                overshoot_percent: overshoot.parse().ok()?,
                utilisation_percent: 100.0 - rest.split_once(" (")?.1.strip_suffix(" %)")?.parse::<f64>().ok()?,
            })
        };
        read().unwrap_or_else(|| panic!("the last line is {line:?} of\n{}", outcome.out))
    }

    /// Whether the figures are as `bounded` guarantees for the demo.
    fn holds(&self) -> bool {
        self.overshoot_percent <= 5.0 && self.utilisation_percent >= 97.0
    }
}

/// Runs the demo up to three times. One run has to give the guaranteed figures: they are measured from outside by the
/// wall clock, and are too high when this machine stalls.
async fn demonstrate(args: &[&str]) {
    let mut seen = Vec::new();
    for _ in 0..3 {
        let outcome = run(&[&["demo", "--for", "2s"], args].concat()).await;
        let verdict = Verdict::of(&outcome);
        assert!(verdict.admitted <= verdict.offered, "{verdict:?}");
        // three times the rate for 2 s, less what a busy machine could not send, but more than the 3000 tokens that the
        // limit allows
        if (3100..=6001).contains(&verdict.offered) && verdict.holds() {
            return;
        }
        seen.push(verdict);
    }
    panic!("not as promised in any of {seen:?}");
}

#[tokio::test]
async fn three_nodes_hold_one_limit() {
    demonstrate(&[]).await;
}

#[tokio::test]
async fn five_nodes_hold_one_limit() {
    demonstrate(&["--nodes", "5"]).await;
}

#[tokio::test]
async fn a_signal_stops_the_demo_and_all_its_daemons() {
    for (signal, more) in [(Signal::INT, "--stay"), (Signal::TERM, "--stay"), (Signal::HUP, "--load=2")] {
        let mut running = Running::start(&["--for", "60s", more]);
        running.read_to("total    limit").await;
        let children = running.children();
        assert_eq!(children.iter().filter(|pid| runs(**pid)).count(), 3, "{children:?}");
        assert_eq!(running.end(signal).await, Some(0));
        until("its daemons have ended", async || !children.iter().any(|pid| runs(*pid))).await;
    }
}

/// What the nodes a, b and c have allowed in the next row of the table.
async fn next_row(running: &mut Running) -> Vec<u64> {
    let row = running.read_to("").await.remove(0);
    row.split_whitespace().skip(1).take(3).map(|number| number.parse().expect(&row)).collect()
}

#[tokio::test]
async fn the_other_nodes_grant_while_one_is_killed_and_it_grants_again_after_its_restart() {
    let mut running = Running::start(&["--crash", "--for", "24s", "--limit", "100/s"]);
    running.read_to("total    limit").await;
    let before = running.children();

    running.read_to("-- b is killed").await;
    assert_eq!(before.iter().filter(|pid| runs(**pid)).count(), 2);
    // this row may have the last responses of b
    next_row(&mut running).await;
    let row = next_row(&mut running).await;
    assert!(row[0] + row[2] > 0 && row[1] == 0, "{row:?}");

    running.read_to("-- b is started again").await;
    running.read_to("-- b is ready").await;
    while next_row(&mut running).await[1] == 0 {}

    let after = running.children();
    assert_eq!(after.iter().filter(|pid| !before.contains(pid)).count(), 1);
    assert_eq!(running.end(Signal::INT).await, Some(0));
    until("its daemons have ended", async || !after.iter().any(|pid| runs(*pid))).await;
}

#[tokio::test]
async fn a_crash_runs_to_its_end_under_a_low_limit_of_open_files() {
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -n 256 && exec "$0" demo --crash --for 6s"#]).arg(program());

    let verdict = Verdict::of(&finish(limited).await);
    assert!(verdict.admitted > 0, "{verdict:?}");
}

#[tokio::test]
async fn a_crash_needs_a_second_node_and_enough_time() {
    run(&["demo", "--crash", "--nodes", "1"]).await.assert_fails(2, &["--nodes 2"]);
    run(&["demo", "--crash", "--for", "2s"]).await.assert_fails(2, &["--for 3s"]);
}
