//! Tests the guard of a lease. A lease of `jobs` lives longer than a test, so only the guard can end it.

use std::time::Duration;

use axum::http::Method;
use futures_util::FutureExt as _;
use spillgate_client::{Check, Client, Error, Lease, LeaseRequest, Leased, Unavailable};
use spillgate_client_tests::{DEADLINE, Daemon, Log, Relay, TOKEN, left, until, until_left};
use tokio::time::{sleep, timeout};

fn job() -> LeaseRequest {
    Check::new("jobs", "k").into()
}

fn estimate() -> LeaseRequest {
    Check::new("tokens", "k").cost(100).into()
}

async fn granted(client: &Client, request: LeaseRequest) -> Lease {
    match client.lease(request).await.unwrap() {
        Leased::Granted(lease) => lease,
        Leased::Denied(decision) => panic!("{decision:?}"),
    }
}

#[tokio::test]
async fn a_slot_is_freed_on_every_way_out() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let (first, second) = (granted(&client, job().holder(&"ü".repeat(200))).await, granted(&client, job()).await);
    let Leased::Denied(decision) = client.lease(job()).await.unwrap() else { panic!("a third slot") };
    assert_eq!(decision.reason.as_deref(), Some("over_limit"));
    first.release().await.unwrap();
    assert_eq!(left(&client, "jobs").await, 1);
    drop(second);
    until_left(&client, "jobs", 2).await;

    let (first, second) = (granted(&client, job()).await, granted(&client, job()).await);
    let cancelled = tokio::spawn(async move { first.lost().await });
    cancelled.abort();
    let panicking = std::thread::spawn(move || panic!("on a thread without a runtime, with {:?}", second.id()));
    assert!(panicking.join().is_err());
    until_left(&client, "jobs", 2).await;

    // slots have no cost to settle
    let rejected = granted(&client, job()).await.settle(1).await;
    assert!(matches!(rejected, Err(Error::Refused { .. })), "{rejected:?}");
    assert_eq!(left(&client, "jobs").await, 2);
}

#[test]
fn a_slot_is_freed_when_the_runtime_ends() {
    let daemon = Daemon::with_limits();
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let free = || runtime().block_on(left(&daemon.client(), "jobs"));
    let at_the_end_of_main = async { drop(granted(&daemon.client(), job()).await) };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(at_the_end_of_main);
    assert_eq!(free(), 2);
    let outliving = runtime().block_on(granted(&daemon.client(), job()));
    assert_eq!(free(), 1);
    drop(outliving);
    assert_eq!(free(), 2);
}

#[tokio::test]
async fn an_estimate_is_settled_kept_or_refunded() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let lease = granted(&client, estimate()).await;
    assert_eq!(lease.decision().remaining, 900);
    lease.settle(30).await.unwrap();
    assert_eq!(left(&client, "tokens").await, 970);
    granted(&client, estimate()).await.settle(170).await.unwrap();
    granted(&client, estimate()).await.release().await.unwrap();
    granted(&client, estimate().refund_on_expiry()).await.end().await.unwrap();
    assert_eq!(left(&client, "tokens").await, 800);
    granted(&client, estimate()).await.end().await.unwrap();
    assert!(granted(&client, estimate()).await.settle(u64::MAX).await.is_err());
    assert_eq!(left(&client, "tokens").await, 600);
}

#[tokio::test]
async fn a_lease_outlives_its_ttl_until_it_is_ended_elsewhere() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let lease = granted(&client, job().ttl_ms(6000)).await;
    assert!(timeout(Duration::from_secs(7), lease.lost()).await.is_err());
    assert_eq!(left(&client, "jobs").await, 1);
    let path = format!("/v1/leases/{}", lease.id().unwrap());
    assert_eq!(client.request(Method::DELETE, &path, Vec::new(), Duration::ZERO).await.unwrap().status(), 200);
    timeout(DEADLINE, lease.lost()).await.unwrap();
    lease.end().await.unwrap();
}

#[tokio::test]
async fn a_caller_that_gives_up_keeps_no_slot() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let both = granted(&client, Check::new("jobs", "k").cost(2).into()).await;
    let waiting = client.lease(Check::new("jobs", "k").wait_ms(60_000));
    assert!(timeout(Duration::from_millis(200), waiting).await.is_err());
    both.release().await.unwrap();
    // this one waits behind the abandoned request
    let again = granted(&client, Check::new("jobs", "k").cost(2).wait_ms(60_000).into()).await;
    assert_eq!(again.decision().remaining, 0);
}

#[tokio::test]
async fn a_cancelled_request_leaves_the_queue_and_keeps_no_socket() {
    let daemon = Daemon::with_limits();
    let (client, relay) = (daemon.client(), Relay::to(&daemon, Duration::ZERO).await);
    let _first = granted(&client, job()).await;
    let large = relay.client();
    let waiting = tokio::spawn(async move { large.lease(Check::new("jobs", "k").cost(2).wait_ms(60_000)).await });
    let is_overtaken = async || match client.lease(job()).await.unwrap() {
        Leased::Granted(lease) => lease.end().await.is_ok(),
        Leased::Denied(_) => false,
    };
    until("the large request is first in the queue", async || !is_overtaken().await).await;
    waiting.abort();
    // this is well before the end of the wait
    let closed = until("the connection is closed", async || relay.open() == 0);
    timeout(DEADLINE / 2, closed).await.unwrap();
    assert!(is_overtaken().await);
}

