//! Starting a node for which Redis has to decide every check. The node is ready when Redis has replied, or when the
//! time for that has passed.

use std::net::TcpListener;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::nodes::member;
use spillgate_harness::redis_node::{ALWAYS, mode};
use spillgate_harness::redis_server::Redis;
use tempfile::TempDir;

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
