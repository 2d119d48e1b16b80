//! Limits that callers set while the cluster runs. They apply at all nodes, also after restarts, until they are
//! deleted.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate::cli::client::Client;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster, until, write_secret};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{all_see, exhaust, meet_behind, member};
use spillgate_harness::relay::Relay;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::cluster::outdated::set_limit;
use crate::cluster::overload::Liar;

const HUNDRED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";

async fn put(daemon: &Daemon, name: &str, limit: Value) -> Value {
    let response = daemon.client().put(&format!("/v1/limits/{name}"), &limit).await;
    response.unwrap_or_else(|e| panic!("PUT {limit} at {}: {e}", daemon.name))
}

async fn delete(daemon: &Daemon, name: &str) -> Value {
    let response = daemon.client().delete(&format!("/v1/limits/{name}")).await;
    response.unwrap_or_else(|e| panic!("DELETE {name} at {}: {e}", daemon.name))
}

/// The limit as the node reports it, or `null` if the node does not have it.
async fn limit(daemon: &Daemon, name: &str) -> Value {
    let limits = daemon.limits().await;
    limits.as_array().unwrap().iter().find(|l| l["name"] == name).cloned().unwrap_or_default()
}

/// Waits until each daemon has the limit with this capacity from this source.
async fn all_have(daemons: &[Daemon], name: &str, capacity: u64, source: &str) {
    for daemon in daemons {
        until(&format!("{} has {capacity} of {source}", daemon.name), async || {
            let limit = limit(daemon, name).await;
            limit["capacity"] == capacity && limit["source"] == source
        })
        .await;
    }
}

#[tokio::test]
async fn a_limit_that_is_set_at_one_node_is_enforced_at_all_until_it_is_deleted() {
    let daemons = start_cluster(3, HUNDRED).await;
    assert_eq!(daemons[0].check("k", 10).await["allowed"], true);
    all_see(&daemons, "k", 90.0).await;
    let response = put(&daemons[1], "api?by=alice", json!({"rate": "1/h", "burst": 40, "accuracy": "strict"})).await;
    let told = ["capacity", "source", "changed_by", "persistent"].map(|member| response[member].clone());
    assert_eq!(told, [json!(40), json!("api"), json!("alice"), json!(false)], "{response}");
    all_have(&daemons, "api", 40, "api").await;
    for daemon in &daemons {
        let limit = limit(daemon, "api").await;
        assert_eq!((&limit["changed_by"], &limit["changed_at"]), (&response["changed_by"], &response["changed_at"]));
        assert_eq!(daemon.logged("different rules for these limits"), 0, "{}", daemon.log());
    }
    // tokens that were used stay used
    all_see(&daemons, "k", 30.0).await;
    let total = exhaust(&daemons, "another").await;
    assert!((38..=40).contains(&total), "{total}");
    let response = delete(&daemons[2], "api").await;
    assert_eq!((&response["deleted"], &response["limit"]["capacity"]), (&json!("api"), &json!(100)), "{response}");
    all_have(&daemons, "api", 100, "file").await;
    all_see(&daemons, "k", 90.0).await;
    assert_eq!(limit(&daemons[0], "api").await["changed_by"], Value::Null);
}

#[tokio::test]
async fn a_limit_created_through_the_api_appears_and_is_deleted_at_all_nodes() {
    let daemons = start_cluster(2, "").await;
    put(&daemons[0], "new", json!({"rate": "1/h", "burst": 5})).await;
    all_have(&daemons, "new", 5, "api").await;
    // by default, this is the name of the node that got the request
    assert_eq!(limit(&daemons[1], "new").await["changed_by"], "a");
    let check = json!({"limit": "new", "key": "k", "wait_ms": 5000});
    assert_eq!(daemons[1].post("/v1/check", check.clone()).await.unwrap()["allowed"], true);
    assert_eq!(delete(&daemons[1], "new").await["limit"], Value::Null);
    for daemon in &daemons {
        until("it is gone", async || limit(daemon, "new").await.is_null()).await;
        assert!(daemon.post("/v1/check", check.clone()).await.unwrap_err().to_string().contains("unknown limit"));
    }
}

