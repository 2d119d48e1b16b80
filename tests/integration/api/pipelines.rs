//! While a request waits for tokens, the later ones of its connection are decided, unless they are for its key.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::http1::{check_bytes, request};
use spillgate_harness::pipeline::{Commands, bodies, post};
use tempfile::TempDir;

/// A token comes every 50 s, so a request may wait for it, and no test does.
const LIMITS: &str = "[resp]\nlisten = \"127.0.0.1:0\"\n[[limit]]\nname = \"api\"\nrate = \"1/50s\"\nburst = 10\n\
    [[limit.plan]]\nname = \"gold\"\nrate = \"1/50s\"\nburst = 10\n";

/// Starts a daemon at which the key `empty` has no tokens.
async fn start() -> Daemon {
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(LIMITS)).await;
    assert_eq!(daemon.check("empty", 10).await["allowed"], true);
    daemon
}

fn waiting_check(key: &str) -> Vec<u8> {
    post("/v1/check", &json!({"limit": "api", "key": key, "wait_ms": 60_000}))
}

async fn until_waiting(daemon: &Daemon, key: &str, n: usize) {
    let path = format!("/v1/keys/api/{key}");
    until(&format!("{n} requests wait for {key}"), async || daemon.get(&path).await["waiting"] == n).await;
}

async fn until_left(daemon: &Daemon, key: &str, n: u64) {
    until(&format!("{key} has {n} tokens"), async || daemon.check(key, 0).await["remaining"] == n).await;
}

async fn refund(daemon: &Daemon, key: &str, cost: u64) {
    daemon.post("/v1/refund", json!({"limit": "api", "key": key, "cost": cost})).await.unwrap();
}

#[tokio::test]
async fn requests_for_other_keys_pass_a_waiting_one_and_those_for_its_key_do_not() {
    let daemon = start().await;
    let mut connection = daemon.connect().await;
    connection.send([waiting_check("empty"), waiting_check("empty")].concat()).await;
    until_waiting(&daemon, "empty", 2).await;
    let later = [
        post("/v1/charge", &json!({"limit": "api", "key": "empty", "cost": 3, "plan": "gold"})),
        post("/v1/reset", &json!({"limit": "api", "key": "empty"})),
        post("/v1/checks", &json!({"checks": [{"limit": "api", "key": "both"}, {"limit": "api", "key": "empty"}]})),
        check_bytes("both"),
        post("/v1/count", &json!({"limit": "api", "key": "other", "cost": 4})),
        post("/v1/refund", &json!({"limit": "api", "key": "other", "cost": 1})),
        check_bytes("other"),
        check_bytes("last"),
    ];
    connection.send(later.concat()).await;
    until_left(&daemon, "last", 9).await;
    assert_eq!(daemon.check("other", 0).await["remaining"], 6);
    assert_eq!(daemon.check("both", 0).await["remaining"], 10);
    // each response is sent as soon as those before it are
    for _ in 0..2 {
        refund(&daemon, "empty", 1).await;
        assert_eq!(connection.response().await.json()["allowed"], true);
    }
    let mut responses = bodies(&mut connection, later.len()).await;
    responses[2] = responses[2]["results"][1].clone();
    let left: Vec<_> = responses.iter().map(|response| response["remaining"].as_i64().unwrap()).collect();
    assert_eq!(left, [-3, 10, 9, 8, 6, 7, 6, 9]);
    until("the reset is logged", async || daemon.logged("a change was requested") == 1).await;
}

#[tokio::test]
async fn a_request_of_another_kind_keeps_its_place_and_later_checks_wait_together_again() {
    let daemon = start().await;
    let mut connection = daemon.connect().await;
    let checks = vec![json!({"limit": "api", "key": "a batch that is too large to be plain", "cost": 0}); 1000];
    let requests = [
        waiting_check("empty"),
        request("GET", "/v1/keys/api/empty", &[], b""),
        post("/v1/checks", &json!({"checks": checks})),
        post("/v1/check", &json!({"limit": "api", "key": "second", "cost": 10})),
        waiting_check("second"),
        check_bytes("last"),
    ];
    connection.send(requests.concat()).await;
    until_waiting(&daemon, "empty", 1).await;
    refund(&daemon, "empty", 1).await;
    let responses = bodies(&mut connection, 4).await;
    assert_eq!((&responses[1]["waiting"], responses[2]["results"].as_array().unwrap().len()), (&json!(0), 1000));
    until_left(&daemon, "last", 9).await;
    refund(&daemon, "second", 1).await;
    assert!(bodies(&mut connection, 2).await.iter().all(|response| response["allowed"] == true));
}

#[tokio::test]
async fn a_connection_has_256_open_requests_at_most_and_they_end_with_it() {
    let daemon = start().await;
    let mut connection = daemon.connect().await;
    connection.send(waiting_check("empty").repeat(260)).await;
    until_waiting(&daemon, "empty", 256).await;
    refund(&daemon, "empty", 2).await;
    bodies(&mut connection, 2).await;
    until_waiting(&daemon, "empty", 256).await;
    connection.send(post("/v1/charge", &json!({"limit": "api", "key": "last", "cost": 3}))).await;
    drop(connection);
    until_left(&daemon, "last", 7).await;
    until_waiting(&daemon, "empty", 0).await;
    refund(&daemon, "empty", 5).await;
    assert_eq!(daemon.check("empty", 0).await["remaining"], 5);
}

#[tokio::test]
async fn commands_for_other_keys_pass_a_waiting_one_and_those_for_its_key_do_not() {
    let daemon = start().await;
    let mut commands = Commands::connect(&daemon).await;
    commands.send("PING\nSPILLGATE.CHECK api empty WAIT 60000\n").await;
    assert_eq!(commands.line().await, "+PONG");
    until_waiting(&daemon, "empty", 1).await;
    commands.send("MULTI\nSPILLGATE.CHARGE api empty 3 PLAN gold\nSPILLGATE.CHARGE api other 4\nEXEC\n").await;
    commands.send("HELLO 3\nSPILLGATE.CHECK api other\nPING\n").await;
    until_left(&daemon, "other", 5).await;
    refund(&daemon, "empty", 1).await;
    assert_eq!(commands.line().await, "*20", "the reply has the version from before HELLO");
    assert_eq!(commands.decision().await, (true, 0));
    assert_eq!([commands.decision().await.1, commands.decision().await.1], [-3, 6]);
    while commands.line().await != "%10" {}
    assert_eq!(commands.decision().await, (true, 5));
    while commands.line().await != "+PONG" {}
}

#[tokio::test]
async fn checks_that_wait_for_peers_together_get_all_their_tokens() {
    let limits =
        "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 90\naccuracy = \"strict\"\nconfirm_wait = \"5s\"\n";
    let daemons = start_cluster(3, limits).await;
    let mut connection = daemons[0].connect().await;
    connection.send([check_bytes("a"), check_bytes("b")].concat().repeat(100)).await;
    let responses = bodies(&mut connection, 200).await;
    assert!(responses.iter().zip(["a", "b"].iter().cycle()).all(|(response, key)| response["key"] == *key));
    assert_eq!(responses.iter().filter(|response| response["allowed"] == true).count(), 180);
}
