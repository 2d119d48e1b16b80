//! Bans whose `for` is a list.

use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::data_dir::keeping;
use spillgate_harness::facts::change;
use tempfile::TempDir;

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '2/s'\nban = { after = 1, for = ['2s', '1h', '7d'] }";

const LOGINS: &str = "[[limit]]\nname = 'api'\nrate = '2/d'\nburst = 2\nalgorithm = 'token-bucket'\n\
    ban = { after = 1, for = ['2s', '4h'] }\n[[limit.plan]]\nname = 'pro'\nrate = '6/h'\nburst = 2\n\
    [[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['text:k'], status = 401 }]";

/// Sends requests to all nodes until each has banned the key, and returns that ban.
async fn provoke_ban(nodes: &[Daemon]) -> Value {
    until("all nodes have banned the key", async || {
        let mut is_banned = true;
        for node in nodes {
            is_banned &= node.check("k", 1).await["reason"] == "banned";
        }
        is_banned
    })
    .await;
    nodes[0].get("/v1/bans").await["bans"][0].take()
}

async fn await_end_of_ban(nodes: &[Daemon]) {
    for node in nodes {
        until("the ban has ended", async || node.get("/v1/bans").await["bans"] == json!([])).await;
    }
}

#[tokio::test]
async fn each_ban_takes_the_next_time_and_a_reset_or_a_deletion_forgives() {
    let nodes = start_cluster(3, LIMITS).await;
    for pardon in ["reset api k", "ban delete api k"] {
        assert_eq!(provoke_ban(&nodes).await["step"], 1);
        await_end_of_ban(&nodes).await;

        let second = provoke_ban(&nodes).await;
        assert_eq!([&second["step"], &second["automatic"]], [&json!(2), &json!(true)]);
        assert!((3_000_000..=3_600_000).contains(&second["ends_in_ms"].as_u64().unwrap()), "{second}");
        assert!(nodes[2].command("ban list").await.good().contains("(automatic, step 2)"));

        nodes[1].command(pardon).await.good();
        await_end_of_ban(&nodes).await;
    }
    assert_eq!(provoke_ban(&nodes).await["step"], 1);
}

#[tokio::test]
async fn a_step_survives_a_restart_and_a_ban_by_hand_is_none() {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = Setup { node: keeping(&directory, "a").node, ..Setup::single(LIMITS) };
    let mut nodes = vec![Daemon::start(&directory, setup).await];
    provoke_ban(&nodes).await;
    await_end_of_ban(&nodes).await;

    let by_hand = change(&nodes[0], "PUT", "/v1/bans/api/k", json!({"for": "1s"})).await;
    assert_eq!([&by_hand["automatic"], &by_hand["step"]], [&json!(false), &Value::Null]);
    nodes[0].stop().await;
    let nodes = [nodes.remove(0).restart().await];
    await_end_of_ban(&nodes).await;

    assert_eq!(provoke_ban(&nodes).await["step"], 2);
}

#[tokio::test]
async fn a_key_is_not_banned_again_for_the_same_tokens_but_for_those_of_a_higher_rate() {
    let nodes = [Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(&LIMITS.replace("2/s", "2/h"))).await];
    provoke_ban(&nodes).await;
    await_end_of_ban(&nodes).await;
    for _ in 0..3 {
        assert_eq!(nodes[0].check("k", 1).await["reason"], "over_limit");
    }

    nodes[0].command("limit set api 2/s").await.good();

    assert_eq!(provoke_ban(&nodes).await["step"], 2);
}

#[tokio::test]
async fn a_limit_that_is_set_or_sent_back_over_the_api_keeps_its_list_at_all_nodes() {
    let nodes = start_cluster(2, LIMITS).await;
    let in_file = json!({"after": 1, "for": "2s", "then": ["1h", "7d"], "forget": "7d"});
    assert_eq!(nodes[0].get("/v1/limits").await["limits"][0]["ban"], in_file);

    nodes[0].command("limit set api 3/s").await.good();
    change(
        &nodes[0],
        "PUT",
        "/v1/limits/new",
        json!({"rate": "1/s", "ban": {"after": 2, "for": ["1m", "5m"], "then": ["1h"]}}),
    )
    .await;

    let set = json!({"after": 2, "for": "1m", "then": ["5m"], "forget": "5m"});
    until("the other node has both", async || {
        let all = nodes[1].get("/v1/limits").await["limits"].take();
        all[0]["rate"] == "3/s" && all[0]["ban"] == in_file && all[1]["ban"] == set
    })
    .await;
}

