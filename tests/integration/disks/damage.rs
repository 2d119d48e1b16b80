//! Crashes, damage and copies at random places. A node has all that was synced, or it says that it doesn't.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::data_dir::{data_dir, keeping};
use tempfile::TempDir;
use tokio::time::sleep;

use super::{Disk, FILES, LIMITS, furnish, has};

fn single(directory: &TempDir, name: &str) -> Setup {
    Setup { limits: LIMITS.to_owned(), ..keeping(directory, name) }
}

/// Copies the files of a backup, in the manual's order.
fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in FILES {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

async fn billed(daemon: &Daemon, key: &str) -> u64 {
    daemon.get(&format!("/v1/usage/api/{key}")).await["usage"][0]["used"].as_u64().unwrap_or(0)
}

/// Charges a token to each of 900 keys. Their long texts soon make the log due for a compaction.
async fn charge_all(daemon: &Daemon) {
    let checks = Vec::from_iter((0..900).map(|key| json!({"limit": "api", "key": long_key(key)})));
    daemon.post("/v1/checks", json!({"checks": checks})).await.unwrap();
}

fn long_key(key: u32) -> String {
    format!("{key:0900}")
}

#[tokio::test]
async fn a_file_that_is_cut_zeroed_or_removed_is_noticed() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemon = Daemon::start(&directory, single(&directory, "whole")).await;
    let keys = ["k0", "k1", "k2"];
    for key in keys {
        furnish(&daemon, key).await;
        sleep(Duration::from_millis(300)).await;
    }
    daemon.stop().await;

    let mut random = StdRng::seed_from_u64(1);
    for (file, harm) in FILES.into_iter().flat_map(|file| (0..14).map(move |harm| (file, harm))) {
        copy(&data_dir(&directory, "whole"), &data_dir(&directory, "a"));
        let path = data_dir(&directory, "a").join(file);
        let mut bytes = fs::read(&path).unwrap();
        let place = if harm < 3 { 0 } else { random.random_range(0..bytes.len()) };
        let end = bytes.len().min(place + random.random_range(1..200));
        if harm % 2 == 0 {
            bytes[place..end].fill(0)
        } else {
            bytes.truncate(place)
        }
        if harm == 0 { fs::remove_file(path) } else { fs::write(path, bytes) }.unwrap();

        match Daemon::try_start(&directory, single(&directory, "a")).await {
            Err(log) => assert!(log.contains(file) && log.contains("Restore a backup"), "{file} {harm}: {log}"),
            Ok(daemon) if daemon.logged("starts without that data") > 0 => {
                assert_eq!((file, billed(&daemon, "k2").await), ("spillgate.snapshot", 100), "{}", daemon.log());
            }
            Ok(daemon) => {
                for key in keys {
                    assert!(has(&daemon, key).await, "{file} {harm}: {}", daemon.log());
                }
            }
        }
    }
}

#[tokio::test]
async fn a_kill_during_a_compaction_loses_nothing_that_was_synced() {
    let directory = Arc::new(TempDir::new().unwrap());
    let temporary = data_dir(&directory, "a").join("spillgate.usage.tmp");
    let mut daemon = Daemon::start(&directory, single(&directory, "a")).await;
    let mut random = StdRng::seed_from_u64(2);
    let mut ledger = 0;

    for _ in 0..4 {
        // a node that stops writes all, and leaves the file's outdated parts
        charge_all(&daemon).await;
        daemon.stop().await;
        daemon = daemon.restart().await;
        ledger += 1;
        let synced = ledger;

        let _ = fs::remove_file(&temporary);
        let size = || fs::metadata(data_dir(&directory, "a").join("spillgate.usage")).unwrap().len();
        let mut largest = size();
        for step in (0..100).cycle() {
            if temporary.exists() || size() < largest {
                break;
            }
            largest = size();
            if step == 0 {
                charge_all(&daemon).await;
                ledger += 1;
            }
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_millis(random.random_range(0..10))).await;
        daemon.kill().await;

        daemon = daemon.restart().await;
        for key in [0, 450, 899] {
            let used = billed(&daemon, &long_key(key)).await;
            assert!((synced..=ledger).contains(&used), "key {key}: {used}, not {synced} to {ledger}");
        }
        // the keys may differ in what the crash has cost them
        let rows = Vec::from_iter((0..900).map(|key| json!({"key": long_key(key), "used": ledger})));
        daemon.post("/v1/usage/api", json!({"usage": rows})).await.unwrap();
    }
}

