//! Requests that wait at a node when it stops, and the Rust client that sends them on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use serde_json::{Value, json};
use spillgate_client::{Check, Client, LeaseRequest, Leased, Mode};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::http1::Response;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const LIMITS: &str = "
[resp]
listen = '127.0.0.1:0'
[[limit]]
name = 'api'
rate = '10/50 years'
[[limit]]
name = 'guarded'
rate = '1/50 years'
ban = { after = 1, for = '1h' }
[[limit]]
name = 'jobs'
concurrency = 1
accuracy = 'strict'
lease_ttl = '1h'
";

/// A node at which the key `k` has no tokens under any limit.
async fn exhausted() -> Daemon {
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(LIMITS)).await;
    for (limit, cost) in [("api", 10), ("guarded", 1), ("jobs", 1)] {
        let lease = daemon.post("/v1/leases", json!({"limit": limit, "key": "k", "cost": cost})).await.unwrap();
        assert_eq!(lease["allowed"], true);
    }
    daemon
}

async fn until_waiting(daemon: &Daemon, limit: &str, requests: usize) {
    until("the requests wait", async || daemon.get(&format!("/v1/keys/{limit}/k")).await["waiting"] == requests).await;
}

fn waiting(limit: &str, key: &str) -> Value {
    json!({"limit": limit, "key": key, "wait_ms": 60_000})
}

/// The response to a request that waits under `limit` until its node stops.
async fn cut_short(path: &str, limit: &str, body: Value) -> Response {
    let mut daemon = exhausted().await;
    let mut connection = daemon.connect().await;
    let (response, ()) = tokio::join!(connection.post(path, body.to_string()), async {
        until_waiting(&daemon, limit, 1).await;
        daemon.stop().await;
    });

    assert_eq!(response.status, 200, "{}", response.text());
    response
}

fn assert_marked(decision: &Value) {
    let seen = ["allowed", "reason", "taken", "retry_after_ms"].map(|field| decision[field].clone());
    assert_eq!(seen, [json!(false), json!("unavailable"), json!(false), json!(1000)], "{decision}");
}

fn client_of(daemons: &[Daemon]) -> Client {
    let urls = daemons.iter().map(|daemon| format!("http://{}", daemon.http));
    Client::with_urls(urls).unwrap().timeout(Duration::from_secs(20))
}

#[tokio::test]
async fn a_waiting_check_or_lease_is_denied_with_the_mark() {
    // a query leads to the other parser
    for (path, limit) in
        [("/v1/check", "guarded"), ("/v1/check?a", "api"), ("/v1/leases", "guarded"), ("/v1/leases", "jobs")]
    {
        let response = cut_short(path, limit, waiting(limit, "k")).await;
        assert_marked(&response.json());
        assert_eq!(response.header("retry-after"), Some("1"));
    }
}

#[tokio::test]
async fn a_wait_that_is_cut_short_does_not_count_toward_a_ban() {
    let mut daemons = start_cluster(2, LIMITS).await;
    assert_eq!(daemons[0].post("/v1/check", waiting("guarded", "k")).await.unwrap()["allowed"], true);
    let mut connection = daemons[0].connect().await;
    let (response, ()) = tokio::join!(connection.post("/v1/check", waiting("guarded", "k").to_string()), async {
        until_waiting(&daemons[0], "guarded", 1).await;
        daemons[0].stop().await;
    });

    assert_marked(&response.json());
    assert_eq!(daemons[1].get("/v1/bans").await["bans"], json!([]));
}

#[tokio::test]
async fn only_the_waiting_checks_of_a_batch_get_the_mark() {
    let too_large = json!({"limit": "api", "key": "large", "cost": 11, "wait_ms": 60_000});
    let checks = [waiting("api", "k"), waiting("api", "free"), json!({"limit": "api", "key": "k"}), too_large];
    let each = cut_short("/v1/checks", "api", json!({"checks": checks, "mode": "each"})).await.json();
    assert_marked(&each["results"][0]);
    for (i, reason) in [(1, Value::Null), (2, json!("over_limit")), (3, json!("too_large"))] {
        let result = &each["results"][i];
        assert_eq!((&result["allowed"], &result["reason"], result.get("taken")), (&json!(i == 1), &reason, None));
    }

    let all = cut_short("/v1/checks", "api", json!({"checks": checks[..2], "mode": "all"})).await.json();
    assert_marked(&all["results"][0]);
    assert_eq!((&all["results"][1]["allowed"], &all["results"][1]["reason"]), (&json!(false), &Value::Null));
}

