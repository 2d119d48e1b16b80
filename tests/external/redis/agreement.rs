//! A cluster holds the truth, and Redis takes its counts. Redis keeps the tokens that the cluster can't know.

use std::process::Command;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::nodes::{meet_behind, member};
use spillgate_harness::redis_node::{ALWAYS, LIMITS, all_decide, check, start};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::Relay;
use tempfile::TempDir;

use super::rollback::{QUOTA, all_have};

/// For `[cluster]`. A node that stalls on a busy machine would count as cut off, and Redis keeps the counts of such a node.
pub const LONG_STALE_AFTER: &str = "stale_after = \"2s\"";
pub const SLOW_LIMITS: [&str; 6] =
    ["token-bucket", "leaky-bucket", "fixed-window", "sliding-window", "expiring-counter", "calendar-window"];

pub async fn cluster_with(redis: &Redis) -> Vec<Daemon> {
    cluster_of_size(redis, "").await
}

/// `max_keys` is a line for `[node]`.
async fn cluster_of_size(redis: &Redis, max_keys: &str) -> Vec<Daemon> {
    let (directory, mut daemons) = (Arc::new(TempDir::new().unwrap()), Vec::<Daemon>::new());
    for name in ["a", "b"] {
        let seeds = daemons.iter().map(|daemon| daemon.cluster.unwrap().to_string()).collect();
        let mut setup = member(&directory, name, &format!("{LIMITS}{}", redis.section(ALWAYS)));
        (setup.node, setup.cluster) = (max_keys.to_owned(), LONG_STALE_AFTER.to_owned());
        // under the default name, the cluster has the same keys in Redis as a node without one
        daemons.push(Daemon::start(&directory, Setup { cluster_name: "spillgate".to_owned(), seeds, ..setup }).await);
    }
    meet(&daemons).await;
    all_decide(&daemons, "redis").await;
    daemons
}

/// Changes a count in Redis from the number `from` to `to`, as a lost write would.
async fn falsify(redis: &Redis, (limit, key): (&str, &str), from: &str, to: &str) {
    let names: Vec<String> = redis.ask(&["KEYS", &format!("spillgate:*:{{{key}}}:{limit}")]).await;
    let text: String = redis.ask(&["GET", &names[0]]).await;
    let words: Vec<&str> = text.split(' ').map(|word| if word == from { to } else { word }).collect();
    assert_ne!(words.join(" "), text);
    redis.ask::<()>(&["SET", &names[0], &words.join(" "), "KEEPTTL"]).await;
}

/// Waits until Redis has lowered the count of a new key. By then it would have lowered those of the earlier keys too.
async fn await_agreement(redis: &Redis, daemons: &[Daemon]) {
    check(&daemons[0], QUOTA, "witness", 20).await;
    // a node that has just stopped may have kept the count from belonging to the cluster at first
    falsify(redis, (QUOTA, "witness"), "20", "10").await;
    all_have(daemons, &[("witness", 40)]).await;
    falsify(redis, (QUOTA, "witness"), "20", "50").await;
    all_have(daemons, &[("witness", 40)]).await;
}

async fn billed(daemon: &Daemon) -> u64 {
    let list = daemon.get(&format!("/v1/usage/{QUOTA}")).await;
    list["usage"].as_array().unwrap().iter().map(|row| row["used"].as_u64().unwrap()).sum()
}

#[tokio::test]
async fn a_wrong_count_in_redis_is_corrected_to_that_of_the_cluster() {
    let redis = Redis::start().await;
    let daemons = cluster_with(&redis).await;
    let counts = SLOW_LIMITS.map(|limit| ["50", "21", "19", "5"].map(|wrong| (limit, wrong))).concat();
    for (limit, wrong) in &counts {
        check(&daemons[0], limit, wrong, 20).await;
        falsify(&redis, (limit, wrong), "20", wrong).await;
    }
    for (limit, wrong) in counts {
        let is_right = async || check(&daemons[1], limit, wrong, 0).await["remaining"] == 40;
        until(&format!("{wrong} under {limit} has become 20"), is_right).await;
    }
}

