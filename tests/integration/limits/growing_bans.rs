//! Bans whose `for` is a list.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::data_dir::keeping;
use spillgate_harness::facts::change;
use tempfile::TempDir;

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '2/s'\nban = { after = 1, for = ['2s', '1h', '7d'] }";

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
