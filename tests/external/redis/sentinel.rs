//! Real Sentinels name the primary. The nodes follow a failover under load, and no grant is lost or counted twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::redis_node::{ALWAYS, LIMITS, all_decide, check, mode, outcome, start, start_with};
use spillgate_harness::redis_server::{Redis, certificates};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::rollback::{self, CHANGES, all_have, make_changes};

const QUOTA: u64 = 1_000_000;
/// The load goes on for this long after a failover. By then the nodes have compared their totals with Redis.
const AFTERWARDS: Duration = Duration::from_secs(4);

async fn info_has(redis: &Redis, text: &str) -> bool {
    // a Sentinel closes the connections of a server that it promotes
    redis.try_ask::<String>(&redis::cmd("INFO")).await.is_ok_and(|info| info.contains(text))
}

fn monitor(primary: &Redis, quorum: usize) -> String {
    format!("sentinel monitor main 127.0.0.1 {} {quorum}\n", primary.port)
}

/// A primary, its replica, and three Sentinels that know each other.
async fn start_servers() -> (Redis, Redis, Vec<Redis>) {
    let primary = Redis::start_with(&["--repl-diskless-sync-delay", "0"], None, None).await;
    let replica = Redis::start_with(&["--replicaof", "127.0.0.1", &primary.port.to_string()], None, None).await;
    until("the replica has the data", async || info_has(&replica, "master_link_status:up").await).await;
    let timing = "sentinel down-after-milliseconds main 1500\nsentinel failover-timeout main 4000\n";
    let mut sentinels = Vec::new();
    for _ in 0..3 {
        sentinels.push(Redis::start_sentinel(&(monitor(&primary, 2) + timing), None, None).await);
    }
    for sentinel in &sentinels {
        until("the Sentinels have met", async || info_has(sentinel, "slaves=1,sentinels=3").await).await;
    }
    (primary, replica, sentinels)
}

/// Requests tokens until `stop`, and returns how many were granted.
async fn load(client: spillgate::cli::client::Client, stop: Arc<AtomicBool>) -> u64 {
    let mut granted = 0;
    while !stop.load(Relaxed) {
        let response = client.post("/v1/check", &json!({"limit": "quota", "key": "k"}), Duration::from_secs(10)).await;
        granted += u64::from(response.unwrap()["allowed"] == true);
        sleep(Duration::from_millis(2)).await;
    }
    granted
}

/// In a planned failover, the old primary goes on taking writes that the new one never gets.
async fn fail_over(is_cluster: bool, is_planned: bool) {
    let (mut primary, replica, sentinels) = start_servers().await;
    let addresses: Vec<String> = sentinels.iter().map(|sentinel| format!("127.0.0.1:{}", sentinel.port)).collect();
    let limits = format!(
        "[[limit]]\nname = \"quota\"\nrate = \"{QUOTA}/100 years\"\naccuracy = \"strict\"\n\
         [redis]\nurl = \"redis+sentinel://{}/main\"\nmode = \"always\"\ntimeout = \"500ms\"\n",
        addresses.join(",")
    );
    let daemons = match is_cluster {
        true => start_cluster(3, &limits).await,
        false => vec![start_with("a", &limits).await, start_with("b", &limits).await],
    };

    let (stop, mut callers) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for daemon in daemons.iter().chain(&daemons) {
        until("Redis decides", async || mode(daemon).await == "redis").await;
        callers.spawn(load(daemon.client(), stop.clone()));
    }
    until("there is load", async || outcome(&daemons[0], "allowed").await > 100).await;

    if is_planned {
        let fail_over = redis::cmd("SENTINEL").arg("FAILOVER").arg("main").clone();
        until("the failover begins", async || sentinels[0].try_ask::<()>(&fail_over).await.is_ok()).await;
    } else {
        primary.kill().await;
    }

    until("the replica is promoted", async || info_has(&replica, "role:master").await).await;
    let (promoted, address) = (Instant::now(), format!("\"127.0.0.1:{}\"", replica.port));
    for daemon in &daemons {
        until("the node follows", async || daemon.logged(&address) > 0 && mode(daemon).await == "redis").await;
    }
    let followed = promoted.elapsed();

    sleep(AFTERWARDS).await;
    stop.store(true, Relaxed);
    let granted: u64 = callers.join_all().await.into_iter().sum();
    println!("cluster: {is_cluster}, planned: {is_planned}: followed after {followed:.2?}, {granted} granted");
    assert_eq!(check(&daemons[0], "quota", "k", 0).await["remaining"], QUOTA - granted);
    assert_eq!(check(&daemons[1], "quota", "k", QUOTA - granted).await["allowed"], true);
    assert_eq!(check(&daemons[0], "quota", "k", 1).await["allowed"], false);
}

#[tokio::test]
async fn a_cluster_follows_when_the_primary_crashes() {
    fail_over(true, false).await;
}

#[tokio::test]
async fn a_cluster_follows_a_planned_failover() {
    fail_over(true, true).await;
}

