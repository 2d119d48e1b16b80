//! A node without a share says so in every protocol, and a majority of the last members begins without the others.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::http1::{Http1, request};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{all_see, behind, joining_with, spend, start_behind};
use spillgate_harness::relay::Relay;
use tempfile::TempDir;
use tokio::time::timeout;

const LIMITS: &str = "
[resp]
listen = '127.0.0.1:0'
[[limit]]
name = 'api'
rate = '1/h'
burst = 100
[[limit]]
name = 'trial'
rate = '1/h'
enforce = false
[[limit]]
name = 'closed'
rate = '0/s'
[[limit]]
name = 'patient'
rate = '1/h'
confirm_wait = '1s'
[[limit]]
name = 'jobs'
concurrency = 4
[[rule]]
name = 'lenient'
limits = [{ limit = 'api', key = ['address'] }]
[[rule]]
name = 'both'
limits = [{ limit = 'api', key = ['address'] }, { limit = 'closed', key = ['address'] }]
[[rule]]
name = 'wary'
limits = [{ limit = 'api', key = ['address'] }]
unavailable = 'deny'
";

async fn joining() -> (Daemon, Relay) {
    joining_with(LIMITS).await
}

fn check(limit: &str) -> Value {
    json!({"limit": limit, "key": "k"})
}

#[tokio::test]
async fn a_503_is_marked_as_not_taken_unless_a_batch_has_kept_a_grant() {
    let (daemon, _relay) = joining().await;
    for path in ["/v1/check", "/v1/count", "/v1/charge", "/v1/refund", "/v1/leases"] {
        assert_eq!(daemon.send("POST", path, check("api")).await.json()["taken"], false, "{path}");
    }

    for (other, taken) in [("api", json!(false)), ("trial", Value::Null)] {
        let response = daemon.send("POST", "/v1/checks", json!({"checks": [check("api"), check(other)]})).await;
        assert_eq!((response.status, &response.json()["taken"]), (503, &taken));
    }
}

#[tokio::test]
async fn a_joining_node_responds_with_503_to_all_that_it_cannot_decide() {
    let (daemon, _relay) = joining().await;
    let batch = |mode: &str, other: &str| json!({"mode": mode, "checks": [check("api"), check(other)]});
    for (path, body) in [
        ("/v1/check", check("api")),
        ("/v1/check", json!({"limit": "api", "key": "k", "wait_ms": 50})),
        ("/v1/count", check("api")),
        ("/v1/checks", batch("all", "trial")),
        ("/v1/checks", batch("each", "closed")),
        ("/v1/leases", check("api")),
        ("/v1/leases", check("jobs")),
    ] {
        daemon.post_raw(path, body.to_string()).await.assert_problem(503, "unavailable", &["no share"]);
    }
    assert_eq!(sample(&daemon, "spillgate_unavailable_total{limit=\"jobs\"}").await, 1.0);
    assert_eq!(sample(&daemon, "spillgate_unavailable_total{limit=\"api\"}").await, 6.0);
    assert_eq!(sample(&daemon, "spillgate_unconfirmed_denials_total{limit=\"api\"}").await, 0.0);
    until("the history has such responses", async || {
        daemon.post_raw("/v1/check", check("api").to_string()).await;
        let history = daemon.get("/v1/history?n=1").await;
        let rates = ["/limits/0/cluster/unavailable/0", "/nodes/0/unavailable"].map(|path| history.pointer(path));
        rates.iter().all(|rate| rate.and_then(Value::as_f64) > Some(0.0))
    })
    .await;
}

#[tokio::test]
async fn at_a_joining_node_the_pipelined_checks_of_one_key_wait_together() {
    let (daemon, _relay) = joining().await;
    let (mut connection, body) = (daemon.connect().await, check("patient").to_string());
    let one = request("POST", "/v1/check", &[("content-type", "application/json")], body.as_bytes());
    connection.send(one.repeat(200)).await;
    let all = async {
        for _ in 0..200 {
            assert_eq!(connection.response().await.status, 503);
        }
    };
    timeout(Duration::from_secs(60), all).await.expect("one after another, they take 200 s");
}

#[tokio::test]
async fn a_dry_run_at_a_joining_node_still_allows() {
    let (daemon, _relay) = joining().await;
    let trial = daemon.post("/v1/check", check("trial")).await.unwrap();
    assert_eq!((&trial["allowed"], &trial["reason"]), (&json!(true), &json!("unavailable")));
}

#[tokio::test]
async fn status_and_doctor_explain_a_joining_node() {
    let (daemon, _relay) = joining().await;
    let address = daemon.http.to_string();
    assert!(run(&["status", "--addr", &address]).await.good().contains("once the node has joined"));
    until("the doctor names the MTU", async || run(&["doctor", "--addr", &address]).await.out.contains("MTU")).await;
}

#[tokio::test]
async fn a_joining_node_responds_to_a_gateway_by_the_unavailable_setting_of_the_rule() {
    let (daemon, _relay) = joining().await;
    for (rule, status) in [("lenient", 200), ("both", 429), ("wary", 429)] {
        let (path, client) = (format!("/v1/allow/{rule}"), [("X-Forwarded-For", "192.0.2.1")]);
        let response = Http1::tcp(daemon.http).await.ask("GET", &path, &client, b"").await;
        assert_eq!(response.status, status, "{rule}");
    }
}

#[tokio::test]
async fn a_joining_node_replies_with_an_error_in_the_redis_protocol() {
    let (daemon, _relay) = joining().await;
    let client = redis::Client::open(format!("redis://{}", daemon.resp.unwrap())).unwrap();
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await.unwrap();
    for words in [&["SPILLGATE.CHECK", "api", "k"][..], &["CL.THROTTLE", "k", "9", "9", "60"]] {
        let reply = redis::cmd(words[0]).arg(&words[1..]).query_async::<redis::Value>(&mut connection).await;
        assert_eq!(reply.unwrap_err().code(), Some("UNAVAILABLE"), "{words:?}");
    }
}

/// The nodes would wait ten minutes for the third, which is longer than the test waits.
#[tokio::test]
async fn two_of_three_nodes_begin_after_a_power_cut_and_one_alone_does_not() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let with_disk = |setup: Setup| Setup {
        node: format!("data_dir = {:?}\nsnapshot_interval = '100ms'", directory.path().join(&setup.name)),
        cluster: "join_timeout = '10m'".to_owned(),
        ..setup
    };
    let setups = behind(&mut relay, &directory, &["a", "b", "c"], LIMITS).await.into_iter().map(with_disk).collect();
    let mut daemons = start_behind(&relay, &directory, setups).await;
    meet(&daemons).await;

    spend(&daemons[0], "k", 30).await;
    all_see(&daemons, "k", 70.0).await;
    for daemon in &daemons {
        let written = async || sample(daemon, "spillgate_snapshots_total{outcome=\"written\"}").await;
        // a snapshot may be under way, and the next is written only after a change
        let before = written().await;
        until("two more snapshots are written", async || {
            daemon.check("other", 1).await;
            written().await >= before + 2.0
        })
        .await;
    }

    daemons.iter().for_each(|daemon| daemon.signal("KILL"));
    daemons.pop();
    let a = daemons.remove(0).restart().await;
    until("a has waited for longer than a majority does", async || {
        a.get("/v1/cluster").await["uptime_ms"].as_u64().unwrap() > 4000
    })
    .await;
    assert!(!a.ready().await);

    let back = [a, daemons.remove(0).restart().await];
    meet(&back).await;
    all_see(&back, "k", 70.0).await;
}
