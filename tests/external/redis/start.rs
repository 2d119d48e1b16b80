//! Starting a node for which Redis has to decide every check. The node is ready when Redis has replied, or when the
//! time for that has passed.

use std::net::TcpListener;
use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::json;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use spillgate_harness::nodes::member;
use spillgate_harness::redis_node::{ALWAYS, mode};
use spillgate_harness::redis_server::Redis;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const HUNDRED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";

#[tokio::test]
async fn two_nodes_that_start_at_once_share_one_limit_from_the_first_check() {
    let redis = Redis::start().await;
    let limits = format!("{HUNDRED}{}", redis.section(ALWAYS));
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = |name: &str| Setup { name: name.to_owned(), ..Setup::single(&limits) };
    let daemons = tokio::join!(Daemon::start(&directory, setup("a")), Daemon::start(&directory, setup("b")));
    let daemons = [daemons.0, daemons.1];
    let mut granted = 0;
    let mut ready = [false; 2];
    while ready != [true; 2] {
        for (daemon, ready) in daemons.iter().zip(&mut ready) {
            if !*ready && daemon.ready().await {
                *ready = true;
                assert_eq!(mode(daemon).await, "redis", "{}", daemon.log());
            }
            let response = daemon.try_check(json!({"limit": "api", "key": "k", "cost": 20})).await;
            granted += 20 * u64::from(response["allowed"] == true);
        }
    }
    for daemon in daemons.iter().cycle().take(10) {
        granted += 20 * u64::from(daemon.check("k", 20).await["allowed"] == true);
    }
    assert_eq!(granted, 100);
}

/// Sends pipelines of checks for the node's name, the last one to a node that is ready. Returns the number of grants.
async fn check_until_ready(daemon: &Daemon) -> usize {
    let pipeline = format!("SPILLGATE.CHECK api {}\r\n", daemon.name).repeat(200) + "QUIT\r\n";
    let mut granted = 0;
    loop {
        let is_ready = daemon.ready().await;
        let mut stream = TcpStream::connect(daemon.resp.unwrap()).await.unwrap();
        stream.write_all(pipeline.as_bytes()).await.unwrap();

        let mut replies = String::new();
        timeout(DEADLINE, stream.read_to_string(&mut replies)).await.expect("every check gets a reply").unwrap();
        granted += replies.matches("allowed\r\n:1").count();
        if is_ready {
            return granted;
        }
    }
}

/// Like [`check_until_ready`], with batches in `mode`. Each batch asks for the whole limit.
async fn check_batches_until_ready(daemon: &Daemon, mode: &str) -> usize {
    let check = json!({"limit": "api", "key": daemon.name});
    let batch = json!({"mode": mode, "checks": vec![check; 100]});
    let mut granted = 0;
    loop {
        let is_ready = daemon.ready().await;
        if let Ok(response) = daemon.post("/v1/checks", batch.clone()).await {
            let results = response["results"].as_array().unwrap();
            granted += results.iter().filter(|result| result["allowed"] == true).count();
        }
        if is_ready {
            return granted;
        }
    }
}

/// Starts many nodes under `load`, which returns its number of grants.
async fn assert_starting_nodes_grant_the_limit(load: impl AsyncFn(&Daemon) -> usize) {
    let redis = Redis::start().await;
    let limits = format!("[resp]\nlisten = \"127.0.0.1:0\"\n{HUNDRED}{}", redis.section(ALWAYS));
    let directory = Arc::new(TempDir::new().unwrap());

    // only in some starts does Redis come up while another thread is in the middle of a check
    for start in 0..30 {
        let variables = vec![("TOKIO_WORKER_THREADS".to_owned(), "8".to_owned())];
        let setup = Setup { name: format!("n{start}"), variables, ..Setup::single(&limits) };
        let daemon = Daemon::start(&directory, setup).await;

        let grants = join_all((0..4).map(|_| load(&daemon))).await;
        assert_eq!(grants.iter().sum::<usize>(), 100, "{}", daemon.log());
    }
}

#[tokio::test]
async fn a_node_that_starts_under_pipelined_load_grants_exactly_the_limit() {
    assert_starting_nodes_grant_the_limit(check_until_ready).await;
}

#[tokio::test]
async fn a_node_that_starts_under_a_load_of_batches_grants_exactly_the_limit() {
    for mode in ["all", "each"] {
        assert_starting_nodes_grant_the_limit(async |daemon| check_batches_until_ready(daemon, mode).await).await;
    }
}

#[tokio::test]
async fn a_node_waits_for_a_silent_redis_until_the_join_timeout_and_then_is_ready() {
    // accepts connections, but never replies
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let section =
        format!("[redis]\nurl = \"redis://{}\"\nmode = \"always\"\ntimeout = \"10s\"\n", mute.local_addr().unwrap());
    let directory = Arc::new(TempDir::new().unwrap());
    let limits = format!("{HUNDRED}{section}");
    let cluster = "join_timeout = \"2s\"".to_owned();
    for (setup, least_ms) in [
        (Setup { cluster, ..member(&directory, "a", &limits) }, 2000),
        (Setup { name: "b".to_owned(), ..Setup::single(&limits) }, 5000),
    ] {
        let daemon = Daemon::start(&directory, setup).await;
        until("it is ready all the same", async || daemon.ready().await).await;
        let up = daemon.get("/v1/cluster").await["uptime_ms"].as_u64().unwrap();
        assert!(up >= least_ms, "ready after {up} ms: {}", daemon.log());
        until("that is said", async || daemon.logged("Redis has not answered in time") == 1).await;
        assert_eq!(daemon.check("k", 30).await["remaining"], json!(70), "it decides by itself");
    }
}
