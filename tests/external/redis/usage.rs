//! Plans, top-ups, imports and lists of usage while Redis decides.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, meet, start_cluster, until};
use spillgate_harness::nodes::meet_behind;
use spillgate_harness::redis_node::{ALWAYS, check, mode, outcome, start_with};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::Relay;

const LIMITS: &str = "
[[limit]]
name = \"quota\"
rate = \"100/50 years\"
accuracy = \"strict\"
[[limit.plan]]
name = \"gold\"
rate = \"1000/100 years\"
[[limit.plan]]
name = \"open\"
rate = \"unlimited\"
[[limit]]
name = \"trial\"
algorithm = \"fixed-window\"
rate = \"10/300d\"
history = 1
enforce = false
";

async fn ask(daemon: &Daemon, key: &str, plan: Option<&str>, cost: u64) -> Value {
    daemon.post("/v1/check", json!({"limit": "quota", "key": key, "plan": plan, "cost": cost})).await.unwrap()
}

async fn all_decide(daemons: &[Daemon], by: &str) {
    for daemon in daemons {
        let state = async || (mode(daemon).await, daemon.get("/v1/cluster").await["redis"]["shares"] == true);
        until(&format!("{} decides by {by}", daemon.name), async || {
            let (mode, shares) = state().await;
            mode == by && (by != "redis" || !shares)
        })
        .await;
    }
}

/// Waits until every node lists these rows: key, plan, used and extra.
async fn all_list(daemons: &[Daemon], limit: &str, expected: Value) {
    for daemon in daemons {
        until(&format!("{} lists {expected}", daemon.name), async || {
            let list = daemon.get(&format!("/v1/usage/{limit}")).await;
            let brief = |row: &Value| json!([row["key"], row["plan"], row["used"], row["extra"]]);
            let mut rows: Vec<Value> = list["usage"].as_array().unwrap().iter().map(brief).collect();
            rows.sort_by_key(Value::to_string);
            json!(rows) == expected
        })
        .await;
    }
}

#[tokio::test]
async fn a_cluster_that_always_asks_redis_lists_what_redis_has_counted() {
    let redis = Redis::start().await;
    let daemons = start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    let [a, b] = [&daemons[0], &daemons[1]];
    // a plan with another period has a count of its own, which a peek without the plan leaves alone
    assert_eq!(ask(a, "acme", Some("gold"), 600).await["remaining"], 400);
    assert_eq!(ask(b, "acme", None, 0).await["remaining"], 100);
    assert_eq!(ask(b, "acme", Some("gold"), 401).await["allowed"], false);
    // an unlimited plan and a dry run count all that they allow
    for daemon in [a, b] {
        assert_eq!(ask(daemon, "big", Some("open"), 5000).await["allowed"], true);
        assert_eq!(check(daemon, "trial", "k", 8).await["allowed"], true);
    }
    assert_eq!(b.get("/v1/keys/quota/big").await["used"], 10_000);
    assert_eq!(b.get("/v1/keys/trial/k").await["used"], 16);
    let imported = a.post("/v1/usage/quota", json!({"usage": [{"key": "new", "used": 90}]})).await.unwrap();
    assert_eq!(imported["raised"], 1);
    assert_eq!(ask(b, "new", None, 11).await["allowed"], false);
    a.client().put("/v1/usage/quota/new/extra", &json!({"tokens": 50})).await.unwrap();
    until("b has the top-up", async || ask(b, "new", None, 0).await["remaining"] == 60).await;
    assert_eq!(ask(b, "new", None, 60).await["allowed"], true);
    assert_eq!(ask(a, "new", None, 1).await["allowed"], false);
    let rows = json!([["acme", "gold", 600, 0], ["big", "open", 10_000, 0], ["new", null, 150, 50]]);
    all_list(&daemons, "quota", rows).await;
    all_list(&daemons, "trial", json!([["k", null, 16, 0]])).await;
}

