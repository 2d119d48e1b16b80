//! Compares `central` with a real Redis: one script decides everything, for clients near and far.

use std::fmt::Write as _;
use std::time::Duration;

use spillgate_harness::reality::arrivals::{plan, stream};
use spillgate_harness::reality::twin::{Tolerance, Twin};
use spillgate_harness::reality::{TRIES, turn};
use tokio::time::Instant;

use super::store::Store;

const RATE: u64 = 1000;
const BURST: u64 = 200;
/// The delay to the store in one direction, in milliseconds. The first node is far away: when the near ones take over,
/// its replies of the last tenth of a second are still in transit. So grants that the store made in order reach the
/// clients as a burst of some hundred tokens. That makes the test harder for the simulator than an exact store alone.
const DISTANCES_MS: [u64; 3] = [100, 20, 2];

/// The nodes send 1.5 times the allowed requests, one node after another. In one pause between them, the bucket fills
/// up.
async fn run(store: &Store) -> (Twin, f64) {
    let load = 1.5 * RATE as f64;
    let planned =
        plan([stream(1, 1, load, 1, 0.0..0.8), stream(1, 0, load, 1, 1.4..2.4), stream(1, 2, load, 1, 2.4..3.4)]);
    let distances = DISTANCES_MS.map(Duration::from_millis);
    let responses = store.offer((RATE, BURST), &distances, &planned, Instant::now()).await;
    let mut cluster = format!("[nodes]\ncount = 3\n[[limit]]\nrate = '{RATE}/s'\nburst = {BURST}\n");
    for (ms, n) in DISTANCES_MS.iter().zip(1..) {
        write!(cluster, "[[network.link]]\nfrom = 'n{n}'\nto = 'store'\nlatency = '{ms}ms'\n").unwrap();
    }
    let twin = Twin::new(&cluster, responses);
    let late = twin.late(|response| 2 * distances[response.node]);
    (twin, late)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_redis_matches_the_simulation() {
    let _turn = turn().await;
    let mut disagreed = Vec::new();
    for _ in 0..TRIES {
        let store = Store::start().await;
        let (twin, late) = run(&store).await;
        let comparison = twin.compare("central", &[0.8, 2.4, 3.4]);
        println!("a real Redis, answers at most {:.1} ms late:\n{comparison}", late * 1000.0);
        // the burst appears when the load moves to another node, and the simulator predicts it
        assert!(comparison.overshoot_max() > 90.0, "{comparison}");
        // one request at each end, and the tokens that were refilled while the latest reply was in transit
        let overshoot = 2.0 + RATE as f64 * late;
        let tolerance = Tolerance { overshoot, utilisation: 2.0, denied: 2.0, reasons: Some(2.0) };
        disagreed = comparison.disagreements(&tolerance);
        if disagreed.is_empty() {
            return;
        }
    }
    panic!("{disagreed:#?}");
}