#[tokio::test]
async fn a_backup_of_a_node_under_load_always_opens() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, single(&directory, "a")).await;
    furnish(&daemon, "early").await;
    let exists = |file: &&str| data_dir(&directory, "a").join(file).exists();
    until("all files are there", async || FILES.iter().all(exists)).await;

    let load = async {
        for round in (0..7).cycle() {
            let checks =
                (0..50).map(|n| json!({"limit": if n % 2 == 0 { "api" } else { "bucket" }, "key": long_key(n)}));
            daemon.post("/v1/checks", json!({"checks": Vec::from_iter(checks)})).await.unwrap();
            daemon.send("PUT", &format!("/v1/bans/api/{}", long_key(round)), json!({"for": "1h"})).await;
            sleep(Duration::from_millis(20)).await;
        }
    };
    let open_copies = async {
        for _ in 0..100 {
            let [from, to] = ["a", "copy"].map(|name| data_dir(&directory, name));
            tokio::task::spawn_blocking(move || copy(&from, &to)).await.unwrap();

            let mut reader = Daemon::start(&directory, single(&directory, "copy")).await;
            assert_eq!(reader.logged("starts without that data"), 0, "{}", reader.log());
            reader.kill().await;
        }
    };
    tokio::select! {
        () = load => {}
        () = open_copies => {}
    }
}

#[tokio::test]
async fn usage_that_a_full_disk_has_lost_makes_the_export_fail() {
    for is_member in [false, true] {
        let disk = Disk::new();
        let mut a = if is_member { disk.start_member(None).await } else { disk.start(disk.single()).await };
        furnish(&a, "before").await;
        disk.until_it_has(&a, "before").await;

        disk.begin("full");
        furnish(&a, "lost").await;
        a.signal("TERM");
        assert_eq!(a.ended().await, Some(2));
        disk.end("full");

        for _ in 0..2 {
            a = a.restart().await;
            until("the export fails", async || a.command("usage export api").await.err.contains("incomplete")).await;
            assert_eq!(billed(&a, "before").await, 100);
            a.stop().await;
        }
    }
}

#[tokio::test]
async fn usage_that_a_peer_has_kept_is_complete_in_spite_of_a_full_disk() {
    let disk = Disk::new();
    let b = disk.start_peer().await;
    let mut a = disk.start_member(Some(&b)).await;
    furnish(&a, "before").await;
    disk.until_it_has(&a, "before").await;

    disk.begin("full");
    furnish(&a, "kept").await;
    a.signal("TERM");
    a.ended().await;
    disk.end("full");

    let a = a.restart().await;
    until("it has the usage", async || a.ready().await && billed(&a, "kept").await == 100).await;
    assert!(furnish(&a, "after").await);
    assert!(a.command("usage export api").await.good().contains("kept"));
    assert_eq!(a.logged("could not save all metered usage"), 0);
}

#[tokio::test]
async fn a_start_with_too_little_room_exits_and_keeps_all_rows() {
    let directory = Arc::new(TempDir::new().unwrap());
    let with_room = |keys: u32| {
        let setup = single(&directory, "a");
        Setup { node: format!("{}\nmax_keys = {keys}", setup.node), ..setup }
    };
    let mut daemon = Daemon::start(&directory, with_room(10_000)).await;
    charge_all(&daemon).await;
    daemon.stop().await;

    let log = Daemon::try_start(&directory, with_room(1000)).await.err().expect("it does not start");
    assert!(log.contains("but max_keys is 1000"), "{log}");

    // the rows need room for 3839 keys
    let daemon = Daemon::start(&directory, with_room(3500)).await;
    assert_eq!(daemon.command("usage export api").await.good().lines().count(), 901);
}