/// Starts a cluster in which each node has a data directory.
async fn start_keeping(names: &[&str]) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let secret = write_secret(directory.path(), "secret");
    let mut daemons: Vec<Daemon> = Vec::new();
    for name in names {
        let node = format!("data_dir = {:?}", directory.path().join(format!("data-{name}")));
        let seeds = daemons.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect();
        let setup =
            Setup { name: (*name).to_owned(), node, secret: Some(secret.clone()), seeds, ..Setup::single(HUNDRED) };
        daemons.push(Daemon::start(&directory, setup).await);
    }
    meet(&daemons).await;
    daemons
}

#[tokio::test]
async fn all_nodes_killed_at_once_come_back_with_the_limits_that_were_set() {
    let mut daemons = start_keeping(&["a", "b"]).await;
    put(&daemons[0], "gone", json!({"rate": "5/s"})).await;
    all_have(&daemons, "gone", 5, "api").await;
    delete(&daemons[1], "gone").await;
    // when a node has responded, the limit is on its disk
    assert_eq!(put(&daemons[0], "api", json!({"rate": "1/h", "burst": 40})).await["persistent"], true);
    for daemon in &mut daemons {
        daemon.kill().await;
    }
    let seeds: Vec<String> = daemons.iter().map(|d| d.cluster.unwrap().to_string()).collect();
    let mut starting = JoinSet::new();
    for mut daemon in daemons {
        daemon.setup.seeds.clone_from(&seeds);
        starting.spawn(daemon.restart());
    }
    let daemons = starting.join_all().await;
    all_have(&daemons, "api", 40, "api").await;
    for daemon in &daemons {
        until("the deletion is known", async || limit(daemon, "gone").await.is_null()).await;
    }
}

#[tokio::test]
async fn nodes_that_were_down_or_join_later_learn_what_was_set() {
    let mut daemons = start_keeping(&["a", "b"]).await;
    put(&daemons[0], "old", json!({"rate": "5/s"})).await;
    all_have(&daemons, "old", 5, "api").await;
    let mut b = daemons.pop().unwrap();
    b.kill().await;
    put(&daemons[0], "api", json!({"rate": "1/h", "burst": 40})).await;
    delete(&daemons[0], "old").await;
    b.setup.seeds = vec![daemons[0].cluster.unwrap().to_string()];
    daemons.push(b.restart().await);
    // a node without a data directory gets the limit from its peers
    let directory = daemons[0].directory.clone();
    let seeds = daemons.iter().map(|d| d.cluster.unwrap().to_string()).collect();
    daemons.push(Daemon::start(&directory, Setup { seeds, ..member(&directory, "c", HUNDRED) }).await);
    all_have(&daemons, "api", 40, "api").await;
    for daemon in &daemons {
        until("the deletion is known", async || limit(daemon, "old").await.is_null()).await;
    }
}

#[tokio::test]
async fn of_changes_on_both_sides_of_a_partition_the_later_holds_at_all() {
    let mut relay = Relay::new(1);
    let daemons = meet_behind(&mut relay, &["a", "b"], HUNDRED).await;
    relay.split(&["a"], &["b"]);
    for daemon in &daemons {
        until("it is alone", async || daemon.peers("alive").await.is_empty()).await;
    }
    put(&daemons[0], "api", json!({"rate": "1/h", "burst": 40})).await;
    put(&daemons[1], "api", json!({"rate": "1/h", "burst": 50})).await;
    put(&daemons[0], "new", json!({"rate": "5/s"})).await;
    assert_eq!(limit(&daemons[0], "api").await["capacity"], 40);
    relay.heal();
    all_have(&daemons, "api", 50, "api").await;
    all_have(&daemons, "new", 5, "api").await;
}