/// The importing node hears of its peer's last change only after the import has asked Redis.
#[tokio::test]
async fn an_import_in_a_cluster_follows_all_that_redis_has_counted_before() {
    let (redis, mut relay) = (Redis::start().await, Relay::new(1));
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    let ([a, b], mut rows) = ([&daemons[0], &daemons[1]], Vec::new());
    for route in ["charge", "refund", "reset"] {
        ask(a, route, None, 30).await;
        all_list(&daemons, "quota", json!([&rows[..], &[json!([route, null, 30, 0])]].concat())).await;
        relay.cut("a", "b");
        let mut change = json!({"limit": "quota", "key": route, "cost": 10});
        change.as_object_mut().unwrap().retain(|name, _| name != "cost" || route != "reset");
        a.post(&format!("/v1/{route}"), change).await.unwrap();
        let asked = outcome(b, "allowed").await;
        let heal = async {
            until("the import has asked Redis", async || outcome(b, "allowed").await > asked).await;
            relay.heal();
        };
        let import = async { b.client().put(&format!("/v1/usage/quota/{route}"), &json!({"used": 58})).await };
        assert_eq!(tokio::join!(import, heal).0.unwrap()["used"], 58);
        rows.push(json!([route, null, 58, 0]));
        all_list(&daemons, "quota", json!(rows)).await;
        assert_eq!(ask(a, route, None, 0).await["remaining"], 42, "{route}");
    }
}

#[tokio::test]
async fn a_top_up_and_an_import_hold_while_redis_is_the_fallback() {
    let (redis, mut relay) = (Redis::start().await, Relay::new(1));
    let daemons = meet_behind(&mut relay, &["a", "b"], &format!("{LIMITS}{}", redis.section("timeout = \"5s\""))).await;
    let [a, b] = [&daemons[0], &daemons[1]];
    a.client().put("/v1/usage/quota/acme", &json!({"used": 90})).await.unwrap();
    a.client().put("/v1/usage/quota/acme/extra", &json!({"tokens": 50})).await.unwrap();
    all_list(&daemons, "quota", json!([["acme", null, 90, 50]])).await;
    relay.split(&["a"], &["b"]);
    all_decide(&daemons, "redis").await;
    assert_eq!(ask(b, "acme", None, 45).await["remaining"], 15);
    assert_eq!(ask(a, "acme", None, 16).await["allowed"], false);
    a.client().put("/v1/usage/quota/late", &json!({"used": 70})).await.unwrap();
    assert_eq!(ask(b, "late", None, 5).await["remaining"], 25);
    relay.heal();
    meet(&daemons).await;
    all_list(&daemons, "quota", json!([["acme", null, 135, 50], ["late", null, 75, 0]])).await;
}

#[tokio::test]
async fn nodes_that_share_only_redis_import_usage_and_reject_what_needs_a_cluster() {
    let redis = Redis::start().await;
    let limits = format!("{LIMITS}{}", redis.section(ALWAYS));
    let [a, b] = [start_with("a", &limits).await, start_with("b", &limits).await];
    ask(&a, "acme", None, 40).await;
    assert_eq!(b.client().put("/v1/usage/quota/acme", &json!({"used": 30})).await.unwrap()["used"], 40);
    assert_eq!(b.client().put("/v1/usage/quota/acme", &json!({"used": 70})).await.unwrap()["used"], 70);
    assert_eq!(a.get("/v1/keys/quota/acme").await["used"], 70);
    let client = a.client();
    let rejected = [
        client.get("/v1/usage/quota").await,
        client.get("/v1/usage/quota/acme").await,
        client.put("/v1/usage/quota/acme/extra", &json!({"tokens": 50})).await,
    ];
    for error in rejected.map(|rejected| rejected.unwrap_err().to_string()) {
        assert!(error.contains("need [cluster]"), "{error}");
    }
    assert_eq!(ask(&a, "acme", None, 0).await["remaining"], 30);
}

#[tokio::test]
async fn what_a_node_counts_after_an_import_without_redis_comes_on_top_of_the_import() {
    let redis = Redis::start().await;
    let limits = format!("{LIMITS}{}", redis.section(ALWAYS));
    let daemons = [start_with("a", &limits).await, start_with("b", &limits).await];
    let [a, b] = &daemons;
    ask(a, "acme", None, 20).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    a.client().put("/v1/usage/quota/acme", &json!({"used": 70})).await.unwrap();
    assert_eq!(ask(a, "acme", None, 5).await["remaining"], 25);
    a.post("/v1/refund", json!({"limit": "quota", "key": "acme", "cost": 2})).await.unwrap();
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    until("Redis has the import and what came after it", async || ask(b, "acme", None, 0).await["remaining"] == 27)
        .await;
}

