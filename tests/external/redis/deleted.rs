//! Redis loses keys while the connections stay open, so requests arrive before a heartbeat can show the loss.

use std::time::Duration;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::redis_node::{ALWAYS, check, start};
use spillgate_harness::redis_server::Redis;

use super::agreement::{SLOW_LIMITS, cluster_with};

/// What a key loses.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// All, by `FLUSHALL`.
    Flush,
    /// Its count and its notes, as by an eviction.
    Both,
    Notes,
}

async fn delete(redis: &Redis, pattern: &str) {
    let names: Vec<String> = redis.ask(&["KEYS", pattern]).await;
    assert!(!names.is_empty(), "{pattern}");
    for name in &names {
        redis.ask::<()>(&["DEL", name]).await;
    }
}

/// Lets two daemons take tokens before and after the loss, in both orders. Redis must then have each token once.
pub async fn assert_counts_survive(redis: &Redis, daemons: &[Daemon], loss: Loss) {
    assert_idle_counts_survive(redis, daemons, loss, Duration::ZERO).await;
}

/// The same for keys that have been `idle` for some time at the loss.
pub async fn assert_idle_counts_survive(redis: &Redis, daemons: &[Daemon], loss: Loss, idle: Duration) {
    let orders = [(format!("{loss:?}-ab"), [0, 1]), (format!("{loss:?}-ba"), [1, 0])];
    let counts = || SLOW_LIMITS.into_iter().flat_map(|limit| orders.iter().map(move |order| (limit, order)));
    for daemon in daemons {
        check(daemon, "api", &format!("witness-{}", daemon.name), 1).await;
        for (limit, (key, _)) in counts() {
            assert_eq!(check(daemon, limit, key, 10).await["allowed"], true);
        }
    }

    tokio::time::sleep(idle).await;
    match loss {
        Loss::Flush => redis.ask::<()>(&["FLUSHALL"]).await,
        Loss::Both => delete(redis, "*{Both-*").await,
        Loss::Notes => delete(redis, "*:notes{Notes-*").await,
    }

    for (limit, (key, order)) in counts() {
        for node in order {
            check(&daemons[*node], limit, key, 1).await;
        }
    }
    for daemon in daemons {
        let witness = format!("witness-{}", daemon.name);
        until("the node has restored an idle key", async || redis.used(&witness, "api").await > 0.0).await;
    }

    for (limit, (key, _)) in counts() {
        // the counts of a cluster can be late, and Redis then has too few tokens for a moment
        until(&format!("Redis has all tokens of {limit} {key}"), async || {
            check(&daemons[0], limit, key, 0).await;
            // a denial shows the count of Redis, even at a node that keeps to its share
            let left = check(&daemons[1], limit, key, 59).await["remaining"].as_u64().unwrap();
            assert!(left >= 60 - 22, "{limit} {key}: {left} left");
            left == 60 - 22
        })
        .await;
    }
}

#[tokio::test]
async fn nodes_that_share_only_redis_restore_deleted_counts_once() {
    let redis = Redis::start().await;
    let section = redis.section(ALWAYS);
    let daemons = [start("a", &section).await, start("b", &section).await];
    for loss in [Loss::Both, Loss::Notes, Loss::Flush] {
        assert_counts_survive(&redis, &daemons, loss).await;
    }
}

#[tokio::test]
async fn an_older_total_does_not_undo_a_refund() {
    let redis = Redis::start().await;
    let section = redis.section(ALWAYS);
    let daemons = [start("a", &section).await, start("b", &section).await];
    for (key, lost) in [("notes", "*:notes{notes}*"), ("both", "*{both}*")] {
        check(&daemons[0], "api", key, 50).await;
        daemons[1].post("/v1/refund", json!({"limit": "api", "key": key, "cost": 50})).await.unwrap();
        delete(&redis, lost).await;
        for daemon in &daemons {
            check(daemon, "api", key, 0).await;
        }
        until("the full bucket expires", async || {
            redis.ask::<Vec<String>>(&["KEYS", &format!("*:{{{key}}}:api")]).await.is_empty()
        })
        .await;
        assert_eq!(check(&daemons[0], "api", key, 0).await["remaining"], 100, "{key}");
    }
}

#[tokio::test]
async fn a_cluster_restores_deleted_counts_once() {
    let redis = Redis::start().await;
    let daemons = cluster_with(&redis).await;
    for loss in [Loss::Both, Loss::Notes, Loss::Flush] {
        assert_counts_survive(&redis, &daemons, loss).await;
    }
}
