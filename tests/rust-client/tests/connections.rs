//! Tests how requests share connections, and that none is sent twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::http::Method;
use axum::{Router, routing::post};
use futures_util::future::join_all;
use spillgate_client::{Check, Client, Error, Mode, NoResponse};
use spillgate_client_tests::{DEADLINE, Daemon, Relay, left, until};
use tokio::net::TcpListener;

#[tokio::test]
async fn checks_that_are_under_way_together_share_a_connection_and_a_write() {
    let daemon = Daemon::start("api=1/d:1000");
    let relay = Relay::to(&daemon, Duration::ZERO).await;
    let client = relay.client();
    for _ in 0..2 {
        let tasks = (1..=50).map(|cost| {
            let client = client.clone();
            tokio::spawn(async move { (cost, client.check(&Check::new("api", &cost.to_string()).cost(cost)).await) })
        });
        for (cost, decision) in join_all(tasks).await.into_iter().map(Result::unwrap) {
            assert_eq!(decision.unwrap().cost, cost, "each caller gets its own response");
        }
    }
    assert_eq!((relay.accepted(), relay.requests("POST /v1/check")), (1, vec![50, 50]));
    drop(client);
    until("the connection is closed", async || relay.open() == 0).await;
}

#[tokio::test]
async fn a_rejected_or_large_request_does_not_fail_concurrent_requests() {
    let daemon = Daemon::start("api=1/d:1000");
    let client = daemon.client();
    let (good, unknown) = (Check::new("api", "k"), Check::new("none", "k"));
    let long = Check::new("api", &"x".repeat(900));
    let (large, too_large) = (vec![long.clone(); 1000], vec![long; 5000]);
    let responses = tokio::join!(
        client.check(&unknown),
        client.checks(&large, Mode::Each),
        client.checks(&large, Mode::Each),
        client.check(&good),
    );
    assert!(matches!(responses.0, Err(Error::Refused { .. })));
    assert_eq!((responses.1.unwrap().results.len(), responses.2.unwrap().results.len()), (1000, 1000));
    assert_eq!(responses.3.unwrap().remaining, 999);
    let (rejected, after) = tokio::join!(client.checks(&too_large, Mode::Each), client.check(&good));
    assert!(matches!(rejected, Err(Error::Refused { .. })), "{rejected:?}");
    assert_eq!(after.unwrap().remaining, 998);
}

#[tokio::test]
async fn requests_that_wait_block_no_other() {
    let daemon = Daemon::start("api=1/m:1");
    let client = daemon.client();
    assert!(client.check(&Check::new("api", "empty")).await.unwrap().allowed);
    let check = Check::new("api", "empty").wait_ms(60_000);
    let others = async {
        assert!(client.check(&Check::new("api", "a")).await.unwrap().allowed);
        assert!(client.check(&Check::new("api", "b").wait_ms(60_000)).await.unwrap().allowed);
    };
    tokio::select! {
        biased;
        _ = join_all((0..20).map(|_| client.check(&check))) => panic!("they have not waited"),
        done = tokio::time::timeout(DEADLINE / 2, others) => done.unwrap(),
    }
}

#[tokio::test]
async fn a_request_whose_connection_breaks_is_not_sent_again() {
    let daemon = Daemon::start("api=1/d:1000");
    let relay = Relay::to(&daemon, Duration::ZERO).await;
    let (client, check) = (relay.client(), Check::new("api", "k"));
    client.check(&check).await.unwrap();
    relay.cut();
    for response in join_all((0..5).map(|_| client.check(&check))).await {
        assert!(response.unwrap_err().to_string().contains("the connection was closed"));
    }
    until("the daemon has handled them", async || relay.open() == 0).await;
    assert_eq!(left(&client, "api").await, 994);
}

#[test]
fn an_idle_runtime_blocks_no_other_and_reconnects_after_a_daemon_restart() {
    let mut daemon = Daemon::start("api=1/d:1000");
    let (client, check) = (daemon.client(), Check::new("api", "k"));
    let runtimes = [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let remaining = || runtimes.each_ref().map(|runtime| runtime.block_on(client.check(&check)).unwrap().remaining);
    assert_eq!(remaining(), [999, 998]);
    daemon.kill();
    daemon.restart("api=1/d:100");
    assert_eq!(remaining(), [99, 98]);
}

/// Starts a server that stands for a proxy, and returns a client of it.
async fn behind(app: Router) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app).await });
    Client::new(&url).unwrap().timeout(DEADLINE)
}

#[tokio::test]
async fn requests_behind_a_response_that_closes_the_connection_are_handled_once() {
    let handled = Arc::new(AtomicUsize::new(0));
    let counter = handled.clone();
    let refund = async move |_: String| {
        let n = counter.fetch_add(1, SeqCst);
        ([("connection", "close")], format!(r#"{{"limit":"a","key":"k","refunded":{n},"capacity":1,"remaining":1}}"#))
    };
    let client = behind(Router::new().route("/v1/refund", post(refund))).await;
    for response in join_all((0..20).map(|_| client.refund("a", "k", 1))).await {
        response.unwrap();
    }
    assert_eq!(handled.load(SeqCst), 20);
}

#[tokio::test]
async fn a_slow_request_is_no_outage_while_others_get_responses() {
    let client = behind(Router::new().route("/never", post(std::future::pending::<()>))).await;
    let client = client.timeout(Duration::from_secs(4));
    let ask = |path| client.request(Method::POST, path, Vec::new(), Duration::ZERO);
    assert!(matches!(ask("/never").await, Err(NoResponse::Timeout(_))));
    assert_eq!(ask("/other").await.unwrap().status(), 404);
}

#[tokio::test]
async fn any_route_can_be_requested_and_a_bad_path_is_an_error() {
    let daemon = Daemon::start("api=1/d");
    let client = daemon.client();
    let ask = |method, path| client.request(method, path, Vec::new(), Duration::ZERO);
    assert_eq!(ask(Method::HEAD, "/openapi.json").await.unwrap().body(), "");
    assert!(ask(Method::GET, "/openapi.json").await.unwrap().body().starts_with(b"{"));
    for path in ["", "healthz", "/a b", "/ HTTP/1.1\r\n\r\n"] {
        assert!(ask(Method::GET, path).await.unwrap_err().to_string().contains("must begin with a slash"), "{path}");
    }
}
