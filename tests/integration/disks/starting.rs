//! The disk is unusable when the node starts.

use std::fs;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::nodes::{member, until_held};

use super::{Disk, FILES, files_set_aside, furnish, has, until_reported};

/// Leaves the files of a member on the disk. They have the key `old`.
async fn run_and_stop(disk: &Disk) {
    let mut a = disk.start_member(None).await;
    assert!(furnish(&a, "old").await);
    a.stop().await;
}

#[tokio::test]
async fn a_member_reads_a_read_only_disk_and_writes_to_it_later() {
    let disk = Disk::new();
    run_and_stop(&disk).await;
    disk.begin("read-only");
    let a = disk.start_member(None).await;
    until_reported(&a, "Read-only file system").await;
    assert!(has(&a, "old").await && !furnish(&a, "new").await);
    disk.end("read-only");
    disk.until_it_has(&a, "new").await;
    disk.until_it_has(&a, "old").await;
    assert_eq!(files_set_aside(&a).await, json!([]));
}

/// The node takes over the records in the files later, and keeps the counts under other names.
async fn starts_without_its_files(fault: &str, cause: &str) {
    let disk = Disk::new();
    run_and_stop(&disk).await;
    let unread = ["spillgate.snapshot", "spillgate.usage"].map(|file| (format!("{file}.unreadable"), disk.read(file)));
    let b = disk.start_peer().await;
    furnish(&b, "remote").await;
    disk.begin(fault);
    let a = disk.start_member(Some(&b)).await;
    until("it follows its peer", async || has(&a, "remote").await).await;
    until_reported(&a, cause).await;
    disk.end(fault);
    disk.until_it_has(&a, "remote").await;
    let ban = a.post("/v1/check", json!({"limit": "old", "key": "thief"})).await.unwrap();
    assert_eq!((&ban["capacity"], &ban["reason"]), (&json!(7), &json!("banned")));
    assert_eq!(files_set_aside(&a).await, json!([unread[0].0, unread[1].0]));
    assert!(unread.iter().all(|(file, bytes)| disk.read(file) == *bytes));
    let log = Daemon::try_start(&disk.0, disk.single()).await.err().expect("the directory is taken");
    assert!(log.contains("is in use by another process"), "{log}");
}

#[tokio::test]
async fn a_member_starts_while_its_disk_is_gone() {
    starts_without_its_files("gone", "Input/output error").await;
}

#[tokio::test]
async fn a_member_starts_while_its_disk_hangs() {
    starts_without_its_files("hanging", "the disk has not answered").await;
}

#[tokio::test]
async fn a_member_whose_disk_is_gone_begins_no_cluster() {
    let disk = Disk::new();
    run_and_stop(&disk).await;
    disk.begin("gone");

    let a = Daemon::start(&disk.0, Setup { secret: member(&disk.0, "a", "").secret, ..disk.single() }).await;

    until_held(&a, &["data-a can't be read", "Input/output error"]).await;
}

#[tokio::test]
async fn a_single_node_refuses_to_start_without_its_disk() {
    let disk = Disk::new();
    for (fault, cause) in [("read-only", "Read-only"), ("gone", "Input/output"), ("hanging", "has not answered")] {
        disk.begin(fault);
        let log = Daemon::try_start(&disk.0, disk.single()).await.err().expect("it does not start");
        assert!(log.contains("can't be used") && log.contains(cause), "{log}");
        disk.end(fault);
    }
}

#[tokio::test]
async fn a_single_node_restarts_on_a_full_disk_and_finds_its_files_intact() {
    let disk = Disk::new();
    let a = disk.start(disk.single()).await;
    assert!(furnish(&a, "old").await);
    disk.until_it_has(&a, "old").await;
    disk.begin("full");
    assert!(!furnish(&a, "lost").await);
    until("usage has failed too", async || a.logged("metered usage can't be written") == 1).await;
    let a = a.restart().await;
    assert!(has(&a, "old").await && !furnish(&a, "new").await);
    disk.end("full");
    disk.until_it_has(&a, "new").await;
    assert_eq!(files_set_aside(&a).await, json!([]));
}

#[tokio::test]
async fn damaged_files_that_could_not_be_set_aside_at_the_start_are_kept_later() {
    let disk = Disk::new();
    run_and_stop(&disk).await;
    let damaged = FILES.map(|file| {
        let mut bytes = disk.read(file);
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(disk.directory().join(file), &bytes).unwrap();
        bytes
    });
    let b = disk.start_peer().await;
    disk.begin("read-only");
    let a = disk.start_member(Some(&b)).await;
    assert!(!furnish(&a, "new").await);
    disk.end("read-only");
    until("all are replaced", async || FILES.iter().all(|file| !damaged.contains(&disk.read(file)))).await;
    disk.until_it_has(&a, "new").await;
    let aside: Vec<String> = serde_json::from_value(files_set_aside(&a).await).unwrap();
    assert_eq!(aside.iter().map(|file| disk.read(file)).collect::<Vec<_>>(), damaged, "{aside:?}");
}