#[tokio::test]
async fn the_redis_protocol_and_the_command_get_a_denial() {
    let mut daemon = exhausted().await;
    let mut stream = TcpStream::connect(daemon.resp.unwrap()).await.unwrap();
    stream.write_all(b"SPILLGATE.CHECK api k WAIT 60000\r\n").await.unwrap();
    let (outcome, ()) = tokio::join!(daemon.command("check api k --wait 1m"), async {
        until_waiting(&daemon, "api", 2).await;
        daemon.signal("TERM");
    });
    assert!(outcome.code == 1 && outcome.out.starts_with("denied (unavailable)"), "{outcome:?}");

    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    assert!(reply.starts_with("*20\r\n") && reply.ends_with("reason\r\n$11\r\nunavailable\r\n"), "{reply}");
    assert_eq!(daemon.ended().await, Some(0));
}

#[tokio::test]
async fn queued_workers_outlast_two_of_three_nodes_and_work_one_at_a_time() {
    let mut daemons = start_cluster(3, LIMITS).await;
    let job = Check::new("jobs", "k").wait_ms(60_000);
    let Ok(Leased::Granted(first)) = client_of(&daemons[2..]).lease(job.clone()).await else { panic!("no lease") };

    let client = client_of(&daemons);
    let is_busy = Arc::new(AtomicBool::new(true));
    let mut workers = JoinSet::new();
    for i in 0..10 {
        let request = LeaseRequest::from(job.clone());
        let request = if i < 5 { request.idempotency_key(&format!("job-{i}")) } else { request };
        let (client, is_busy) = (client.clone(), is_busy.clone());
        workers.spawn(async move {
            let Ok(Leased::Granted(lease)) = client.lease(request).await else { panic!("no lease") };
            assert!(!is_busy.swap(true, Relaxed), "two workers have the slot");
            tokio::task::yield_now().await;
            is_busy.store(false, Relaxed);
            lease.release().await.unwrap();
        });
    }

    for daemon in &mut daemons[..2] {
        until_waiting(daemon, "jobs", 10).await;
        daemon.stop().await;
    }
    until_waiting(&daemons[2], "jobs", 10).await;
    is_busy.store(false, Relaxed);
    first.release().await.unwrap();
    workers.join_all().await;
    assert_eq!(client.unavailable_count(), 0);
}

#[tokio::test]
async fn the_client_sends_on_what_a_batch_has_not_taken() {
    for (mode, used_at_second) in [(Mode::Each, 0), (Mode::All, 1)] {
        let mut daemons = [exhausted().await, exhausted().await];
        daemons[1].post("/v1/reset", json!({"limit": "api", "key": "k"})).await.unwrap();
        let client = client_of(&daemons);
        let checks = [Check::new("api", "free"), Check::new("api", "k").wait_ms(60_000)];
        let (decisions, ()) = tokio::join!(client.checks(&checks, mode), async {
            until_waiting(&daemons[0], "api", 1).await;
            daemons[0].stop().await;
        });

        let decisions = decisions.unwrap();
        let keys: Vec<_> = decisions.results.iter().map(|result| result.key.as_str()).collect();
        assert!(decisions.allowed && keys == ["free", "k"], "{decisions:?}");
        assert_eq!(daemons[1].get("/v1/keys/api/free").await["used"], used_at_second);
        assert_eq!(daemons[1].get("/v1/keys/api/k").await["used"], 1);
    }
}

#[tokio::test]
async fn the_client_returns_the_denial_if_no_other_node_decides() {
    for addresses in [1, 2] {
        let mut daemons = [exhausted().await, exhausted().await];
        daemons[1].kill().await;
        let client = client_of(&daemons[..addresses]);
        let check = Check::new("api", "k").wait_ms(60_000);
        let (decision, ()) = tokio::join!(client.check(&check), async {
            until_waiting(&daemons[0], "api", 1).await;
            daemons[0].stop().await;
        });

        let decision = decision.unwrap();
        assert_eq!((decision.allowed, decision.reason.as_deref()), (false, Some("unavailable")));
        assert_eq!(client.unavailable_count(), 0);
    }
}

#[tokio::test]
async fn the_client_sends_on_the_rest_of_the_wait_with_the_idempotency_key() {
    let mut daemon = exhausted().await;
    let next = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = [daemon.http, next.local_addr().unwrap()].map(|address| format!("http://{address}"));
    let client = Client::with_urls(urls).unwrap().timeout(Duration::from_secs(20));
    let request = LeaseRequest::from(Check::new("jobs", "k").wait_ms(60_000)).idempotency_key("job-1");

    let mut sent = Vec::new();
    let (leased, ()) = tokio::join!(client.lease(request), async {
        until_waiting(&daemon, "jobs", 1).await;
        daemon.stop().await;
        BufReader::new(next.accept().await.unwrap().0).read_until(b'}', &mut sent).await.unwrap();
    });

    let (head, body) = str::from_utf8(&sent).unwrap().split_once("\r\n\r\n").unwrap();
    let wait = serde_json::from_str::<Value>(body).unwrap()["wait_ms"].as_u64().unwrap();
    assert!(head.contains("job-1") && (1..60_000).contains(&wait), "{head} {body}");
    assert!(matches!(leased, Ok(Leased::Denied(_))));
}
