//! Tests that the timeout measures the daemon, and not the application.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use spillgate_client::{Check, Leased};
use spillgate_client_tests::{Daemon, Relay};

#[tokio::test]
async fn a_blocked_runtime_causes_no_timeout() {
    let daemon = Daemon::with_limits();
    let client = daemon.client().timeout(Duration::from_millis(100));
    let (check, job) = (Check::new("tokens", "k").cost(600), Check::new("jobs", "k"));
    let computing = tokio::spawn(async {
        loop {
            std::thread::sleep(Duration::from_millis(500));
            tokio::task::yield_now().await;
        }
    });
    let (first, second, lease) = tokio::join!(client.check(&check), client.check(&check), client.lease(job));
    computing.abort();
    assert_eq!((first.unwrap().allowed, second.unwrap().allowed), (true, false));
    assert!(matches!(lease, Ok(Leased::Granted(_))));
}

#[tokio::test]
async fn time_in_the_client_queue_does_not_count_towards_the_timeout() {
    let daemon = Daemon::start("api=1/d:10");
    let relay = Relay::to(&daemon, Duration::from_millis(300)).await;
    let (timeout, check) = (Duration::from_secs(4), Check::new("api", "k"));
    let (client, start) = (relay.client().timeout(timeout), Instant::now());
    let responses = join_all((0..8000).map(|_| client.check(&check))).await;
    assert!(start.elapsed() > timeout, "the queue must be long enough for this test");
    assert_eq!(responses.into_iter().filter(|response| response.as_ref().unwrap().allowed).count(), 10);
    assert!(relay.accepted() < 20, "{} connections", relay.accepted());
}