#[tokio::test]
async fn a_lease_that_is_granted_after_the_timeout_or_after_a_cancellation_is_released() {
    let daemon = Daemon::with_limits();
    let relay = Relay::to(&daemon, Duration::ZERO).await;
    let (hasty, patient) = (relay.client().timeout(Duration::from_millis(200)), relay.client());
    let passed = |path: &str| relay.requests(path).iter().sum::<usize>();
    daemon.hang();
    tokio::select! {
        _ = patient.lease(job()) => panic!("a daemon that hangs has responded"),
        () = until("the request is sent", async || passed("POST /v1/leases") == 1) => {}
    }
    assert!(matches!(hasty.lease(job()).await, Err(Error::Unavailable(_))));
    daemon.resume();
    until("both are released", async || passed("DELETE /v1/leases/") >= 2).await;
    until_left(&daemon.client(), "jobs", 2).await;
}

#[tokio::test]
async fn a_lease_that_expires_while_the_runtime_is_blocked_is_reported_lost_at_once() {
    let daemon = Daemon::with_limits();
    let lease = granted(&daemon.client(), job().ttl_ms(1000)).await;
    let other = daemon.client();
    let expired = move || tokio::runtime::Runtime::new().unwrap().block_on(until_left(&other, "jobs", 2));
    std::thread::spawn(expired).join().unwrap();
    assert!(lease.lost().now_or_never().is_some());
}

#[tokio::test]
async fn a_lease_that_has_expired_before_its_grant_is_read_is_renewed_at_once_and_lost() {
    let daemon = Daemon::with_limits();
    let relay = Relay::to(&daemon, Duration::from_secs(4)).await;
    let lease = granted(&relay.client(), job().ttl_ms(3000)).await;
    // a third of the lease's life would have to pass before a regular renewal
    let renewed = until("it is renewed", async || !relay.requests("/renew").is_empty());
    timeout(Duration::from_millis(900), renewed).await.unwrap();
    timeout(DEADLINE, lease.lost()).await.unwrap();
}

#[tokio::test]
async fn a_settlement_is_repeated_until_the_daemon_responds() {
    let daemon = Daemon::with_limits();
    let lease = granted(&daemon.client().timeout(Duration::from_secs(5)), estimate()).await;
    daemon.hang();
    assert!(matches!(lease.settle(7).await, Err(Error::Unavailable(_))));
    sleep(Duration::from_millis(10)).await;
    daemon.resume();
    until_left(&daemon.client(), "tokens", 993).await;
}

#[tokio::test]
async fn without_a_daemon_a_lease_is_lost_and_new_leases_follow_the_unavailable_setting() {
    let mut daemon = Daemon::with_limits();
    let lease = granted(&daemon.client(), job().ttl_ms(500)).await;
    daemon.hang();
    timeout(DEADLINE, lease.lost()).await.unwrap();
    daemon.kill();
    let with = |unavailable| daemon.client().unavailable(unavailable);
    let own = granted(&with(Unavailable::Allow), job()).await;
    assert_eq!((own.id(), own.decision().reason.as_deref()), (None, Some("unavailable")));
    own.settle(1).await.unwrap();
    assert!(matches!(with(Unavailable::Deny).lease(job()).await, Ok(Leased::Denied(_))));
    assert!(matches!(with(Unavailable::Error).lease(job()).await, Err(Error::Unavailable(_))));
}

/// The costs of the settlements of `key` that were reported as given up.
fn given_up(key: &str) -> Vec<String> {
    let reports = Log::lines(&format!("a settlement is given up limit=\"tokens\" key=\"{key}\" "));
    reports.iter().map(|line| line[line.find("cost=").unwrap()..line.find(" cause=").unwrap()].to_owned()).collect()
}

#[test]
fn each_settlement_that_cannot_count_is_reported() {
    Log::collect();
    let mut daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::Allow);
    let estimate = || LeaseRequest::from(Check::new("tokens", "acme").cost(100));

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let expired = granted(&client, estimate().ttl_ms(1)).await;
        until("the lease has expired", async || daemon.ask("GET /v1/leases").contains(r#""total":0"#)).await;
        expired.settle(10).await.unwrap_err();

        let (short, long) = (granted(&client, estimate().ttl_ms(1000)).await, granted(&client, estimate()).await);
        daemon.kill();
        short.settle(20).await.unwrap_err();
        until("the retries have ended", async || given_up("acme").len() == 2).await;

        granted(&client, estimate()).await.settle(30).await.unwrap();
        long.settle(40).await.unwrap_err();
    });
    let expected = [(10, 100), (20, 100), (30, 0), (40, 100)];
    assert_eq!(given_up("acme"), expected.map(|(cost, kept)| format!("cost={cost} in_place_of={kept}")));
}

#[test]
fn a_lease_whose_runtime_has_ended_goes_to_the_next_node_if_its_own_hangs() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let nodes = runtime().block_on(Daemon::cluster("jobs=2 at once"));
    let client = Client::with_urls([&nodes[0].url, &nodes[1].url]).unwrap().token(TOKEN);
    let client = client.timeout(Duration::from_secs(3)).unavailable(Unavailable::Error);
    let is_held = || nodes[1].ask("GET /v1/leases").contains(r#""total":1"#);

    let lease = runtime().block_on(async {
        let lease = granted(&client, job()).await;
        until("the peer has the lease", async || is_held()).await;
        lease
    });
    nodes[0].hang();
    drop(lease);
    assert!(!is_held());
}
