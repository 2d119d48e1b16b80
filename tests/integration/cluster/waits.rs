//! Checks that wait for a peer: they delay no other key, and count once.

use std::time::Duration;

use serde_json::{Value, json};
use spillgate_client::{Check, Client, Mode, Unavailable};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, start_cluster_with, until};

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '100/100 years'\naccuracy = 'strict'\nconfirm_wait = '5s'\n";

/// Two nodes. The second is paused, and does not count as silent.
async fn with_paused_peer() -> Vec<Daemon> {
    let daemons =
        start_cluster_with(2, &Setup { cluster: "stale_after = '10s'".to_owned(), ..Setup::single(LIMITS) }).await;
    assert_eq!(daemons[0].check("warm", 90).await["allowed"], true);
    daemons[1].signal("STOP");
    daemons
}

async fn used(daemon: &Daemon, key: &str) -> Value {
    daemon.get(&format!("/v1/keys/api/{key}")).await["used"].take()
}

#[tokio::test]
async fn hold_never_gets_409_without_counting_and_a_retry_that_has_waited_is_not_held() {
    let daemons = with_paused_peer().await;
    let heavy = json!({"limit": "api", "key": "heavy", "cost": 90});
    let light = json!({"limit": "api", "key": "light"});
    let requests = [
        ("/v1/check", heavy.clone()),
        ("/v1/count", heavy.clone()),
        ("/v1/checks", json!({"checks": [light, heavy], "mode": "all"})),
        ("/v1/checks", json!({"checks": [light, heavy], "mode": "each"})),
    ];

    // a query leads to the other parser
    for query in ["", "?a"] {
        let mut connection = daemons[0].connect().await;
        for (path, body) in requests.iter().flat_map(|request| [request; 2]) {
            let response = connection
                .ask("POST", &format!("{path}{query}"), &[("Spillgate-Hold", "never")], body.to_string().as_bytes())
                .await;
            assert_eq!(response.status, 409, "{path}{query} {body}");
        }
    }
    assert_eq!([used(&daemons[0], "heavy").await, used(&daemons[0], "light").await], [0, 0]);
    assert_eq!(daemons[0].get("/v1/denials").await["denials"], json!([]));
    let metrics = daemons[0].text("/metrics").await;
    assert!(metrics.lines().filter(|line| line.contains("outcome=\"unconfirmed\"")).all(|line| line.ends_with(" 0")));

    // if these were held, the peer would count as silent before the last one
    for (path, body) in requests.iter().rev().take(3) {
        let response = daemons[0]
            .connect()
            .await
            .ask("POST", path, &[("Spillgate-Hold", "waited=5000")], body.to_string().as_bytes())
            .await;
        assert!(response.json().to_string().contains("unconfirmed"), "{path} {body}");
    }
}

#[tokio::test]
async fn the_client_serves_other_keys_while_many_checks_wait() {
    let daemons = with_paused_peer().await;
    let client = Client::new(&format!("http://{}", daemons[0].http))
        .unwrap()
        .timeout(Duration::from_secs(20))
        .unavailable(Unavailable::Error);

    let mut waiting = Vec::new();
    for n in 0..50 {
        let own = client.clone();
        waiting.push(tokio::spawn(async move {
            let key = format!("heavy{n}");
            match n % 3 {
                0 => own.check(&Check::new("api", &key).cost(90)).await.unwrap().allowed,
                1 => own.checks(&[Check::new("api", &key).cost(90)], Mode::Each).await.unwrap().allowed,
                _ => own.count("api", &key, 90).await.unwrap().decision.allowed,
            }
        }));
        assert!(client.check(&Check::new("api", &format!("light{n}"))).await.unwrap().allowed);
    }
    assert!(waiting.iter().all(|task| !task.is_finished()));

    daemons[1].signal("CONT");
    for (n, task) in waiting.into_iter().enumerate() {
        assert!(task.await.unwrap());
        assert_eq!(used(&daemons[0], &format!("heavy{n}")).await, 90);
    }
}

#[tokio::test]
async fn a_lease_that_is_retried_at_any_node_keeps_its_delay() {
    let daemons =
        start_cluster(2, "[[limit]]\nname = 'api'\nrate = '1/h'\nburst = 10\nalgorithm = 'leaky-bucket'\n").await;
    let delay = async |daemon: &Daemon| {
        let response = daemon
            .connect()
            .await
            .ask("POST", "/v1/leases", &[("idempotency-key", "a")], br#"{"limit":"api","key":"k"}"#)
            .await;
        response.json()["delay_ms"].as_u64().unwrap()
    };

    daemons[0].check("k", 1).await;
    let first = delay(&daemons[0]).await;
    assert!(first > 3_000_000, "{first}");

    until("the peer has the lease", async || daemons[1].get("/v1/leases").await["total"] == 1).await;
    for daemon in &daemons {
        assert!(delay(daemon).await.abs_diff(first) < 60_000);
    }
}
