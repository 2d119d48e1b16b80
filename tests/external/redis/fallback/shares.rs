//! A node that is cut off keeps to its share while other nodes grant without Redis.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, meet, until};
use spillgate_harness::nodes::{all_see, at_rest, behind, exhaust, meet_behind, spend, start_behind};
use spillgate_harness::redis_node::{LIMITS, check, mode};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::Relay;
use tempfile::TempDir;

use super::{FALLBACK, SLACK, all_ask, all_decide, asks_beside_others, limits, redis_of};
use crate::redis::agreement::SLOW_LIMITS;
use crate::redis::deleted::{Loss, assert_counts_survive, assert_idle_counts_survive};

#[tokio::test]
async fn a_node_cut_off_from_the_majority_keeps_to_its_share() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(3);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], &limits(&redis)).await;
    for daemon in &daemons {
        spend(daemon, "k", 2).await;
    }
    all_see(&daemons, "k", 94.0).await;
    // waits until shares are even: a node that is cut off while shares follow the demand may have almost none
    at_rest(&daemons, "k").await;
    relay.split(&["a", "b"], &["c"]);
    asks_beside_others(&daemons[2]).await;
    assert_eq!([mode(&daemons[0]).await, mode(&daemons[1]).await], ["local", "local"]);
    let alone = exhaust(&daemons[2..], "k").await;
    let both = exhaust(&daemons[..2], "k").await;
    // c has a third of the 94 tokens; the other two have the rest, less what they can't pass to each other
    assert!((30..=31 + SLACK).contains(&alone), "{alone} and {both}");
    assert!(both >= 40 && alone + both <= 94 + SLACK, "{alone} and {both}");
    // the tokens that Redis granted beyond the node's share were given back
    until("Redis counts no more than that", async || {
        check(&daemons[2], "api", "k", 0).await;
        redis.used("k", "api").await <= 6.0 + alone as f64
    })
    .await;
    relay.heal();
    meet(&daemons).await;
    all_decide(&daemons, "local").await;
    let left = 94.0 - (alone + both) as f64;
    all_see(&daemons, "k", left).await;
}

#[tokio::test]
async fn redis_gets_back_what_it_has_granted_beyond_the_share_of_a_node_that_is_cut_off() {
    let (redis, mut relay) = (Redis::start().await, Relay::new(3));
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], &format!("{LIMITS}{}", redis.section(FALLBACK))).await;
    relay.split(&["a", "b"], &["c"]);
    asks_beside_others(&daemons[2]).await;
    for limit in SLOW_LIMITS {
        let counted = daemons[2].post("/v1/count", json!({"limit": limit, "key": "k", "cost": 40})).await.unwrap();
        assert_eq!((&counted["allowed"], &counted["used"]), (&json!(false), &json!(0)), "{limit}");
        let charged = daemons[2].post("/v1/charge", json!({"limit": limit, "key": "k", "cost": 40})).await.unwrap();
        assert_eq!(charged["remaining"], 20, "{limit}");
        assert_eq!(check(&daemons[2], limit, "idle", 40).await["allowed"], false);
    }
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    for limit in SLOW_LIMITS {
        let is_unused = async || check(&daemons[1], limit, "idle", 0).await["remaining"] == 60;
        until(&format!("Redis has no token of {limit}"), is_unused).await;
    }
}

/// Starts four nodes. The first two go on together, and each of the others is cut off.
async fn two_cut_off(redis: &Redis) -> (Vec<Daemon>, Relay) {
    let mut relay = Relay::new(3);
    let daemons = meet_behind(&mut relay, &["a", "b", "c", "d"], &format!("{LIMITS}{}", redis.section(FALLBACK))).await;
    relay.split(&["a", "b"], &["c", "d"]);
    relay.split(&["c"], &["d"]);
    asks_beside_others(&daemons[2]).await;
    asks_beside_others(&daemons[3]).await;
    (daemons, relay)
}

