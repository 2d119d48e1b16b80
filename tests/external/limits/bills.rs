//! A bill stays right through retries, changed periods and very large numbers, with and without Redis.

use serde_json::json;
use spillgate_harness::bills::{QUOTA, SETTINGS, send, tokens, with_id};
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use spillgate_harness::http1::request;
use spillgate_harness::redis_node::{ALWAYS, all_decide};
use spillgate_harness::redis_server::Redis;

/// Two clusters of three nodes. Redis decides for the second.
async fn clusters(redis: &Redis) -> [Vec<Daemon>; 2] {
    let with_redis = start_cluster(3, &(QUOTA.to_owned() + &redis.section(ALWAYS))).await;
    all_decide(&with_redis, "redis").await;
    [start_cluster(3, QUOTA).await, with_redis]
}

/// Waits until the rows of the key "k" have this usage at all nodes, in ascending order.
async fn all_list(daemons: &[Daemon], expected: &[u64]) {
    for daemon in daemons {
        until(&format!("{} lists {expected:?}", daemon.name), async || {
            let rows = daemon.get("/v1/usage/api/k").await["usage"].take();
            let mut used: Vec<u64> = rows.as_array().unwrap().iter().filter_map(|row| row["used"].as_u64()).collect();
            used.sort_unstable();
            used == expected
        })
        .await;
    }
}

#[tokio::test]
async fn a_charge_or_a_refund_with_an_idempotency_key_counts_once_at_whichever_nodes_it_arrives() {
    let redis = Redis::start().await;
    for daemons in clusters(&redis).await {
        let mut connection = daemons[0].connect().await;
        connection.send([with_id("charge", "job", 300), with_id("charge", "\"job\"", 300)].concat()).await;
        for replayed in [None, Some("true")] {
            let response = connection.response().await;
            assert_eq!(
                (response.header("idempotent-replayed"), &response.json()["remaining"]),
                (replayed, &json!(700))
            );
        }
        all_list(&daemons, &[300]).await;
        for (route, cost, used) in [("charge", 100, 400), ("refund", 30, 370)] {
            let at_once = daemons.iter().chain(&daemons).map(|daemon| send(daemon, with_id(route, route, cost)));
            assert!(futures_util::future::join_all(at_once).await.iter().all(|response| response.status == 200));
            all_list(&daemons, &[used]).await;
        }
        for other in [with_id("charge", "job", 301), with_id("refund", "job", 300)] {
            send(&daemons[1], other).await.assert_problem(422, "key-reused", &["another request"]);
        }
        for id in ["\"\"", &"x".repeat(256)] {
            assert!(send(&daemons[1], with_id("charge", id, 1)).await.text().contains("1 to 255 bytes"));
        }
        until("370 are used", async || daemons[2].check("k", 0).await["remaining"] == 630).await;
    }
}

#[tokio::test]
async fn the_usage_of_a_long_period_survives_a_switch_to_a_shorter_plan_and_back() {
    let redis = Redis::start().await;
    for daemons in clusters(&redis).await {
        daemons[0].post("/v1/charge", tokens(900)).await.unwrap();
        all_list(&daemons, &[900]).await;
        daemons[1].send("PUT", SETTINGS, json!({"plan": "short"})).await;
        assert_eq!(daemons[1].check("k", 0).await["remaining"], 10);
        assert_eq!(daemons[1].check("k", 4).await["remaining"], 6);
        all_list(&daemons, &[4, 900]).await;
        daemons[2].send("PUT", SETTINGS, json!({"plan": "gold"})).await;
        all_list(&daemons, &[904]).await;
        until("904 are used", async || daemons[0].check("k", 0).await["remaining"] == 4096).await;
    }
}

#[tokio::test]
async fn usage_is_exact_up_to_two_to_the_power_of_53() {
    let (redis, most, cost) = (Redis::start().await, 1_u64 << 53, 1_000_000_000_000);
    for daemons in clusters(&redis).await {
        daemons[0].send("PUT", SETTINGS, json!({"plan": "open"})).await;
        assert_eq!(daemons[0].send("PUT", "/v1/usage/api/k", json!({"used": most - cost - 1})).await.status, 200);
        all_list(&daemons, &[most - cost - 1]).await;
        daemons[1].post("/v1/charge", tokens(cost)).await.unwrap();
        all_list(&daemons, &[most - 1]).await;
        let rejected = daemons[0].send("PUT", "/v1/usage/api/k", json!({"used": most + 1})).await;
        assert!(rejected.status == 422 && rejected.text().contains("9007199254740992"), "{}", rejected.text());
    }
}

#[tokio::test]
async fn a_lease_with_an_idempotency_key_is_granted_once() {
    let redis = Redis::start().await;
    let concurrency = start_cluster(3, "[[limit]]\nname = 'api'\nconcurrency = 1000").await;
    for daemons in clusters(&redis).await.into_iter().chain([concurrency]) {
        let take = |n: usize| send(&daemons[n % 3], with_id("leases", "job", 100));
        let responses = futures_util::future::join_all((0..6).map(take)).await;
        let id = responses[0].json()["lease"].as_str().unwrap().to_owned();
        assert!(responses.iter().all(|response| response.json()["allowed"] == true && response.json()["cost"] == 100));
        for n in 0..3 {
            until("the lease counts once", async || take(n).await.json()["remaining"] == 900).await;
        }
        assert_eq!(take(0).await.header("idempotent-replayed"), Some("true"));
        send(&daemons[0], with_id("leases", "job", 101)).await.assert_problem(422, "key-reused", &["another request"]);
        assert_eq!(send(&daemons[0], request("DELETE", &format!("/v1/leases/{id}"), &[], b"")).await.status, 200);
        assert_eq!(take(0).await.status, 410);
    }
}
