//! Tests a Redis user with exactly the rights that the documentation lists.

use spillgate_harness::daemon::until;
use spillgate_harness::redis_node::{ALWAYS, check, outcome, start};
use spillgate_harness::redis_server::{Redis, RedisCluster};

/// The rights that docs/operating/redis-fallback.md lists for the user in `[redis]`, for one server and for a Redis Cluster.
fn documented() -> (Vec<String>, Vec<String>) {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operating/redis-fallback.md");
    let text = std::fs::read_to_string(page).unwrap().replace('\n', " ");
    let rule = |begin: &str| {
        let rest = text.split_once(begin).unwrap_or_else(|| panic!("{begin:?} is not in the page")).1;
        let rule = rest.split('`').next().unwrap();
        rule.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    (rule("ACL SETUSER spillgate on >PASSWORD "), rule("On a Redis Cluster, add `"))
}

async fn allow(redis: &Redis, rules: &[String]) {
    let words = ["ACL", "SETUSER", "spillgate", "on", ">word"];
    redis.ask::<()>(&words.into_iter().chain(rules.iter().map(String::as_str)).collect::<Vec<_>>()).await;
}

fn as_user(section: &str) -> String {
    section.replace("redis://", "redis://spillgate:word@")
}

#[tokio::test]
async fn the_documented_acl_is_enough_for_a_single_redis() {
    let redis = Redis::start().await;
    allow(&redis, &documented().0).await;
    let daemon = start("a", &as_user(&redis.section(ALWAYS))).await;
    for limit in ["token-bucket", "leaky-bucket", "fixed-window", "sliding-window"] {
        assert_eq!(check(&daemon, limit, "k", 10).await["remaining"], 50, "{limit}");
    }
    assert_eq!((outcome(&daemon, "allowed").await, outcome(&daemon, "error").await), (4, 0));
}

#[tokio::test]
async fn the_documented_acl_is_enough_for_a_redis_cluster() {
    let cluster = RedisCluster::start().await;
    let (rules, more) = documented();
    for master in &cluster.masters {
        allow(master, &[rules.clone(), more.clone()].concat()).await;
    }
    let daemon = start("a", &as_user(&cluster.section(ALWAYS))).await;
    assert_eq!(daemon.get("/v1/cluster").await["redis"]["cluster"], true);
    for key in 0..10 {
        assert_eq!(check(&daemon, "api", &format!("k{key}"), 60).await["remaining"], 40);
    }
    assert_eq!((outcome(&daemon, "allowed").await, outcome(&daemon, "error").await), (10, 0));
}

/// A figure in the reply to `INFO`, or 0.
async fn figure(redis: &Redis, name: &str) -> u64 {
    let info: String = redis.ask(&["INFO", "everything"]).await;
    let digits = info.split_once(name).and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
    digits.map_or(0, |digits| digits.parse().unwrap())
}

#[tokio::test]
async fn a_node_with_sentinels_keeps_its_connection_to_the_primary_and_sends_no_forbidden_command() {
    let primary = Redis::start().await;
    allow(&primary, &documented().0).await;
    let config = format!("sentinel monitor main 127.0.0.1 {} 1\n", primary.port);
    let sentinel = Redis::start_sentinel(&config, None, None).await;
    let url = format!("redis+sentinel://spillgate:word@127.0.0.1:{}/main", sentinel.port);
    let _daemon = start("a", &format!("[redis]\nurl = \"{url}\"\n{ALWAYS}\n")).await;
    let (connections, scripts) = ("total_connections_received:", "cmdstat_evalsha:calls=");
    let (first, before, mut own) = (figure(&primary, scripts).await, figure(&primary, connections).await, 1);
    until("the node has sent more than twenty heartbeats", async || {
        own += 1;
        figure(&primary, scripts).await >= first + 24
    })
    .await;
    assert_eq!(figure(&primary, connections).await, before + own, "only the connections of the test are new");
    assert_eq!(figure(&primary, "errorstat_NOPERM:count=").await, 0);
}

/// Each heartbeat calls `HGETALL` once.
#[tokio::test]
async fn an_idle_node_sends_little_more_than_its_heartbeats() {
    let redis = Redis::start().await;
    let _daemon = start("a", &redis.section(ALWAYS)).await;
    redis.ask::<()>(&["CONFIG", "RESETSTAT"]).await;
    until("eight scripts have run", async || figure(&redis, "cmdstat_evalsha:calls=").await >= 8).await;
    assert!(figure(&redis, "cmdstat_hgetall:calls=").await >= 7);
}