#[tokio::test]
async fn nodes_that_keep_to_their_shares_restore_deleted_counts_once() {
    let redis = Redis::start().await;
    let (daemons, _relay) = two_cut_off(&redis).await;
    for loss in [Loss::Both, Loss::Notes, Loss::Flush] {
        assert_counts_survive(&redis, &daemons[2..], loss).await;
    }
}

/// Three seconds after their first heartbeats, the nodes no longer take Redis for one that has just lost its data.
#[tokio::test]
async fn nodes_that_are_cut_off_right_after_their_start_restore_counts_that_are_deleted_later() {
    for loss in [Loss::Both, Loss::Notes] {
        let redis = Redis::start().await;
        let (daemons, _relay) = two_cut_off(&redis).await;
        assert_idle_counts_survive(&redis, &daemons[2..], loss, Duration::from_secs(4)).await;
    }
}

#[tokio::test]
async fn a_counter_that_has_begun_during_an_outage_reaches_the_empty_redis() {
    let mut redis = Redis::start().await;
    let (daemons, relay) = two_cut_off(&redis).await;
    let limit = "expiring-counter";
    daemons[2].post("/v1/reset", json!({"limit": limit, "key": "k"})).await.unwrap();
    redis.kill().await;
    assert_eq!(check(&daemons[2], limit, "k", 7).await["allowed"], true);
    redis.start_again().await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    assert_eq!(check(&daemons[0], limit, "k", 0).await["remaining"], 60 - 7);
}

#[tokio::test]
async fn nodes_that_keep_to_their_shares_restore_the_sum_of_their_grants_in_an_empty_redis() {
    let mut redis = Redis::start().await;
    let (daemons, relay) = two_cut_off(&redis).await;
    let spend_apart = async |cost| {
        for daemon in &daemons[2..] {
            for limit in SLOW_LIMITS {
                assert_eq!(check(daemon, limit, "k", cost).await["allowed"], true, "{limit}");
            }
        }
    };
    spend_apart(5).await;
    redis.kill().await;
    spend_apart(2).await;
    redis.start_again().await;
    relay.split(&["a"], &["b"]);
    all_ask(&daemons).await;
    for limit in SLOW_LIMITS {
        assert_eq!(check(&daemons[0], limit, "k", 0).await["remaining"], 60 - 2 * (5 + 2), "{limit}");
    }
}

/// Redis replies to b, but does not let it decide anything.
#[tokio::test]
async fn an_isolated_node_without_redis_is_degraded_and_its_peer_leaves_it_its_share() {
    let redis = Redis::start().await;
    redis.ask::<()>(&["ACL", "SETUSER", "b", "on", ">word", "+@all", "~spillgate:*:nodes"]).await;
    let mut relay = Relay::new(9);
    let directory = Arc::new(TempDir::new().unwrap());
    let mut setups = behind(&mut relay, &directory, &["a", "b"], &limits(&redis)).await;
    setups[1].limits = setups[1].limits.replace("redis://", "redis://b:word@");
    let daemons = start_behind(&relay, &directory, setups).await;
    meet(&daemons).await;
    relay.split(&["a"], &["b"]);
    until("b asks Redis in vain", async || {
        check(&daemons[1], "api", "other", 1).await;
        mode(&daemons[1]).await == "degraded"
    })
    .await;
    let knows = async || mode(&daemons[0]).await == "redis" && redis_of(&daemons[0]).await["shares"] == true;
    for key in 0.. {
        until("a asks Redis, and knows that b can't", async || {
            check(&daemons[1], "api", "other", 0).await;
            knows().await
        })
        .await;
        let granted = exhaust(&daemons, &format!("k{key}")).await;
        // on a busy machine, the entry of b in Redis may expire meanwhile, and then b counts as gone
        if knows().await || key == 9 {
            assert!((50..=100 + SLACK).contains(&granted), "{granted}");
            break;
        }
    }
}
