//! The disk fails while the node runs.

use std::fs;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::metrics::sample;

use super::{Disk, files_set_aside, furnish, has, until_reported};

/// The node goes on deciding, follows its peer, reports the fault, and writes everything afterwards.
async fn outlasts(fault: &str, cause: &str) {
    let disk = Disk::new();
    let b = disk.start_peer().await;
    let a = disk.start_member(Some(&b)).await;
    assert!(furnish(&a, "before").await);
    disk.begin(fault);
    assert!(!furnish(&a, "own").await);
    furnish(&b, "remote").await;
    until("it follows its peer", async || has(&a, "remote").await).await;
    until_reported(&a, cause).await;
    for n in 0..50 {
        let ban = a.send("PUT", &format!("/v1/bans/api/bot{n}"), json!({"for": "1h"})).await;
        assert_eq!(ban.json()["persistent"], false);
    }
    assert!(a.ready().await && a.logged("ERROR") <= 4, "{}", a.log());
    disk.end(fault);
    for key in ["before", "own", "remote"] {
        disk.until_it_has(&a, key).await;
    }
    assert_eq!(files_set_aside(&a).await, json!([]));
}

#[tokio::test]
async fn a_node_survives_a_full_disk() {
    outlasts("full", "No space left on device").await;
}

#[tokio::test]
async fn a_node_survives_a_read_only_disk() {
    outlasts("read-only", "Read-only file system").await;
}

#[tokio::test]
async fn a_node_survives_a_disk_that_is_gone() {
    outlasts("gone", "Input/output error").await;
}

#[tokio::test]
async fn a_node_survives_a_disk_on_which_every_call_hangs() {
    outlasts("hanging", "the disk has not answered").await;
}

#[tokio::test]
async fn a_node_survives_a_disk_on_which_fsync_hangs() {
    outlasts("hanging-sync", "the disk has not answered").await;
}

#[tokio::test]
async fn a_node_that_cannot_save_its_usage_stops_with_an_error() {
    let stop = async |(fault, cause): (&str, &str)| {
        let disk = Disk::new();
        let mut a = disk.start_member(None).await;
        disk.begin(fault);
        assert!(!furnish(&a, "k").await);

        a.signal("TERM");
        assert_eq!(a.ended().await, Some(2));
        until("the error says so", async || a.logged("the latest metered usage is lost") == 1).await;
        assert!(a.log().lines().last().unwrap().contains(cause), "{}", a.log());
    };
    tokio::join!(stop(("hanging", "the disk has not answered")), stop(("full", "No space left on device")));
}

#[tokio::test]
async fn a_node_without_a_metered_limit_stops_cleanly_on_a_full_disk() {
    let disk = Disk::new();
    let mut a = disk.start(Setup { limits: "[[limit]]\nname = 'api'\nrate = '9/d'".to_owned(), ..disk.single() }).await;
    disk.begin("full");
    a.check("k", 1).await;

    a.stop().await;
    until("the log says so", async || a.logged("some of its data is not in data_dir") == 1).await;
}

#[tokio::test]
async fn a_directory_that_was_removed_is_locked_and_filled_again() {
    let disk = Disk::new();
    // no snapshot is due by the clock
    let node = format!("data_dir = {:?}\nsnapshot_interval = '1h'", disk.directory());
    let a = disk.start(Setup { node, ..disk.single() }).await;
    assert!(furnish(&a, "k").await);
    until("it is removed", async || fs::remove_dir_all(disk.directory()).is_ok()).await;
    disk.until_it_has(&a, "k").await;
    assert_eq!(files_set_aside(&a).await, json!([]));
    let log = Daemon::try_start(&disk.0, disk.single()).await.err().expect("the directory is taken");
    assert!(log.contains("is in use by another process"), "{log}");
}

#[tokio::test]
async fn files_that_were_removed_are_written_again() {
    let disk = Disk::new();
    let a = disk.start(disk.single()).await;
    assert!(furnish(&a, "k").await);
    disk.until_it_has(&a, "k").await;
    for file in super::FILES {
        fs::remove_file(disk.directory().join(file)).unwrap();
    }
    disk.until_it_has(&a, "k").await;
}

#[tokio::test]
async fn a_full_disk_leaves_the_last_snapshot_and_is_logged_once() {
    let disk = Disk::new();
    let mut a = disk.start(disk.single()).await;
    furnish(&a, "before").await;
    disk.until_it_has(&a, "before").await;
    let failed = async || sample(&a, "spillgate_snapshots_total{outcome=\"failed\"}").await;

    disk.begin("full");
    furnish(&a, "during").await;
    until("several have failed", async || failed().await >= 5.0).await;
    assert!(!disk.read("spillgate.snapshot").is_empty(), "the last one stays");
    disk.end("full");

    until("the log says that it is over", async || a.logged("snapshots are written again") == 1).await;
    assert_eq!(a.logged("no snapshot could be written"), 1);
    a.stop().await;
    assert!(has(&a.restart().await, "during").await);
}
