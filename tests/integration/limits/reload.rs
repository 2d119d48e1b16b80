//! Reloads the configuration after a change of the file, by SIGHUP and by request. Counts survive, and an invalid file
//! changes nothing.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::all_see;
use tempfile::TempDir;

fn limit(burst: u64) -> String {
    format!("[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = {burst}\n")
}

async fn start() -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, Setup::single(&limit(100))).await;
    assert_eq!(daemon.check("k", 30).await["remaining"], 70);
    daemon
}

fn file(daemon: &Daemon) -> PathBuf {
    daemon.directory.path().join(format!("{}.toml", daemon.name))
}

/// Writes the daemon's file with these limits.
fn write(daemon: &Daemon, limits: &str) {
    let setup = Setup { limits: limits.to_owned(), ..daemon.setup.clone() };
    std::fs::write(file(daemon), setup.config()).unwrap();
}

async fn capacity(daemon: &Daemon) -> Value {
    daemon.get("/v1/limits").await["limits"][0]["capacity"].clone()
}

#[tokio::test]
async fn a_changed_file_is_noticed_and_counts_survive() {
    let daemon = start().await;
    write(&daemon, &limit(200));
    until("it is noticed", async || capacity(&daemon).await == 200).await;
    // tokens that were used stay used
    assert_eq!(daemon.level("k").await.round(), 170.0);
    until("it is logged", async || daemon.logged("its file changed") >= 1).await;
    assert_eq!(daemon.logged("its file changed"), 1, "{}", daemon.log());
    until("it is logged", async || daemon.logged("changed api") >= 1).await;
    assert_eq!(daemon.logged("changed api"), 1, "{}", daemon.log());
}

#[tokio::test]
async fn a_file_that_is_replaced_by_renaming_is_noticed() {
    let daemon = start().await;
    let setup = Setup { limits: limit(300), ..daemon.setup.clone() };
    let beside = daemon.directory.path().join("beside");
    std::fs::write(&beside, setup.config()).unwrap();
    std::fs::rename(&beside, file(&daemon)).unwrap();
    until("it is noticed", async || capacity(&daemon).await == 300).await;
    // a second time, because the daemon must watch the name and not the replaced file
    write(&daemon, &limit(400));
    until("it is noticed again", async || capacity(&daemon).await == 400).await;
    assert_eq!(daemon.level("k").await.round(), 370.0);
}

#[tokio::test]
async fn the_target_of_a_symlinked_configuration_is_watched() {
    let daemon = start().await;
    let elsewhere = TempDir::new().unwrap();
    for (target, burst) in [("one.toml", 200), ("other.toml", 300)] {
        let target = elsewhere.path().join(target);
        let write = |burst| {
            let setup = Setup { limits: limit(burst), ..daemon.setup.clone() };
            std::fs::write(&target, setup.config()).unwrap();
        };
        write(burst);
        let beside = daemon.directory.path().join("beside");
        std::os::unix::fs::symlink(&target, &beside).unwrap();
        std::fs::rename(&beside, file(&daemon)).unwrap();
        until("the link is noticed", async || capacity(&daemon).await == burst).await;
        write(burst + 1);
        until("the change is noticed", async || capacity(&daemon).await == burst + 1).await;
    }
}

#[tokio::test]
async fn sighup_reloads() {
    let daemon = start().await;
    write(&daemon, &limit(50));
    daemon.signal("HUP");
    until("it has heard", async || daemon.logged("\"why\":\"SIGHUP\"") == 1).await;
    assert_eq!(capacity(&daemon).await, 50);
    assert_eq!(daemon.level("k").await.round(), 20.0);
}

#[tokio::test]
async fn the_reload_route_applies_the_file_and_lists_the_changes() {
    let daemon = start().await;
    write(&daemon, &format!("{}[[limit]]\nname = \"new\"\nrate = \"5/s\"\n", limit(100)));
    let response = daemon.post("/v1/reload", json!({})).await.unwrap();
    assert_eq!(response, json!({"reloaded": true, "changes": "added new"}));
    let check = json!({"limit": "new", "key": "k"});
    assert_eq!(daemon.post("/v1/check", check.clone()).await.unwrap()["remaining"], 4);
    write(&daemon, &limit(100));
    let response = daemon.post("/v1/reload", json!({})).await.unwrap();
    assert_eq!(response["changes"], "removed new");
    let error = daemon.post("/v1/check", check).await.unwrap_err().to_string();
    assert!(error.contains("404"), "{error}");
    assert_eq!(daemon.level("k").await.round(), 70.0);
}

#[tokio::test]
async fn a_bad_file_changes_nothing_and_is_reported() {
    let daemon = start().await;
    for (bad, told) in [
        (limit(200) + "[[limit]]\nname = \"api\"\nrate = \"1/h\"\n", "api"),
        (limit(200) + "[[limit]]\nname = \"b\"\nrate = \"fast\"\n", "fast"),
        (limit(200).replace("burst", "brust"), "brust"),
        ("[[limit".to_owned(), "not TOML"),
    ] {
        let before = daemon.logged("the new configuration is bad");
        write(&daemon, &bad);
        let error = daemon.post("/v1/reload", json!({})).await.unwrap_err().to_string();
        assert!(error.contains("nothing was changed") && error.contains(told), "{error}");
        until("it is logged", async || daemon.logged("the new configuration is bad") > before).await;
        assert_eq!(capacity(&daemon).await, 100);
        assert_eq!(daemon.level("k").await.round(), 70.0);
    }
    // a file that is missing for a moment changes nothing either
    std::fs::remove_file(file(&daemon)).unwrap();
    daemon.signal("HUP");
    until("it is logged", async || daemon.logged("\"why\":\"SIGHUP\"") == 1).await;
    assert_eq!(capacity(&daemon).await, 100);
    write(&daemon, &limit(200));
    until("a good one is taken", async || capacity(&daemon).await == 200).await;
    assert_eq!(daemon.level("k").await.round(), 170.0);
}

