//! Compares spillgate's strategies with real daemons behind a bad network.

use std::time::Duration;

use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::nodes::meet_behind;
use spillgate_harness::reality::arrivals::{Planned, machine_delay, offer, plan, stream};
use spillgate_harness::reality::twin::{Tolerance, Twin};
use spillgate_harness::reality::{TRIES, turn};
use spillgate_harness::relay::{Path, Relay};
use tokio::time::{Instant, sleep_until};

const RATE: u64 = 400;
const BURST: u64 = 200;
/// The load of a surge, in tokens a second.
const CROWD: f64 = 3000.0;
/// The default `max_overshoot` of `bounded`, as a part of the burst.
const MAX_OVERSHOOT: f64 = 0.05;
/// By how many percentage points a real run may differ. This is five times the highest difference seen while responses
/// were at most 10 ms late.
const AGREED: f64 = 2.5;
/// How many more points are allowed for each second that responses are late. Messages are then late, too, and nodes
/// take longer to reconnect. For the reasons of denials, the allowance is twice that. With three busy loops on two
/// cores, responses were up to 130 ms late, and the worst of twelve runs differed by 5 and 12 points. A bug that
/// delayed messages after a partition by two seconds caused differences of 13 and 21 points with responses 10 ms late.
const BUSY: f64 = 100.0;
/// How long a node takes to send a message, and the peer to process it. That includes processes and timers; the timer
/// of the relay has a resolution of a whole millisecond.
const HANDLING: f64 = 0.005;

/// Under `share`, the bound on the overshoot also holds while the network is split.
fn limit(accuracy: &str) -> String {
    format!(
        "[[limit]]\nname = 'api'\nrate = '{RATE}/s'\nburst = {BURST}\naccuracy = '{accuracy}'\non_partition = 'share'\n"
    )
}

/// The same for the simulator, where the strategy sets the accuracy.
fn scenario(nodes: usize, path: &Path) -> String {
    let Path { delay, jitter, loss, .. } = path;
    format!(
        "[nodes]\ncount = {nodes}\n[network]\nlatency = '{}ms'\njitter = '{}ms'\nloss = {loss}\n\
         [[limit]]\nrate = '{RATE}/s'\nburst = {BURST}\non_partition = 'share'\n",
        delay.as_millis(),
        jitter.as_millis()
    )
}

/// Waits until each daemon has measured the delays to all others, as simulated nodes do during the warm-up.
async fn warm(daemons: &[Daemon]) {
    for daemon in daemons {
        let measured = async || {
            let cluster = daemon.get("/v1/cluster").await;
            let members = cluster["members"].as_array().unwrap();
            members.iter().filter(|m| m["self"] != true).all(|m| m["round_trip_ms"].is_number())
        };
        until("round trips are known", measured).await;
    }
}

/// First a light load at one node, then a surge at the other two, and then an uneven overload.
fn crowd() -> Vec<Planned> {
    plan([
        stream(1, 0, 200.0, 2, 0.0..1.0),
        stream(2, 1, CROWD / 2.0, 4, 1.0..1.2),
        stream(3, 2, CROWD / 2.0, 4, 1.0..1.2),
        stream(4, 0, 600.0, 2, 1.2..3.5),
        stream(5, 1, 300.0, 2, 1.2..3.5),
        stream(6, 2, 100.0, 2, 1.2..3.5),
    ])
}

