//! A node that can't use its files does not serve without their rows and settings.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::json;
use spillgate_harness::command::run_in;
use spillgate_harness::daemon::{Daemon, Setup, meet, until, write_secret};
use spillgate_harness::data_dir::{data_dir, keeping, start_again};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{member, until_held};
use tempfile::TempDir;

use super::{FILES, LIMITS, files_set_aside, furnish, has};

fn single(directory: &TempDir) -> Setup {
    Setup { limits: LIMITS.to_owned(), ..keeping(directory, "a") }
}

fn of_cluster(directory: &Arc<TempDir>, name: &str) -> Setup {
    Setup { node: keeping(directory, name).node, ..member(directory, name, LIMITS) }
}

async fn start(directory: &Arc<TempDir>, setup: Setup) -> Daemon {
    let daemon = Daemon::start(directory, setup).await;
    until("it is ready", async || daemon.ready().await).await;
    daemon
}

/// Leaves files on the disk that have the key `old`.
async fn run_and_stop(directory: &Arc<TempDir>, setup: Setup) {
    let mut daemon = start(directory, setup).await;
    assert!(furnish(&daemon, "old").await);
    daemon.stop().await;
}

fn files(directory: &TempDir) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(data_dir(directory, "a")).unwrap().map(|file| file.unwrap().path());
    paths.filter(|path| !path.ends_with("spillgate.tmp")).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Changes a file of the node `a`, and returns its path.
fn harm(directory: &TempDir, file: &str, change: impl FnOnce(&mut Vec<u8>)) -> PathBuf {
    let path = data_dir(directory, "a").join(file);
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(&path, bytes).unwrap();
    path
}

fn flip_last_byte(bytes: &mut Vec<u8>) {
    let last = bytes.pop().unwrap();
    bytes.push(last ^ 1);
}

#[tokio::test]
async fn a_single_node_exits_until_its_operator_gives_the_damaged_part_up() {
    for (file, kept_limit) in [("spillgate.usage", "old"), ("spillgate.keys", "api")] {
        let directory = Arc::new(TempDir::new().unwrap());
        run_and_stop(&directory, single(&directory)).await;
        let path = harm(&directory, file, flip_last_byte);
        let before = files(&directory);

        let log = Daemon::try_start(&directory, single(&directory)).await.err().expect("it does not start");
        let way_around = format!("copy {0} to {0}.unusable", path.display());
        assert!(log.contains("is damaged in part") && log.contains(&way_around), "{log}");
        let doctor = run_in(directory.path(), &["doctor", "--config", "a.toml", "--addr", "unix:none.sock"]).await;
        assert!(doctor.out.contains(&way_around), "{doctor:?}");
        assert_eq!(files(&directory), before);

        let copy = format!("{}.unusable", path.display());
        fs::copy(&path, &copy).unwrap();
        let daemon = start(&directory, single(&directory)).await;
        let peek = daemon.post("/v1/check", json!({"limit": kept_limit, "key": "old", "cost": 0})).await.unwrap();
        assert_eq!(peek["remaining"], if kept_limit == "api" { 900 } else { 7 });

        assert!(daemon.command("doctor").await.out.contains(&format!("{file}.unusable")));
        assert_eq!(sample(&daemon, "spillgate_files_set_aside").await, 1.0);
        until("the file is replaced", async || fs::read(&path).unwrap() != before[&path]).await;
        fs::remove_file(copy).unwrap();
        assert_eq!(files_set_aside(&daemon).await, json!([]));
    }
}

