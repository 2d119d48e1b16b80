//! A node of the last release and a new one share only Redis.

use serde_json::json;
use spillgate_core::limit::Algorithm;
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::redis_node::{ALWAYS, all_decide, check, start};
use spillgate_harness::redis_server::Redis;

use super::upgrade::last_release;

async fn all_have(daemons: &[Daemon], left: u64) {
    for limit in Algorithm::ALL.map(Algorithm::as_str) {
        for daemon in daemons {
            let has = async || check(daemon, limit, "k", 0).await["remaining"] == left;
            until(&format!("{} has {left} of {limit}", daemon.name), has).await;
        }
    }
}

#[tokio::test]
async fn both_versions_keep_one_count_through_a_refund_and_a_loss_of_data() {
    let program = last_release();
    let mut redis = Redis::start().await;
    let mut old = start("old", &redis.section(ALWAYS)).await;
    old.stop().await;
    old.setup.program = program;
    let daemons = [old.restart().await, start("new", &redis.section(ALWAYS)).await];
    all_decide(&daemons, "redis").await;

    for limit in Algorithm::ALL.map(Algorithm::as_str) {
        let mut left = 60;
        for node in [0, 1, 1, 0, 1] {
            assert_eq!(check(&daemons[node], limit, "k", 7).await["remaining"], left - 7, "{limit}");
            daemons[1 - node].post("/v1/refund", json!({"limit": limit, "key": "k", "cost": 2})).await.unwrap();
            left -= 5;
        }
    }
    all_have(&daemons, 35).await;

    redis.kill().await;
    all_decide(&daemons, "degraded").await;
    redis.start_again().await;
    all_decide(&daemons, "redis").await;
    all_have(&daemons, 35).await;
}