#[tokio::test]
async fn a_refund_during_an_outage_counts_although_its_node_has_restarted() {
    let mut redis = Redis::start().await;
    let mut daemons = cluster_with(&redis).await;
    let refunds = [("token-bucket", "all", 50), (QUOTA, "k", 45)];
    for (limit, key, _) in refunds {
        check(&daemons[1], limit, key, 50).await;
    }
    redis.ask::<()>(&["SAVE"]).await;
    redis.kill().await;
    all_decide(&daemons, "degraded").await;
    for (limit, key, cost) in refunds {
        daemons[1].post("/v1/refund", json!({"limit": limit, "key": key, "cost": cost})).await.unwrap();
    }
    let mut refunding = daemons.pop().unwrap();
    refunding.stop().await;
    redis.start_again().await;
    daemons.push(refunding.restart().await);
    meet(&daemons).await;
    all_decide(&daemons, "redis").await;
    all_have(&daemons, &[("k", 55)]).await;
    // the restarted node has copied no entry for a key without usage
    until("all is refunded", async || check(&daemons[1], "token-bucket", "all", 0).await["remaining"] == 60).await;
}

#[tokio::test]
async fn the_counts_of_evicted_keys_stay_after_the_nodes_have_restarted() {
    const KEYS: u64 = 1100;
    let redis = Redis::start().await;
    let mut daemons = cluster_of_size(&redis, "max_keys = 1000").await;
    for key in 0..KEYS {
        check(&daemons[0], "token-bucket", &key.to_string(), 20).await;
    }
    let is_noted = async || redis.ask::<bool>(&["HEXISTS", "spillgate:spillgate:nodes", "(evicted)"]).await;
    until("Redis has heard of the evictions", is_noted).await;
    for _ in 0..daemons.len() {
        let mut daemon = daemons.remove(0);
        daemon.stop().await;
        daemon.setup.node.clear();
        daemons.push(daemon.restart().await);
        meet(&daemons).await;
    }
    all_decide(&daemons, "redis").await;
    await_agreement(&redis, &daemons).await;
    for key in 0..KEYS {
        assert_eq!(check(&daemons[0], "token-bucket", &key.to_string(), 0).await["remaining"], 40, "{key}");
    }
}

#[tokio::test]
async fn the_counts_of_an_earlier_cluster_and_of_a_node_outside_the_cluster_stay() {
    let redis = Redis::start().await;
    let earlier = cluster_with(&redis).await;
    check(&earlier[0], QUOTA, "earlier", 30).await;
    drop(earlier);
    let daemons = cluster_with(&redis).await;
    for key in ["earlier", "outside"] {
        check(&daemons[0], QUOTA, key, 5).await;
    }
    let mut outsider = start("outsider", &redis.section(ALWAYS)).await;
    check(&outsider, QUOTA, "outside", 30).await;
    outsider.stop().await;
    await_agreement(&redis, &daemons).await;
    for key in ["earlier", "outside"] {
        assert_eq!(check(&daemons[1], QUOTA, key, 0).await["remaining"], 25, "{key}");
    }
}

#[tokio::test]
async fn the_counts_of_another_cluster_with_the_same_names_stay() {
    let redis = Redis::start().await;
    let (one, other) = (cluster_with(&redis).await, cluster_with(&redis).await);
    check(&one[0], QUOTA, "k", 5).await;
    check(&other[0], QUOTA, "k", 30).await;
    drop(other);
    await_agreement(&redis, &one).await;
    assert_eq!(check(&one[1], QUOTA, "k", 0).await["remaining"], 25);
}

