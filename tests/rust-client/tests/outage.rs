//! Tests a client under load while its daemon is stopped, killed and restarted. The test has the process to itself,
//! because it collects the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use spillgate_client::{Check, Client, Error, Leased, Unavailable};
use spillgate_client_tests::{Daemon, Log, left, until};
use tokio::task::JoinSet;

const LIMIT: &str = "api=1/d:1000000";
const TIMEOUT: Duration = Duration::from_secs(3);
const CALLERS: u64 = 32;

fn warnings() -> usize {
    Log::lines("requests are decided without spillgate").len()
}

/// What the callers have seen.
#[derive(Default)]
struct Load {
    decided: AtomicU64,
    undecided: AtomicU64,
    reported: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    async fn call(self: Arc<Self>, client: Client) {
        while !self.is_over.load(SeqCst) {
            let decision = client.check(&Check::new("api", "k")).await.unwrap();
            assert!(decision.allowed);
            let is_own = decision.reason.as_deref() == Some("unavailable");
            (if is_own { &self.undecided } else { &self.decided }).fetch_add(1, SeqCst);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Waits until `counter` has grown by ten for each caller.
async fn until_grown(counter: &AtomicU64) {
    let goal = counter.load(SeqCst) + 10 * CALLERS;
    until("the count has grown", async || counter.load(SeqCst) >= goal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_fails_open_and_recovers_when_its_daemon_hangs_or_restarts() {
    Log::collect();
    let (mut daemon, load) = (Daemon::start(LIMIT), Arc::new(Load::default()));
    let hearing = load.clone();
    let client = daemon.client().timeout(TIMEOUT).unavailable(Unavailable::Allow).on_unavailable(move |cause| {
        assert!(matches!(cause, Error::Unavailable(_)));
        hearing.reported.fetch_add(1, SeqCst);
    });
    let callers: JoinSet<()> = (0..CALLERS).map(|_| load.clone().call(client.clone())).collect();
    until_grown(&load.decided).await;
    assert_eq!((client.unavailable_count(), warnings()), (0, 0));

    daemon.hang();
    let stopped = Instant::now();
    until_grown(&load.undecided).await;
    // only the first request of each caller has waited
    assert!(stopped.elapsed() < 2 * TIMEOUT, "{:?}", stopped.elapsed());
    let asked = Instant::now();
    assert!(matches!(client.lease(Check::new("api", "k").wait_ms(60_000)).await, Ok(Leased::Granted(_))));
    assert!(client.refund("api", "k", 1).await.is_err());
    assert!(asked.elapsed() < TIMEOUT);
    assert_eq!(warnings(), 1);

    daemon.resume();
    until_grown(&load.decided).await;
    // only requests that were under way have been charged without a response, and none of them twice
    let charged = (1_000_000 - left(&daemon.client(), "api").await).cast_unsigned();
    assert!(charged <= load.decided.load(SeqCst) + 2 * CALLERS);

    // the daemon hangs when it is killed, and the client must still find its successor
    daemon.hang();
    until_grown(&load.undecided).await;
    assert_eq!(warnings(), 2);
    for _ in 0..2 {
        daemon.kill();
        until_grown(&load.undecided).await;
        daemon.restart(LIMIT);
        until_grown(&load.decided).await;
    }

    load.is_over.store(true, SeqCst);
    callers.join_all().await;
    // the lease counts too
    let undecided = load.undecided.load(SeqCst) + 1;
    assert_eq!((client.unavailable_count(), load.reported.load(SeqCst)), (undecided, undecided));
}