#[tokio::test]
async fn a_reload_with_the_same_rate_and_burst_keeps_limits_set_through_the_api() {
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(HUNDRED)).await;
    put(&daemon, "api", json!({"rate": "1/h", "burst": 40})).await;
    let changed = Setup { limits: format!("{HUNDRED}accuracy = 'strict'\n"), ..daemon.setup.clone() };
    std::fs::write(daemon.directory.path().join("a.toml"), changed.config()).unwrap();
    until("that is said", async || daemon.logged("the API's limits stay in force for api") > 0).await;
    assert_eq!(limit(&daemon, "api").await["capacity"], 40);
    assert_eq!(delete(&daemon, "api").await["limit"]["accuracy"], "strict");
}

#[tokio::test]
async fn an_invalid_or_unauthorised_limit_change_is_rejected_and_changes_nothing() {
    let directory = Arc::new(TempDir::new().unwrap());
    let token = directory.path().join("token");
    std::fs::write(&token, "s3cret").unwrap();
    std::fs::write(directory.path().join("app"), "app").unwrap();
    let http = "token_file = 'app'\nadmin_token_file = 'token'".to_owned();
    let daemon = Daemon::start(&directory, Setup { http, ..Setup::single(HUNDRED) }).await;
    let client = Client::new(format!("http://{}", daemon.http).parse().unwrap(), Some(&token)).unwrap();
    let before = client.get("/v1/limits").await.unwrap();

    for (path, limit, parts) in [
        ("api", json!({"rate": "fast"}), ["422", "rate \"fast\""]),
        ("api", json!({"rate": "5/s", "burst": "many"}), ["422", "burst \"many\" must be a whole number"]),
        ("api", json!({"rate": "5/s", "brust": 7}), ["422", "did you mean \"burst\"?"]),
        ("api", json!({}), ["422", "rate is missing"]),
        ("api", json!([]), ["400", "an object"]),
        ("a%20b", json!({"rate": "5/s"}), ["422", "must be 1 to 128 letters"]),
        ("api?by=", json!({"rate": "5/s"}), ["422", "by has 0 bytes"]),
    ] {
        let error = client.put(&format!("/v1/limits/{path}"), &limit).await.unwrap_err().to_string();
        assert!(parts.iter().all(|part| error.contains(part)), "{path} {limit}: {error}");
    }

    for (name, part) in [("api", "delete it from the configuration file"), ("other", "unknown limit \"other\"")] {
        let error = client.delete(&format!("/v1/limits/{name}")).await.unwrap_err().to_string();
        assert!(error.contains("404") && error.contains(part), "{error}");
    }

    let stranger = daemon.client();
    for rejected in
        [stranger.put("/v1/limits/api", &json!({"rate": "5/s"})).await, stranger.delete("/v1/limits/api").await]
    {
        let error = rejected.unwrap_err().to_string();
        assert!(error.contains("401") && error.contains("--token-file"), "{error}");
    }

    let headers =
        [("content-type", "application/json"), ("authorization", "Bearer s3cret"), ("origin", "http://example.com")];
    let page = daemon.connect().await.ask("PUT", "/v1/limits/api", &headers, b"{\"rate\":\"5/s\"}").await;
    page.assert_problem(403, "forbidden", &["Origin"]);
    assert_eq!(client.get("/v1/limits").await.unwrap(), before);
}