/// The nodes report in any order. Each node imports three of the keys, so both orders occur.
#[tokio::test]
async fn what_a_peer_counts_around_an_import_without_redis_reaches_redis_once() {
    let redis = Redis::start().await;
    let daemons = start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    let keys = ["k0", "k1", "k2", "k3", "k4", "k5"];
    let all_have =
        async |used: u64| all_list(&daemons, "quota", json!(keys.map(|key| json!([key, null, used, 0])))).await;
    let change = async |route: &str, cost: u64| {
        for (key, daemon) in keys.iter().zip(daemons.iter().cycle()) {
            daemon.post(route, json!({"limit": "quota", "key": key, "cost": cost})).await.unwrap();
        }
    };
    change("/v1/charge", 20).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    change("/v1/refund", 4).await;
    all_have(16).await;
    for (key, other) in keys.iter().zip(daemons.iter().cycle().skip(1)) {
        other.client().put(&format!("/v1/usage/quota/{key}"), &json!({"used": 60})).await.unwrap();
    }
    all_have(60).await;
    change("/v1/charge", 10).await;
    all_have(70).await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    for key in keys {
        assert_eq!(ask(&daemons[0], key, None, 0).await["remaining"], 30, "{key}");
    }
}

#[tokio::test]
async fn the_same_import_at_two_nodes_without_redis_reaches_redis_once() {
    let redis = Redis::start().await;
    let daemons = start_cluster(2, &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    redis.ask::<()>(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]).await;
    all_decide(&daemons, "degraded").await;
    let keys: Vec<String> = (0..100).map(|n| format!("k{n}")).collect();
    let rows = json!({"usage": keys.iter().map(|key| json!({"key": key, "used": 40})).collect::<Vec<_>>()});
    let imports = daemons.iter().map(|daemon| daemon.post("/v1/usage/quota", rows.clone()));
    futures_util::future::try_join_all(imports).await.unwrap();
    redis.ask::<()>(&["ACL", "SETUSER", "default", "+eval", "+evalsha"]).await;
    all_decide(&daemons, "redis").await;
    for key in &keys {
        assert_eq!(ask(&daemons[0], key, None, 0).await["remaining"], 60, "{key}");
    }
}

