//! What the users of the other nodes get while one node is dead.

use std::time::Instant;

use futures_util::future::join_all;
use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster_with, until};

const LIMITS: &str = "
[[limit]]
name = 'api'
rate = '300/365d'
[[limit]]
name = 'own'
rate = '300/365d'
on_partition = 'share'
[[limit]]
name = 'strict'
rate = '300/365d'
accuracy = 'strict'
[[limit]]
name = 'quota'
rate = '300/50 years'
[[limit]]
name = 'jobs'
concurrency = 300
[[limit]]
name = 'hourly'
rate = '60/h'
";

async fn start(nodes: usize, on_partition: Option<&str>) -> Vec<Daemon> {
    let setting = on_partition.map(|choice| format!("on_partition = '{choice}'")).unwrap_or_default();
    let cluster = format!("forget_after = '1h'\n{setting}");
    start_cluster_with(nodes, &Setup { cluster, ..Setup::single(LIMITS) }).await
}

fn sent_limit() -> Value {
    json!({"name": "shop", "rate": "300/365d", "algorithm": "expiring-counter"})
}

async fn ask(daemon: &Daemon, path: &str, limit: &Value, cost: u64) -> Value {
    daemon.post(path, json!({"limit": limit, "key": "ann", "cost": cost})).await.unwrap()
}

/// A configured limit and one that the request defines. Each has 60 tokens, and refills one a minute.
fn hourly_limits() -> [Value; 2] {
    [json!("hourly"), json!({"name": "sent", "rate": "60/h"})]
}

async fn check(daemon: &Daemon, limit: &Value, key: &str, cost: u64) -> Value {
    daemon.post("/v1/check", json!({"limit": limit, "key": key, "cost": cost})).await.unwrap()
}

/// Kills the last node, and waits until each of the others can get all tokens of a new key.
async fn kill_one(daemons: &mut Vec<Daemon>) {
    daemons.pop().unwrap().kill().await;

    let mut keys = (0..).map(|n| format!("new-{n}"));
    for daemon in daemons {
        let has_all = async || check(daemon, &json!("hourly"), &keys.next().unwrap(), 60).await["allowed"] == true;
        until("the living nodes have taken over", has_all).await;
    }
}

#[tokio::test]
async fn by_default_a_busy_user_of_a_dead_node_is_served_at_a_survivor() {
    let mut daemons = start(3, None).await;
    for limit in hourly_limits() {
        // more than a share, so the node borrows
        until("ann is served", async || check(&daemons[2], &limit, "ann", 40).await["allowed"] == true).await;
        for daemon in &daemons[..2] {
            let knows = async || check(daemon, &limit, "ann", 0).await["remaining"].as_u64() < Some(30);
            until("the peers know of the grant", knows).await;
        }
    }

    kill_one(&mut daemons).await;
    for limit in hourly_limits() {
        until("ann gets the rest", async || check(&daemons[0], &limit, "ann", 20).await["allowed"] == true).await;
        assert_eq!(check(&daemons[0], &limit, "ann", 10).await["allowed"], false, "{limit}");
    }
}

#[tokio::test]
async fn by_default_a_flood_at_all_survivors_gets_the_limit_and_no_more() {
    let mut daemons = start(4, None).await;
    kill_one(&mut daemons).await;

    for limit in hourly_limits() {
        let begun = Instant::now();
        let mut granted = 0;
        until("the flood has used the limit up", async || {
            let checks = daemons.iter().cycle().take(180).map(|daemon| check(daemon, &limit, "bot", 1));
            let allowed = join_all(checks).await.iter().filter(|decision| decision["allowed"] == true).count();
            granted += allowed as u64;
            granted >= 60 && allowed == 0
        })
        .await;

        // `bounded` may add 5 % if a peer responds late
        let promised = 63 + begun.elapsed().as_secs() / 60;
        assert!(granted <= promised, "{limit}: {granted}");
    }
}

#[tokio::test]
async fn by_default_a_limit_that_refills_slowly_keeps_the_dead_nodes_share() {
    let mut daemons = start(3, None).await;
    kill_one(&mut daemons).await;

    for limit in [json!("api"), sent_limit()] {
        assert_eq!(ask(&daemons[0], "/v1/check", &limit, 300).await["allowed"], false, "{limit}");
    }
}