#[tokio::test]
async fn the_counts_of_a_node_that_dies_while_it_is_cut_off_stay() {
    let (redis, mut relay) = (Redis::start().await, Relay::new(1));
    let mut daemons = meet_behind(&mut relay, &["a", "b"], &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    all_decide(&daemons, "redis").await;
    check(&daemons[0], QUOTA, "k", 5).await;
    relay.split(&["a"], &["b"]);
    let mut cut_off = daemons.pop().unwrap();
    until("b does not hear a", async || cut_off.peers("alive").await.is_empty()).await;
    // a node looks at its peers every 50 ms. From then on, a grant makes the count of a new key belong to no cluster
    let mut tries = 0;
    until("b knows that it is cut off", async || {
        tries += 1;
        check(&cut_off, QUOTA, &format!("try{tries}"), 1).await;
        let notes = format!("spillgate:test:notes{{try{tries}}}:{QUOTA}");
        redis.ask::<String>(&["HGET", &notes, "notes"]).await.split(' ').nth(8) == Some("0")
    })
    .await;
    check(&cut_off, QUOTA, "k", 30).await;
    cut_off.kill().await;
    relay.heal();
    let restarted = cut_off.restart().await;
    relay.place("b", restarted.cluster.unwrap());
    daemons.push(restarted);
    meet(&daemons).await;
    await_agreement(&redis, &daemons).await;
    assert_eq!(check(&daemons[0], QUOTA, "k", 0).await["remaining"], 25);
}

#[tokio::test]
async fn a_count_whose_short_notes_show_a_recent_refund_is_not_raised() {
    let redis = Redis::start().await;
    let daemons = cluster_with(&redis).await;
    check(&daemons[0], QUOTA, "k", 50).await;
    await_agreement(&redis, &daemons).await;
    // notes of seven numbers, for a refund that the peers have yet to hear of; the time lies ahead, so that it stays recent
    let ahead = (redis.ask::<(u64, u64)>(&["TIME"]).await.0 + 600) * 1_000_000;
    let notes = format!("spillgate:spillgate:notes{{k}}:{QUOTA}");
    assert_eq!(redis.ask::<u64>(&["HSET", &notes, "notes", &format!("{ahead} 0 0 0 0 0 {ahead}")]).await, 0);
    falsify(&redis, (QUOTA, "k"), "50", "0").await;
    assert_eq!(check(&daemons[1], QUOTA, "k", 1).await["remaining"], 59);
}

#[tokio::test]
async fn a_lease_is_billed_at_its_cost_although_redis_has_lost_its_estimate() {
    let redis = Redis::start().await;
    let daemons = cluster_with(&redis).await;
    check(&daemons[0], QUOTA, "k", 1).await;
    let leased = daemons[0].post("/v1/leases", json!({"limit": QUOTA, "key": "k", "cost": 50})).await.unwrap();
    falsify(&redis, (QUOTA, "k"), "51", "1").await;
    let route = format!("/v1/leases/{}/settle", leased["lease"].as_str().unwrap());
    daemons[0].post(&route, json!({"cost": 10})).await.unwrap();
    until("both nodes bill 11", async || billed(&daemons[0]).await == 11 && billed(&daemons[1]).await == 11).await;
    all_have(&daemons, &[("k", 49)]).await;
}

#[tokio::test]
async fn the_period_after_a_new_billing_day_begins_at_zero() {
    let seconds = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let redis = Redis::start().await;
    // no cluster, whose count would mend that of Redis
    let daemon = start("a", &redis.section(ALWAYS)).await;
    check(&daemon, QUOTA, "k", 50).await;
    let begins = seconds() + 5;
    let date = Command::new("date").args(["-u", "-d", &format!("@{begins}"), "+%FT%T"]).output().unwrap();
    let starts = String::from_utf8(date.stdout).unwrap().trim().to_owned();
    daemon.client().put(&format!("/v1/limits/{QUOTA}/keys/k"), &json!({"starts": starts})).await.unwrap();
    assert!(seconds() < begins, "the change has come too late");
    until("the new period has begun", async || seconds() > begins).await;
    assert_eq!(check(&daemon, QUOTA, "k", 10).await["remaining"], 50);
}
