//! A quota keeps its exact count through crashes, a rotation of the secret, any order of starting, and long pauses.

use std::fs;
use std::sync::Arc;

use spillgate_harness::daemon::{Daemon, Setup, meet, until, write_secret};
use spillgate_harness::data_dir::{forty_are_left, keeping, spend_sixty, start_again, start_keeping_cluster};
use spillgate_harness::nodes::{all_see, behind, exhaust, spend, start_behind};
use spillgate_harness::relay::Relay;
use tempfile::TempDir;

const QUOTA: &str =
    "[[limit]]\nname = \"api\"\nalgorithm = \"fixed-window\"\nrate = \"100/365d\"\naccuracy = \"strict\"\n";
const UNUSED: &str = "snapshot or earlier counts are not used";

fn addresses(daemons: &[Daemon]) -> Vec<String> {
    daemons.iter().map(|daemon| daemon.cluster.unwrap().to_string()).collect()
}

/// Restarts a stopped node with only these seeds, and waits until it is ready.
async fn start_with(mut daemon: Daemon, seeds: &[Daemon]) -> Daemon {
    daemon.setup.seeds = addresses(seeds);
    let daemon = daemon.restart().await;
    until("it is ready", async || daemon.ready().await).await;
    daemon
}

async fn stop_all(daemons: &mut [Daemon]) {
    for daemon in daemons {
        daemon.stop().await;
    }
}

/// Returns the text of a new secret, as a line.
fn new_secret(directory: &TempDir) -> String {
    fs::read_to_string(write_secret(directory.path(), "new")).unwrap() + "\n"
}

#[tokio::test]
async fn a_quota_is_exact_after_each_node_was_killed() {
    let mut daemons = spillgate_harness::daemon::start_cluster(3, QUOTA).await;
    for left in [80.0, 60.0, 40.0] {
        spend(&daemons[0], "k", 20).await;
        all_see(&daemons, "k", left).await;
        let back = start_with(daemons.remove(0), &daemons).await;
        daemons.push(back);
        meet(&daemons).await;
    }
    all_see(&daemons, "k", 40.0).await;
    assert_eq!((exhaust(&daemons, "k").await, exhaust(&daemons, "unused").await), (40, 100));
}

#[tokio::test]
async fn counts_survive_a_rotation_of_the_secret_and_a_restart_of_all() {
    let mut daemons = start_keeping_cluster(&["a", "b", "c"]).await;
    spend_sixty(&daemons).await;
    let file = daemons[0].setup.secret.clone().unwrap();
    let (old, new) = (fs::read_to_string(&file).unwrap() + "\n", new_secret(&daemons[0].directory));
    for secrets in [format!("{old}{new}"), format!("{new}{old}"), new] {
        fs::write(&file, secrets).unwrap();
        for _ in 0..daemons.len() {
            stop_all(&mut daemons[..1]).await;
            let back = start_with(daemons.remove(0), &daemons).await;
            daemons.push(back);
            meet(&daemons).await;
            all_see(&daemons, "k", 40.0).await;
        }
    }
    stop_all(&mut daemons).await;
    let daemons = start_again(daemons).await;
    meet(&daemons).await;
    forty_are_left(&daemons).await;
    assert!(daemons.iter().all(|daemon| daemon.logged(UNUSED) == 0));
}

#[tokio::test]
async fn a_snapshot_under_another_key_of_the_hash_is_not_used_and_the_log_says_so() {
    let mut daemons = start_keeping_cluster(&["a"]).await;
    spend(&daemons[0], "k", 30).await;
    stop_all(&mut daemons).await;
    let (directory, file) = (daemons[0].directory.clone(), daemons[0].setup.secret.clone().unwrap());
    fs::write(&file, new_secret(&directory) + &fs::read_to_string(&file).unwrap()).unwrap();
    let first = [Daemon::start(&directory, Setup { secret: Some(file), ..keeping(&directory, "b") }).await];
    meet(&first).await;
    let a = start_with(daemons.remove(0), &first).await;
    until("it warns", async || a.logged(UNUSED) == 1).await;
    assert_eq!((a.level("k").await, first[0].logged(UNUSED)), (100.0, 0));
}

#[tokio::test]
async fn the_node_with_the_oldest_snapshot_may_start_first() {
    let mut stopped = start_keeping_cluster(&["a", "b", "c"]).await;
    spend(&stopped[0], "k", 10).await;
    stopped[0].stop().await;
    spend(&stopped[1], "k", 50).await;
    all_see(&stopped[1..], "k", 40.0).await;
    stop_all(&mut stopped[1..]).await;
    let mut daemons = vec![start_with(stopped.remove(0), &[]).await];
    assert_eq!(daemons[0].level("k").await, 90.0);
    for daemon in stopped {
        let back = start_with(daemon, &daemons).await;
        daemons.push(back);
    }
    meet(&daemons).await;
    all_see(&daemons, "k", 40.0).await;
    assert_eq!(exhaust(&daemons, "k").await, 40);
}

#[tokio::test]
async fn a_pause_beyond_forget_after_loses_neither_tokens_nor_grants() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let mut setups = behind(&mut relay, &directory, &["a", "b", "c"], QUOTA).await;
    setups.iter_mut().for_each(|setup| setup.cluster = "forget_after = \"2s\"".to_owned());
    let daemons = start_behind(&relay, &directory, setups).await;
    meet(&daemons).await;
    spend(&daemons[2], "k", 10).await;
    all_see(&daemons, "k", 90.0).await;
    // the others don't hear of these grants before they forget the node
    relay.split(&["c"], &["a", "b"]);
    spend(&daemons[2], "k", 5).await;
    daemons[2].signal("STOP");
    until("it is forgotten", async || daemons[0].logged("is forgotten") > 0).await;
    // more than the slices of two of three nodes had
    spend(&daemons[0], "k", 70).await;
    relay.heal();
    daemons[2].signal("CONT");
    meet(&daemons).await;
    all_see(&daemons, "k", 15.0).await;
    assert_eq!(exhaust(&daemons, "k").await, 15);
}