#[tokio::test]
async fn commands_set_delete_and_show_limits() {
    let limits = "[[limit]]\nname = \"api\"\nrate = \"10/s\"\naccuracy = \"strict\"\n\
                  [[limit.override]]\nkey = \"vip\"\nrate = \"90/s\"\n";
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(limits)).await;
    let address = format!("http://{}", daemon.http);
    let run = async |args: &[&str]| run(&[args, &["--addr", &address]].concat()).await;
    let said = run(&["limit", "set", "api", "5/s:20", "--by", "alice"]).await.good();
    assert!(said.starts_with("api is now 5/s, capacity 20, token-bucket, strict, 1 override\n"), "{said}");
    assert!(said.contains("in memory only"), "{said}");
    let said = run(&["limit", "set", "api", "7/s", "--accuracy=gossip", "--algorithm=fixed-window"]).await.good();
    assert!(said.starts_with("api is now 7/s, capacity 7, fixed-window, gossip, 1 override\n"), "{said}");
    let said = run(&["limit", "set", "new", "unlimited", "--by", "bob"]).await.good();
    assert!(said.starts_with("new is a new limit: unlimited"), "{said}");
    for command in [&["status"][..], &["limit", "list"]] {
        let shown = run(command).await.good();
        assert!(shown.lines().any(|line| line.starts_with("new ") && line.ends_with("api, by bob")), "{shown}");
    }
    let said = run(&["limit", "set", "new", "9/s", "--burst", "30"]).await.good();
    assert!(said.starts_with("new is now 9/s, capacity 30,"), "{said}");
    run(&["limit", "set", "new", "9/s:20", "--burst", "30"]).await.assert_fails(2, &["given twice"]);
    assert_eq!(run(&["limit", "delete", "new"]).await.good(), "new is deleted\n");
    let said = run(&["limit", "delete", "api"]).await.good();
    assert_eq!(said, "api is as configured again: 10/s, capacity 10, token-bucket, strict, 1 override\n");
    run(&["limit", "set", "api", "fast"]).await.assert_fails(2, &["rate \"fast\""]);
    run(&["limit", "set", "api", "5/s:many"]).await.assert_fails(2, &["burst \"many\""]);
    run(&["limit", "set", "a/b", "5/s"]).await.assert_fails(2, &["\"a/b\" must be 1 to 128 letters"]);
    run(&["limit", "delete", "api"]).await.assert_fails(2, &["configuration file"]);
}

#[tokio::test]
async fn invalid_records_from_a_peer_are_reported_and_dropped() {
    let daemons = start_cluster(1, HUNDRED).await;
    let daemon = &daemons[0];
    let mut liar = Liar::join(&daemons).await;
    let rejected = async || sample(daemon, "spillgate_gossip_refused_frames_total").await;
    // this message overtakes the one that names the peer's version
    liar.cluster.send_records(None, set_limit("early", "{\"rate\":\"7/s\"}"));
    liar.cluster.send_records(None, vec![b' '; (4 << 20) + 1]);
    until("the long one is counted", async || rejected().await == 1.0).await;
    assert!(limit(daemon, "early").await.is_null());
    liar.tell(&[]);
    until("the early one is taken", async || limit(daemon, "early").await["rate"] == "7/s").await;
    liar.cluster.send_records(None, b"\xff".to_vec());
    until("garbage is counted", async || rejected().await == 2.0).await;
    for (name, text) in [("x", "{\"rate\":5}"), ("y", "]\n[node]")] {
        let before = daemon.logged("is not in force at this node");
        liar.cluster.send_records(None, set_limit(name, text));
        until("it is logged", async || daemon.logged("is not in force at this node") > before).await;
        assert!(limit(daemon, name).await.is_null());
    }
    liar.cluster.leave().await;
}

#[tokio::test]
async fn a_networks_ban_is_lifted_at_a_node_that_has_not_heard_of_it() {
    let mut relay = Relay::new(1);
    let daemons = meet_behind(&mut relay, &["a", "b"], HUNDRED).await;
    relay.split(&["a"], &["b"]);
    daemons[0].command("ban set api 203.0.113.0/24 --for 1h").await;
    daemons[1].command("ban delete api 203.0.113.0/24").await.good();
    assert_eq!(daemons[0].get("/v1/bans").await["bans"][0]["network"], true);

    relay.heal();
    until("it is lifted", async || daemons[0].get("/v1/bans").await["bans"] == json!([])).await;
}