#[tokio::test]
async fn the_clusters_default_reaches_sent_limits_and_spares_exact_ones() {
    let mut daemons = start(3, Some("continue")).await;
    daemons[2].kill().await;

    for limit in [json!("api"), sent_limit()] {
        until("all tokens are granted", async || ask(&daemons[0], "/v1/check", &limit, 300).await["allowed"] == true)
            .await;
    }
    for limit in ["own", "strict", "quota", "jobs"] {
        assert_eq!(ask(&daemons[0], "/v1/leases", &json!(limit), 300).await["allowed"], false, "{limit}");
    }
}

#[tokio::test]
async fn a_dead_seed_has_one_finding_and_stays_in_the_status() {
    let mut daemons =
        start_cluster_with(3, &Setup { cluster: "forget_after = '8s'".to_owned(), ..Setup::single(LIMITS) }).await;
    let health = async |daemon: &Daemon| daemon.get("/v1/cluster").await["health"].take();
    until("b has noted its peers", async || health(&daemons[1]).await["members_changed_ms"].as_u64() > Some(1500))
        .await;

    daemons[0].kill().await;
    let survivor = &daemons[1];
    let is_forgotten = async || {
        let health = health(survivor).await;
        health["seeds"][0]["state"] == "silent" && health["members_away"] == json!([daemons[0].name])
    };
    until("the seed is silent, and its node is forgotten", is_forgotten).await;

    let findings = survivor.get("/v1/doctor").await["findings"].take();
    let checks = findings.as_array().unwrap().iter().map(|finding| finding["check"].as_str().unwrap());
    assert_eq!(Vec::from_iter(checks.filter(|check| ["peers", "seeds"].contains(check))), ["peers"], "{findings}");

    let status = survivor.command("status").await.good();
    let is_vanished = |line: &str| line.split_whitespace().take(2).eq([daemons[0].name.as_str(), "vanished"]);
    assert!(status.lines().any(is_vanished), "{status}");
}

#[tokio::test]
async fn a_limit_that_is_set_goes_on_inheriting_until_it_chooses() {
    let daemons = start(2, None).await;
    for (options, expected) in [
        ("", "continue"),
        (" --accuracy strict", "share"),
        (" --accuracy bounded", "continue"),
        (" --on-partition continue", "continue"),
        (" --accuracy strict", "continue"),
        (" --accuracy bounded --on-partition Share", "share"),
        ("", "share"),
    ] {
        let printed = daemons[0].command(&format!("limit set api 5/s --json{options}")).await.good();
        let response: Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(response["on_partition"], expected, "{options}");
    }
}

#[tokio::test]
async fn nodes_report_that_their_defaults_differ() {
    for (own, others) in [(Some("share"), "continue"), (None, "continue"), (None, "share")] {
        let mut daemons = start(2, own).await;
        let mut other = daemons.remove(1);
        other.stop().await;
        other.setup.variables.push(("SPILLGATE_ON_PARTITION".into(), others.into()));
        let _other = other.restart().await;

        let is_named = async || daemons[0].command("doctor").await.out.contains("[cluster] on_partition");
        until("doctor names it", is_named).await;
    }
}

#[tokio::test]
async fn a_count_takes_nothing_if_only_a_dead_node_has_the_tokens() {
    let mut daemons = start(3, Some("share")).await;
    let mut dead = daemons.remove(2);
    dead.kill().await;

    let denial = ask(&daemons[0], "/v1/count", &sent_limit(), 300).await;
    assert_eq!([&denial["allowed"], &denial["counted"], &denial["used"]], [&json!(false), &json!(false), &json!(0)]);

    daemons.push(dead.restart().await);
    meet(&daemons).await;
    until("ann has all tokens", async || ask(&daemons[0], "/v1/count", &sent_limit(), 300).await["allowed"] == true)
        .await;
    assert_eq!(ask(&daemons[0], "/v1/count", &sent_limit(), 100).await["used"], 400);
}

/// Such a store compares the count with a limit that the node does not know.
#[tokio::test]
async fn a_plain_counter_of_a_store_counts_in_a_partition() {
    let mut daemons = start(2, Some("deny")).await;
    daemons[1].kill().await;
    until("the peer is silent", async || daemons[0].check("k", 1).await["reason"] == "partition").await;

    let counter = json!({"name": "express", "rate": "1/365d", "algorithm": "expiring-counter", "accuracy": "gossip"});
    for used in 1..4 {
        assert_eq!(ask(&daemons[0], "/v1/count", &counter, 1).await["used"], used);
    }
}