#[tokio::test]
async fn a_plan_takes_over_the_count_that_an_earlier_version_has_kept_for_all_plans() {
    let redis = Redis::start().await;
    let daemon = start_with("a", &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    ask(&daemon, "new", Some("gold"), 600).await;
    let keys: Vec<String> = redis.ask(&["KEYS", "spillgate:spillgate:{new}:quota@*"]).await;
    redis.ask::<()>(&["RENAME", &keys[0], "spillgate:spillgate:{old}:quota"]).await;
    assert_eq!(ask(&daemon, "old", Some("gold"), 1).await["remaining"], 399);
    // a count of the limit's own period is not the plan's
    ask(&daemon, "free", None, 60).await;
    assert_eq!(ask(&daemon, "free", Some("gold"), 1).await["remaining"], 999);
}

#[tokio::test]
async fn settings_that_merge_the_counts_of_a_key_merge_them_in_redis() {
    let redis = Redis::start().await;
    let limits = format!("{LIMITS}{}", redis.section(ALWAYS));
    let single = vec![start_with("single", &limits).await];
    for daemons in [single, start_cluster(2, &limits).await] {
        all_decide(&daemons, "redis").await;
        let (daemon, path) = (&daemons[0], "/v1/limits/quota/keys/acme");
        ask(daemon, "acme", None, 50).await;
        ask(daemon, "acme", Some("gold"), 600).await;
        daemon.client().put(path, &json!({"plan": "gold"})).await.unwrap();
        assert_eq!(ask(daemon, "acme", Some("gold"), 1).await["remaining"], 349);
        daemon.post("/v1/reset", json!({"limit": "quota", "key": "acme"})).await.unwrap();
        ask(daemon, "acme", Some("gold"), 7).await;
        // the usage goes back to the plan's own count
        daemon.client().delete(path).await.unwrap();
        assert_eq!(ask(daemon, "acme", Some("gold"), 1).await["remaining"], 992);
        assert_eq!(ask(daemon, "acme", None, 1).await["remaining"], 99);
    }
}

#[tokio::test]
async fn a_lease_settles_under_its_own_plan_without_changing_the_keys_plan() {
    let redis = Redis::start().await;
    let daemon = start_with("a", &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    let lease =
        daemon.post("/v1/leases", json!({"limit": "quota", "key": "k", "plan": "gold", "cost": 60})).await.unwrap();
    ask(&daemon, "k", None, 5).await;
    daemon.post(&format!("/v1/leases/{}/settle", lease["lease"].as_str().unwrap()), json!({"cost": 20})).await.unwrap();
    assert_eq!(daemon.get("/v1/keys/quota/k").await["used"], 5);
    assert_eq!(ask(&daemon, "k", Some("gold"), 0).await["remaining"], 980);
}

#[tokio::test]
async fn a_refund_that_returns_nothing_does_not_change_the_plan_of_a_key() {
    let redis = Redis::start().await;
    let daemon = start_with("a", &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    ask(&daemon, "k", Some("gold"), 60).await;
    daemon.post("/v1/refund", json!({"limit": "quota", "key": "k", "plan": "open", "cost": 5})).await.unwrap();
    let charged = daemon.post("/v1/charge", json!({"limit": "quota", "key": "k", "cost": 10})).await.unwrap();
    assert_eq!(charged["remaining"], 930);
}

#[tokio::test]
async fn settings_at_one_node_keep_what_another_has_counted_in_redis() {
    let redis = Redis::start().await;
    let limits = format!("{LIMITS}{}", redis.section(ALWAYS));
    let [a, b] = [start_with("a", &limits).await, start_with("b", &limits).await];
    ask(&a, "k", Some("gold"), 100).await;
    ask(&b, "k", Some("gold"), 500).await;
    a.client().put("/v1/limits/quota/keys/k", &json!({"plan": "gold"})).await.unwrap();
    for daemon in [&a, &b] {
        assert_eq!(ask(daemon, "k", Some("gold"), 0).await["remaining"], 400);
    }
}

#[tokio::test]
async fn a_lease_that_a_reset_has_cancelled_does_not_lower_its_ended_period() {
    let redis = Redis::start().await;
    let limit = "[[limit]]\nname = 'short'\nalgorithm = 'fixed-window'\nrate = '1000/4s'\nhistory = 36\n";
    let daemons = start_cluster(2, &format!("{limit}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    let post = async |route: &str, body: Value| daemons[0].post(&format!("/v1/{route}"), body).await.unwrap();
    let rows = async |key: &str| daemons[1].get(&format!("/v1/usage/short/{key}")).await["usage"].take();
    let (key, cost) =
        (json!({"limit": "short", "key": "k"}), |cost| json!({"limit": "short", "key": "k", "cost": cost}));
    let is_new_period = async || post("check", cost(0)).await["remaining"] == 1000;
    // the next three requests must be in one period
    post("check", json!({"limit": "short", "key": "clock"})).await;
    until("a period begins", async || check(&daemons[0], "short", "clock", 0).await["remaining"] == 1000).await;
    let lease = post("leases", cost(100)).await["lease"].take();
    post("reset", key.clone()).await;
    post("check", cost(300)).await;
    until("the period has ended", is_new_period).await;
    post("check", cost(1)).await;
    post("reset", key).await;
    post(&format!("leases/{}/settle", lease.as_str().unwrap()), json!({"cost": 0})).await;
    let oldest = async || rows("k").await.as_array().unwrap().last().cloned().unwrap_or_default();
    until("the row is final", async || oldest().await["final"] == true).await;
    assert_eq!(oldest().await["used"], 300);
}