#[tokio::test]
async fn nodes_that_share_only_redis_follow_when_the_primary_crashes() {
    fail_over(false, false).await;
}

#[tokio::test]
async fn nodes_that_share_only_redis_follow_a_planned_failover() {
    fail_over(false, true).await;
}

#[tokio::test]
async fn changes_that_only_the_old_primary_has_are_repeated_at_the_new_one() {
    let (mut primary, replica, sentinels) = start_servers().await;
    let section = format!("[redis]\nurl = \"redis+sentinel://127.0.0.1:{}/main\"\n{ALWAYS}\n", sentinels[0].port);
    let daemons = [start("a", &section).await, start("b", &section).await];
    for (key, _) in CHANGES {
        check(&daemons[0], rollback::QUOTA, key, 40).await;
    }
    until("the replica has the counts", async || replica.ask::<Vec<String>>(&["KEYS", "*{import}*"]).await.len() == 2)
        .await;
    // the replica can't log in again
    replica.ask::<()>(&["CONFIG", "SET", "masterauth", "wrong"]).await;
    primary.ask::<()>(&["CLIENT", "KILL", "TYPE", "replica"]).await;
    make_changes(&daemons).await;
    primary.kill().await;
    let address = format!("\"127.0.0.1:{}\"", replica.port);
    until("the nodes follow", async || daemons.iter().all(|daemon| daemon.logged(&address) > 0)).await;
    all_decide(&daemons, "redis").await;
    all_have(&daemons, &CHANGES).await;
}

#[tokio::test]
async fn sentinels_and_the_primary_may_have_passwords_and_tls() {
    let directory = TempDir::new().unwrap();
    let (authority, [ca, certificate, key]) = certificates(directory.path());
    let tls = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-cert-file", &ca];
    let arguments = [&tls[..], &["--tls-auth-clients", "no", "--requirepass", "hunter2"]].concat();
    let primary = Redis::start_with(&arguments, Some("hunter2"), Some(authority.clone())).await;
    let config = format!(
        "{}sentinel auth-pass main hunter2\ntls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {ca}\n\
         tls-auth-clients no\ntls-replication yes\n",
        monitor(&primary, 1)
    );
    let cases = [(None, ""), (Some("hunter2"), ""), (Some("hunter3"), "?sentinel_password=hunter3")];
    for (used, (password, parameter)) in (1..).zip(cases) {
        let config = password.map_or(config.clone(), |word| format!("{config}requirepass {word}\n"));
        let sentinel = Redis::start_sentinel(&config, password, Some(authority.clone())).await;
        let url = format!("rediss+sentinel://:hunter2@127.0.0.1:{}/main/3{parameter}", sentinel.port);
        let daemon = start("a", &format!("[redis]\nurl = \"{url}\"\n{ALWAYS}\nca_file = \"{ca}\"\n")).await;
        assert_eq!(check(&daemon, "api", "k", 1).await["remaining"], 100 - used);
        let shown = daemon.log() + &daemon.get("/v1/cluster").await.to_string();
        assert!(!shown.contains("hunter"), "{shown}");
    }
    assert!(info_has(&primary, "db3:keys=").await);
}

#[tokio::test]
async fn a_url_that_does_not_fit_its_servers_is_explained() {
    let primary = Redis::start().await;
    let sentinel = Redis::start_sentinel(&monitor(&primary, 1), None, None).await;
    for (url, error) in [
        (sentinel.url(), "is a Sentinel; write [redis] url as"),
        (format!("{}/2", sentinel.url()), "is a Sentinel; write [redis] url as"),
        (format!("redis://:word@127.0.0.1:{}", sentinel.port), "is a Sentinel; write [redis] url as"),
        (format!("redis+sentinel://127.0.0.1:{}/other", sentinel.port), "no working primary named \"other\""),
        (format!("redis+sentinel://127.0.0.1:{}/main", primary.port), "is not a Sentinel"),
    ] {
        let setup = Setup::single(&format!("{LIMITS}[redis]\nurl = \"{url}\"\n{ALWAYS}\n"));
        let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
        let says =
            async || daemon.get("/v1/cluster").await["redis"]["last_error"].as_str().is_some_and(|e| e.contains(error));
        until(error, says).await;
    }
}

#[tokio::test]
async fn a_node_leaves_a_server_that_has_become_a_replica_for_the_next_address() {
    let (old, new) = (Redis::start().await, Redis::start().await);
    let daemon = start("a", &format!("[redis]\nurl = \"{},{}\"\n{ALWAYS}\n", old.url(), new.url())).await;
    check(&daemon, "api", "k", 30).await;
    old.ask::<()>(&["REPLICAOF", "127.0.0.1", &new.port.to_string()]).await;
    until("the new primary has the count", async || new.used("k", "api").await.round() == 30.0).await;
    until("Redis decides", async || mode(&daemon).await == "redis").await;
    assert_eq!(check(&daemon, "api", "k", 30).await["remaining"], 40);
}