#[tokio::test]
async fn the_bans_of_a_concurrency_limit_grow_with_and_without_peers() {
    let limits = LIMITS.replace("rate = '2/s'", "concurrency = 1\nlease_ttl = '1s'");
    for size in [1, 3] {
        let nodes = match size {
            1 => vec![Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(&limits)).await],
            _ => start_cluster(size, &limits).await,
        };

        until("the key has its second ban", async || {
            nodes[0].send("POST", "/v1/leases", json!({"limit": "api", "key": "k"})).await;
            nodes[0].get("/v1/bans").await["bans"][0]["step"] == 2
        })
        .await;
    }
}

/// Plays a gateway before a login. Returns whether the request has reached the application.
async fn log_in(node: &Daemon, is_correct: bool) -> bool {
    let headers = [("spillgate-reports", "1")];
    let is_allowed = node.allowed("web", &headers).await == 200;
    if is_allowed && !is_correct {
        assert_eq!(node.connect().await.ask("GET", "/v1/report/web/401", &headers, b"").await.status, 200);
    }
    is_allowed
}

/// Gives the limit another rate in the node's file.
fn with_rate_in_file(mut node: Daemon, rate: &str) -> Daemon {
    node.setup.limits = LOGINS.replace("2/d", rate);
    std::fs::write(node.directory.path().join("a.toml"), node.setup.config()).unwrap();
    node
}

/// Makes one change: a reload or a restart with a rate, or else a command.
async fn make_change(mut node: Daemon, change: &str) -> Daemon {
    match change.split_once(' ').unwrap() {
        ("reload", rate) => {
            node = with_rate_in_file(node, rate);
            node.post("/v1/reload", json!({})).await.unwrap();
        }
        ("restart", rate) => {
            node.stop().await;
            node = with_rate_in_file(node, rate).restart().await;
        }
        _ => node.command(change).await.assert_fails(0, &[]),
    }
    node
}

async fn assert_only_a_wrong_password_raises_the_ban_after(changes: &[&str]) {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = Setup { node: keeping(&directory, "a").node, ..Setup::single(LOGINS) };
    let mut node = Daemon::start(&directory, setup).await;
    until("the key is denied", async || !log_in(&node, false).await).await;
    await_end_of_ban(std::slice::from_ref(&node)).await;

    for change in changes {
        node = make_change(node, change).await;
    }
    for _ in 0..3 {
        assert!(!log_in(&node, true).await, "the key is still empty after {changes:?}");
        assert_eq!(node.get("/v1/bans").await["bans"], json!([]), "{changes:?}");
    }

    node.command("key set api k --rate 1/s --burst 1").await.assert_fails(0, &[]);
    until("a wrong password reaches the application", async || log_in(&node, false).await).await;
    until("the key is denied", async || !log_in(&node, false).await).await;
    assert_eq!(node.get("/v1/bans").await["bans"][0]["step"], 2, "{changes:?}");
}

#[tokio::test]
async fn a_correct_password_raises_no_ended_ban_after_a_change_of_the_rate() {
    let all = [
        &["reload 6/h"][..],
        &["reload 1/d"],
        &["limit set api 6/h --burst 2"],
        &["key set api k --rate 6/h --burst 2"],
        &["key set api k --plan pro"],
        &["reload 6/h", "reload 2/d"],
        &["key set api k --plan pro", "key delete api k"],
        &["restart 6/h"],
        &["restart 6/h", "restart 2/d"],
    ];
    join_all(all.map(assert_only_a_wrong_password_raises_the_ban_after)).await;
}