#[tokio::test]
async fn a_cluster_reloaded_node_by_node_keeps_one_count() {
    let daemons = start_cluster(2, &limit(100)).await;
    assert_eq!(daemons[0].check("k", 10).await["allowed"], true);
    all_see(&daemons, "k", 90.0).await;
    for daemon in &daemons {
        write(daemon, &limit(200));
        daemon.post("/v1/reload", json!({})).await.unwrap();
        // also while the two nodes have different limits; the request may have to wait for tokens of the other node
        let body = json!({"limit": "api", "key": "k", "cost": 10, "wait_ms": 10_000});
        assert_eq!(daemon.post("/v1/check", body).await.unwrap()["allowed"], true);
    }
    all_see(&daemons, "k", 170.0).await;
}

/// A file on a network that has failed behaves like this.
#[tokio::test]
async fn a_hanging_read_of_the_configuration_does_not_block_shutdown() {
    let mut daemon = start().await;
    let beside = daemon.directory.path().join("beside");
    assert!(std::process::Command::new("mkfifo").arg(&beside).status().unwrap().success());
    std::fs::rename(&beside, file(&daemon)).unwrap();
    daemon.signal("HUP");
    // opening the pipe for writing waits until the daemon reads it
    let pipe = file(&daemon);
    let _writer = tokio::task::spawn_blocking(move || std::fs::File::create(pipe)).await.unwrap().unwrap();
    assert_eq!(daemon.check("k", 0).await["remaining"], 70);
    daemon.stop().await;
}

#[tokio::test]
async fn a_hanging_read_of_the_configuration_does_not_block_the_next_reload() {
    let daemon = start().await;
    let beside = daemon.directory.path().join("beside");
    assert!(std::process::Command::new("mkfifo").arg(&beside).status().unwrap().success());
    std::fs::rename(&beside, file(&daemon)).unwrap();
    until("that is said", async || daemon.logged("could not be read to its end") > 0).await;
    let good = daemon.directory.path().join("good");
    std::fs::write(&good, Setup { limits: limit(500), ..daemon.setup.clone() }.config()).unwrap();
    std::fs::rename(&good, file(&daemon)).unwrap();
    until("it is taken", async || capacity(&daemon).await == 500).await;
}

/// A program that rewrites a file in place may leave it empty for longer than a reload waits.
#[tokio::test]
async fn a_limit_that_is_gone_for_a_while_comes_back_with_its_counts() {
    let daemons = start_cluster(2, &limit(100)).await;
    assert_eq!(daemons[0].check("k", 10).await["allowed"], true);
    all_see(&daemons, "k", 90.0).await;
    write(&daemons[0], "");
    assert_eq!(daemons[0].post("/v1/reload", json!({})).await.unwrap()["changes"], "removed api");
    // grants of other nodes in the meantime count, too
    let body = json!({"limit": "api", "key": "k", "cost": 10, "wait_ms": 10_000});
    assert_eq!(daemons[1].post("/v1/check", body).await.unwrap()["allowed"], true);
    write(&daemons[0], &limit(100));
    daemons[0].post("/v1/reload", json!({})).await.unwrap();
    all_see(&daemons, "k", 80.0).await;
}

#[tokio::test]
async fn a_file_that_is_empty_while_it_is_written_takes_no_limit_away() {
    let daemon = start().await;
    std::fs::write(file(&daemon), "").unwrap();
    until("it is noticed", async || daemon.logged("the file is empty") > 0).await;
    assert_eq!(daemon.check("k", 10).await["remaining"], 60);
}

#[tokio::test]
async fn nodes_with_different_rules_for_a_limit_say_so_until_they_are_the_same() {
    let daemons = start_cluster(3, &limit(100)).await;
    let seen = async |daemon: &Daemon| {
        let cluster = daemon.get("/v1/cluster").await;
        let members = cluster["members"].as_array().unwrap().iter();
        members
            .map(|m| (m["node"].clone(), m["differing_limits"].clone()))
            .filter(|m| m.1 != json!([]))
            .collect::<Vec<_>>()
    };
    let gauge = async |daemon: &Daemon| sample(daemon, "spillgate_limits_differing").await;
    assert_eq!((seen(&daemons[0]).await, gauge(&daemons[0]).await), (vec![], 0.0));
    write(&daemons[2], &format!("{}[[limit]]\nname = \"new\"\nrate = \"5/s\"\n", limit(200)));
    daemons[2].post("/v1/reload", json!({})).await.unwrap();
    for daemon in &daemons[..2] {
        until("it is noticed", async || seen(daemon).await == [(json!("c"), json!(["api"]))]).await;
        assert_eq!(gauge(daemon).await, 1.0);
        until("it is logged", async || daemon.logged("different rules for these limits") > 0).await;
        assert_eq!(daemon.logged("different rules for these limits"), 1, "{}", daemon.log());
    }
    // the first node that changes differs from the second, too
    for daemon in &daemons[..2] {
        write(daemon, &limit(200));
        daemon.post("/v1/reload", json!({})).await.unwrap();
    }
    for daemon in &daemons {
        until("they are the same", async || seen(daemon).await.is_empty() && gauge(daemon).await == 0.0).await;
    }
}
