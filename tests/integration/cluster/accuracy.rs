//! One limit over several nodes, under more load than it allows. Measures by one clock what all nodes grant together.

use std::time::Duration;

use spillgate::cli::demo::Plan;
use spillgate::cli::demo::load::Load;
use spillgate::cli::demo::measure::{Measure, Sample};
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use spillgate_harness::nodes::exhaust;
use spillgate_harness::overshoot::certain_overshoot;
use tokio::time::Instant;

/// The tokens a second, and also the burst.
const RATE: u64 = 600;
/// How often a run may repeat if a busy machine spoils the utilisation.
const TRIES: usize = 3;

fn plan(accuracy: &'static str) -> Plan {
    let run_for = Duration::from_secs(3);
    let rate = format!("{RATE}/s").parse().unwrap();
    Plan { nodes: 3, rate, burst: RATE, accuracy, on_partition: None, load: 3.0, run_for, crash: false, stay: false }
}

/// Sends the plan's load, most of it to the first daemon.
async fn offer(plan: &Plan, daemons: &[Daemon]) -> Measure {
    let addresses: Vec<_> = daemons.iter().map(|daemon| daemon.http).collect();
    let mut measure = Measure::new(plan.rate, plan.burst, plan.nodes);
    let mut load = Load::start(plan, &addresses);
    load.collect(Instant::now() + plan.run_for, &mut measure).await.unwrap();
    load.finish(&mut measure).await.unwrap();
    measure
}

#[test]
fn measured_overshoot_excludes_what_latency_can_explain() {
    let response = |sent: u64, answered: u64| Sample {
        node: 0,
        sent: Duration::from_millis(sent),
        answered: Duration::from_millis(answered),
        allowed: true,
    };
    // 15 at once, where the limit is 10 a second with a burst of 10
    let at_once: Vec<Sample> = (0..15).map(|_| response(1000, 1000)).collect();
    assert!((certain_overshoot(&at_once, 10.0, 10.0) - 5.0).abs() < 1e-9);
    // the same responses, but five of the requests were sent half a second earlier
    let late: Vec<Sample> = (0..15).map(|i| response(if i < 5 { 500 } else { 1000 }, 1000)).collect();
    assert_eq!(certain_overshoot(&late, 10.0, 10.0), 0.0);
}

/// Sends three daemons three times the limit. The overshoot must hold in each run, the utilisation in the best.
async fn holds_the_limit(accuracy: &'static str) {
    let plan = plan(accuracy);
    let limit = format!("[[limit]]\nname = \"demo\"\nrate = \"{RATE}/s\"\nburst = {RATE}\naccuracy = \"{accuracy}\"\n");
    let mut best: f64 = 0.0;
    for _ in 0..TRIES {
        let daemons = start_cluster(plan.nodes, &limit).await;
        let measure = offer(&plan, &daemons).await;
        let (rate, burst) = (RATE as f64, RATE as f64);
        let over = certain_overshoot(measure.samples(), rate, burst);
        let verdict = measure.verdict();
        // on a busy machine, peers respond late, and then `bounded` uses its allowed overshoot
        let promised = if accuracy == "bounded" { burst / 20.0 } else { 1e-6 };
        assert!(over <= promised, "{accuracy}: {over} over for certain, {verdict:?}");
        // all nodes took part
        assert!(measure.admitted_by_node().iter().all(|granted| *granted > 0), "{:?}", measure.admitted_by_node());
        best = best.max(verdict.utilisation);
        if best >= 0.97 {
            return;
        }
    }
    panic!("{accuracy}: utilisation {best} at best");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bounded_holds_the_limit_and_uses_it() {
    holds_the_limit("bounded").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_holds_the_limit_and_uses_it() {
    holds_the_limit("strict").await;
}

/// Sends requests to all of three nodes, for a limit that does not refill during the test.
async fn grants_all_and_no_more(algorithm: &str, rest: &str) {
    let limit = format!("[[limit]]\nname = \"api\"\nalgorithm = \"{algorithm}\"\naccuracy = \"strict\"\n{rest}\n");
    let daemons = start_cluster(3, &limit).await;
    let mut granted = exhaust(&daemons, "k").await;
    // Nodes can't use a share of less than a token. Nearly all shares go to the one node that still asks, up to a
    // twentieth, so only the last token may stay unused.
    until("all but the last token is granted", async || {
        granted += u64::from(daemons[0].check("k", 1).await["allowed"] == true);
        granted >= 119
    })
    .await;
    granted += exhaust(&daemons, "k").await;
    assert!(granted <= 120, "{algorithm}: {granted} of 120");
}

#[tokio::test]
async fn three_nodes_grant_a_token_bucket_and_no_more() {
    grants_all_and_no_more("token-bucket", "rate = \"1/h\"\nburst = 120").await;
}

#[tokio::test]
async fn three_nodes_grant_a_leaky_bucket_and_no_more() {
    grants_all_and_no_more("leaky-bucket", "rate = \"1/h\"\nburst = 120").await;
}

// windows of a year and a day: they start by the wall clock, and a test must not cross from one to the next

#[tokio::test]
async fn three_nodes_grant_a_fixed_window_and_no_more() {
    grants_all_and_no_more("fixed-window", "rate = \"120/366d\"").await;
}

#[tokio::test]
async fn three_nodes_grant_a_sliding_window_and_no_more() {
    grants_all_and_no_more("sliding-window", "rate = \"120/366d\"").await;
}

#[tokio::test]
async fn three_nodes_grant_an_expiring_counter_and_no_more() {
    grants_all_and_no_more("expiring-counter", "rate = \"120/h\"").await;
}
