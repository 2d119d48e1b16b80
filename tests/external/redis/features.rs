//! Bans, leases and joining nodes while Redis decides.

use serde_json::json;
use spillgate_harness::daemon::until;
use spillgate_harness::nodes::joining_with;
use spillgate_harness::redis_node::{ALWAYS, start_with};
use spillgate_harness::redis_server::Redis;

#[tokio::test]
async fn a_ban_holds_while_redis_decides() {
    let redis = Redis::start().await;
    let limit = "[[limit]]\nname = 'api'\nrate = '6/100 years'\nconfirm_wait = '5s'\nban = { after = 3, for = '1h' }\n";
    let daemon = start_with("a", &format!("{limit}{}", redis.section(ALWAYS))).await;

    daemon.check("k", 5).await;
    for _ in 0..3 {
        assert_eq!(daemon.check("k", 2).await["reason"], "over_limit");
    }
    assert_eq!(daemon.check("k", 1).await["reason"], "banned");
}

#[tokio::test]
async fn redis_decides_a_reservation_and_hears_of_its_settlement() {
    let redis = Redis::start().await;
    let quota = "[[limit]]\nname = 'api'\nalgorithm = 'fixed-window'\nrate = '1000/3650d'\naccuracy = 'strict'\n\
                 lease_ttl = '10m'\nconfirm_wait = '10s'\n";
    let limits = format!("{quota}{}", redis.section(ALWAYS));
    let a = start_with("a", &limits).await;
    let b = start_with("b", &limits).await;

    let lease = a.post("/v1/leases", json!({"limit": "api", "key": "k", "cost": 900})).await.unwrap();
    let denied = b.post("/v1/leases", json!({"limit": "api", "key": "k", "cost": 101})).await.unwrap();
    assert_eq!(denied["allowed"], false);

    let settle = format!("/v1/leases/{}/settle", lease["lease"].as_str().unwrap());
    for _ in 0..2 {
        a.post(&settle, json!({"cost": 250})).await.unwrap();
    }
    until("the other sees it", async || b.check("k", 0).await["remaining"] == 750).await;

    let rejected = a.send("PUT", "/v1/limits/jobs", json!({"concurrency": 2})).await;
    rejected.assert_problem(422, "invalid-value", &["Redis keeps no leases"]);
}

#[tokio::test]
async fn a_joining_node_is_unavailable_even_if_redis_is_up() {
    let redis = Redis::start().await;
    let limits = "[[limit]]\nname = 'api'\nrate = '1/h'\nburst = 100\n[[limit]]\nname = 'closed'\nrate = '0/s'\n";
    let (daemon, _relay) = joining_with(&format!("{limits}[redis]\nurl = '{}'\nmode = 'always'", redis.url())).await;
    until("Redis is up", async || daemon.get("/v1/cluster").await["redis"]["state"] == "up").await;
    let token = json!({"limit": "api", "key": "k", "cost": 1});
    for path in ["/v1/check", "/v1/count", "/v1/leases", "/v1/charge", "/v1/refund"] {
        daemon.post_raw(path, token.to_string()).await.assert_problem(503, "unavailable", &[]);
    }
    for mode in ["all", "each"] {
        let batch = json!({"mode": mode, "checks": [token, {"limit": "closed", "key": "k"}]});
        daemon.post_raw("/v1/checks", batch.to_string()).await.assert_problem(503, "unavailable", &[]);
    }
}

#[tokio::test]
async fn denials_and_limit_off_work_with_redis_and_warn_that_they_cover_one_node() {
    let redis = Redis::start().await;
    let daemon = start_with("a", &redis.section(ALWAYS)).await;
    let check = json!({"limit": {"name": "shop", "rate": "1/h"}, "key": "k"});
    let is_allowed = async || daemon.try_check(check.clone()).await["allowed"] == true;
    assert_eq!([is_allowed().await, is_allowed().await], [true, false]);

    let printed = daemon.command("denials k").await.good();
    assert!(printed.contains("over_limit") && printed.contains("this node only"), "{printed}");
    assert!(daemon.command("limit off shop").await.err.contains("this node only"));
    assert!(is_allowed().await);

    for command in ["limit on shop", "ban delete shop k", "reset shop k"] {
        daemon.command(command).await.assert_fails(0, &["this node only"]);
    }
    assert_eq!([is_allowed().await, is_allowed().await], [true, false]);
}
