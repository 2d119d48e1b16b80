//! More checks wait for a slow Redis than a node holds.

use serde_json::json;
use spillgate_daemon::api::{HELD_MAX, raise_file_limit};
use spillgate_harness::daemon::until;
use spillgate_harness::http1::Http1;
use spillgate_harness::redis_server::Redis;
use tokio::task::JoinSet;

use super::agreement::cluster_with;
use crate::seeds;

/// The checks that find no room to wait.
const BEYOND: usize = 10;

#[tokio::test]
async fn grants_made_while_the_queue_to_redis_is_full_reach_redis_later() {
    // thousands of checks must be answered within one timeout
    let _without_random_tests = seeds::exclude().await;
    raise_file_limit().unwrap();
    let redis = Redis::start().await;
    let daemons = cluster_with(&redis).await;
    let mut connections = Vec::new();
    for _ in 0..HELD_MAX + BEYOND {
        connections.push(Http1::tcp(daemons[0].http).await);
    }
    redis.signal("STOP");
    let mut asking = JoinSet::new();
    for (n, mut connection) in connections.into_iter().enumerate() {
        asking.spawn(async move {
            let key = format!("k{n}");
            let body = json!({"limit": "api", "key": key, "cost": 7}).to_string();
            assert_eq!(connection.post("/v1/check", body).await.json()["allowed"], true);
            key
        });
    }
    let mut granted_at_once = Vec::new();
    for _ in 0..BEYOND {
        granted_at_once.push(asking.join_next().await.unwrap().unwrap());
    }
    redis.signal("CONT");
    asking.join_all().await;
    for key in granted_at_once {
        until("Redis has the grant", async || redis.used(&key, "api").await.round() == 7.0).await;
    }
}