#[tokio::test]
async fn a_node_that_has_lost_its_cluster_section_exits() {
    let directory = Arc::new(TempDir::new().unwrap());
    run_and_stop(&directory, of_cluster(&directory, "a")).await;
    let before = files(&directory);

    let log = Daemon::try_start(&directory, single(&directory)).await.err().expect("it does not start");

    assert!(log.contains(r#"spillgate.usage belongs to the cluster "test""#) && log.contains("[cluster]"), "{log}");
    assert_eq!(files(&directory), before);
}

#[tokio::test]
async fn a_member_with_another_secret_or_name_is_not_ready_and_leaves_its_files_alone() {
    let try_change = async |(is_new_secret, parts): (bool, [&str; 2])| {
        let directory = Arc::new(TempDir::new().unwrap());
        let right = of_cluster(&directory, "a");
        run_and_stop(&directory, right.clone()).await;
        let before = files(&directory);

        let wrong = if is_new_secret {
            Setup { secret: Some(write_secret(directory.path(), "new")), ..right.clone() }
        } else {
            Setup { cluster_name: "other".to_owned(), ..right.clone() }
        };
        let mut daemon = Daemon::start(&directory, wrong).await;
        until_held(&daemon, &parts).await;
        daemon.stop().await;
        assert_eq!(files(&directory), before);

        assert!(has(&start(&directory, right).await, "old").await);
    };

    let secret = (true, ["spillgate.usage was written under another secret", "second line"]);
    let name = (false, ["spillgate.keys belongs to the cluster", "in [cluster]"]);
    join_all([secret, name].map(try_change)).await;
}

#[tokio::test]
async fn the_peers_begin_without_a_member_whose_files_are_damaged() {
    let directory = Arc::new(TempDir::new().unwrap());
    let b = start(&directory, of_cluster(&directory, "b")).await;
    let seeds = vec![b.cluster.unwrap().to_string()];
    let a = start(&directory, Setup { seeds, ..of_cluster(&directory, "a") }).await;
    furnish(&b, "old").await;
    until("a has all", async || has(&a, "old").await).await;

    // `a` stops last, so its files are the newest
    let mut daemons = vec![b, a];
    for daemon in &mut daemons {
        daemon.stop().await;
    }
    for file in FILES {
        harm(&directory, file, flip_last_byte);
    }
    let daemons = start_again(daemons).await;
    meet(&daemons).await;

    for daemon in &daemons {
        assert!(has(daemon, "old").await, "{}", daemon.log());
    }
    let aside = json!(["spillgate.keys.unusable", "spillgate.snapshot.torn", "spillgate.usage.unusable"]);
    until("the files are set aside", async || files_set_aside(&daemons[0]).await == aside).await;
}

#[tokio::test]
async fn a_node_without_data_begins_no_cluster_beside_a_member_that_can_not_use_its_files() {
    let directory = Arc::new(TempDir::new().unwrap());
    let right = of_cluster(&directory, "a");
    run_and_stop(&directory, right.clone()).await;
    let before = files(&directory);

    let renamed = |setup| Setup { cluster_name: "other".to_owned(), ..setup };
    let mut a = Daemon::start(&directory, renamed(right.clone())).await;
    let seeds = vec![a.cluster.unwrap().to_string()];
    let empty = Daemon::start(&directory, renamed(Setup { seeds, ..of_cluster(&directory, "b") })).await;

    until_held(&empty, &["the peers that have some can't use their files: a"]).await;
    assert!(!a.ready().await);
    a.stop().await;
    assert_eq!(files(&directory), before);
    assert!(has(&start(&directory, right).await, "old").await);
}

#[tokio::test]
async fn the_torn_end_of_a_log_is_no_damage() {
    for end in [&[200, 0, 0, 0, 1, 2, 3][..], &[0; 4096]] {
        let directory = Arc::new(TempDir::new().unwrap());
        run_and_stop(&directory, single(&directory)).await;
        for file in ["spillgate.keys", "spillgate.usage"] {
            harm(&directory, file, |bytes| bytes.extend(end));
        }

        let mut daemon = start(&directory, single(&directory)).await;
        assert!(furnish(&daemon, "new").await);
        daemon.stop().await;

        let daemon = start(&directory, single(&directory)).await;
        assert!(has(&daemon, "old").await && has(&daemon, "new").await);
        assert_eq!(files_set_aside(&daemon).await, json!([]));
    }
}

#[tokio::test]
async fn files_without_rows_or_settings_hold_no_node() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemon = start(&directory, of_cluster(&directory, "a")).await;
    daemon.post("/v1/check", json!({"limit": "bucket", "key": "k"})).await.unwrap();
    daemon.stop().await;

    let secret = Some(write_secret(directory.path(), "new"));
    start(&directory, Setup { secret, ..of_cluster(&directory, "a") }).await.stop().await;
    let daemon = start(&directory, single(&directory)).await;

    assert!(daemon.logged("starts without that data") > 0, "{}", daemon.log());
}