/// Compares a real run with its prediction, and describes all differences. The machine has delayed responses by up to
/// `late` seconds.
fn disagreements(what: &str, accuracy: &str, twin: &Twin, phases: &[f64], late: f64) -> Vec<String> {
    let comparison = twin.compare(accuracy, phases);
    println!("{what}, {accuracy}, answers at most {:.1} ms late:\n{comparison}", late * 1000.0);

    let promised = match accuracy {
        "strict" => Some(0.0),
        "bounded" => Some(MAX_OVERSHOOT * BURST as f64),
        _ => None,
    };
    // this invariant holds even on a busy machine
    if let Some(promised) = promised {
        let over = twin.certain_overshoot(RATE as f64, BURST as f64);
        assert!(over <= promised + 1e-6, "{accuracy}: {over} over for certain\n{comparison}");
    }

    let explained = 1.0 + RATE as f64 * late;
    // under gossip, the surge also gets the tokens that are granted while messages are late
    let spent = if accuracy == "gossip" { CROWD * (HANDLING + late) } else { 0.0 };
    let points = AGREED + BUSY * late;
    let denied = points + BUSY * late;
    // A node that asks its peers reports the first reason that it finds, which depends on chance. For the same
    // requests, the simulator's seeds report `over_limit` for 0.6 to 12 %. So only the sum of its reasons is compared.
    let reasons = (accuracy == "gossip").then_some(denied);
    let tolerance = Tolerance { overshoot: explained + spent, utilisation: points, denied, reasons };
    comparison.disagreements(&tolerance)
}

/// Compares three daemons in a surge with the simulator.
async fn three(accuracy: &str) {
    let _turn = turn().await;
    let path = Path { jitter: Duration::from_millis(10), loss: 0.05, ..Path::delayed(30) };
    let mut disagreed = Vec::new();
    for _ in 0..TRIES {
        let mut relay = Relay::new(1);
        relay.set_all(path);
        let daemons = meet_behind(&mut relay, &["a", "b", "c"], &limit(accuracy)).await;
        warm(&daemons).await;

        let planned = crowd();
        let start = Instant::now();
        let probing = machine_delay(&daemons, start + Duration::from_secs_f64(3.5));
        let (responses, late) = tokio::join!(offer(&daemons, &planned, start), probing);

        let twin = Twin::new(&scenario(3, &path), responses);
        disagreed = disagreements("three daemons", accuracy, &twin, &[1.0, 1.2, 3.5], late);
        if disagreed.is_empty() {
            return;
        }
    }
    panic!("{accuracy}: {disagreed:#?}");
}

/// Compares five overloaded daemons with the simulator. Most requests go to the first one. For two seconds, the network
/// is split into two and three nodes.
async fn five(accuracy: &str) {
    let _turn = turn().await;
    let path = Path { jitter: Duration::from_millis(5), loss: 0.05, ..Path::delayed(10) };
    let mut disagreed = Vec::new();
    for _ in 0..TRIES {
        let mut relay = Relay::new(1);
        relay.set_all(path);
        let daemons = meet_behind(&mut relay, &["a", "b", "c", "d", "e"], &limit(accuracy)).await;
        warm(&daemons).await;

        let planned = plan((0..5).map(|n| stream(n, n as usize, 500.0 / (n + 1) as f64, 2, 0.0..5.0)));
        let start = Instant::now();
        let cutting = async {
            sleep_until(start + Duration::from_secs(1)).await;
            relay.split(&["a", "b"], &["c", "d", "e"]);
            let cut = start.elapsed();
            sleep_until(start + Duration::from_secs(3)).await;
            relay.heal();
            (cut, start.elapsed() - cut)
        };
        let probing = machine_delay(&daemons, start + Duration::from_secs(5));
        let (responses, (cut, lasted), late) = tokio::join!(offer(&daemons, &planned, start), cutting, probing);

        let partition = format!(
            "[[event]]\nat = '{}ns'\nkind = 'partition'\nsides = [['n1', 'n2'], ['n3', 'n4', 'n5']]\nfor = '{}ns'\n",
            cut.as_nanos(),
            lasted.as_nanos()
        );
        let twin = Twin::new(&(scenario(5, &path) + &partition), responses);
        // the phases: connected, split, reconnecting, connected again
        disagreed = disagreements("five daemons", accuracy, &twin, &[1.0, 3.0, 4.0, 5.0], late);
        if disagreed.is_empty() {
            return;
        }
    }

    panic!("{accuracy}: {disagreed:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_daemons_of_strict_match_the_simulation() {
    three("strict").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_daemons_of_bounded_match_the_simulation() {
    three("bounded").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_daemons_of_gossip_match_the_simulation() {
    three("gossip").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_daemons_of_strict_split_and_healed_match_the_simulation() {
    five("strict").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_daemons_of_bounded_split_and_healed_match_the_simulation() {
    five("bounded").await;
}
