//! A directory of a single node or of another cluster changes no cluster that has data, unless its operator wants that.

use std::fs;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, meet, until, write_secret};
use spillgate_harness::data_dir::{data_dir, keeping};
use spillgate_harness::nodes::{member, until_held};
use spillgate_harness::ports::free_port;
use tempfile::TempDir;

use super::{LIMITS, files_set_aside, furnish, has};

async fn start(directory: &Arc<TempDir>, setup: Setup) -> Daemon {
    let daemon = Daemon::start(directory, setup).await;
    until("it is ready", async || daemon.ready().await).await;
    daemon
}

fn joining(directory: &Arc<TempDir>, name: &str, seed: Option<&Daemon>) -> Setup {
    let seeds = seed.and_then(|seed| seed.cluster).iter().map(ToString::to_string).collect();
    Setup { node: keeping(directory, name).node, seeds, ..member(directory, name, LIMITS) }
}

/// The node `a` as a single node, in another cluster, and under another secret.
fn experiments(directory: &Arc<TempDir>) -> [Setup; 3] {
    [
        Setup { limits: LIMITS.to_owned(), ..keeping(directory, "a") },
        Setup { cluster_name: "staging".to_owned(), ..joining(directory, "a", None) },
        Setup { secret: Some(write_secret(directory.path(), "staging")), ..joining(directory, "a", None) },
    ]
}

/// Leaves files on the disk of `a` that have the key `tried`.
async fn try_out(directory: &Arc<TempDir>, setup: Setup) {
    let mut daemon = start(directory, setup).await;
    assert!(furnish(&daemon, "tried").await);
    daemon.stop().await;
}

async fn billed(daemon: &Daemon, key: &str) -> u64 {
    daemon.get(&format!("/v1/usage/api/{key}")).await["usage"][0]["used"].as_u64().unwrap_or(0)
}

async fn bans(daemon: &Daemon) -> usize {
    daemon.get("/v1/bans").await["bans"].as_array().unwrap().len()
}

#[tokio::test]
async fn a_foreign_directory_is_set_aside_and_a_flag_merges_it() {
    for experiment in 0..3 {
        let directory = Arc::new(TempDir::new().unwrap());
        try_out(&directory, experiments(&directory)[experiment].clone()).await;
        let b = start(&directory, joining(&directory, "b", None)).await;
        b.check("customer", 5).await;

        let mut a = start(&directory, joining(&directory, "a", Some(&b))).await;
        until("it is set aside", async || files_set_aside(&a).await == json!(["spillgate.data.foreign"])).await;
        assert!(a.logged("--merge-data") > 0 && a.command("doctor").await.out.contains("--merge-data"), "{}", a.log());
        assert!(!a.command("changes").await.out.contains("tried"));
        a.stop().await;
        assert_eq!((billed(&b, "tried").await, bans(&b).await), (0, 0), "experiment {experiment}");

        let folder = data_dir(&directory, "a").join("spillgate.data.foreign");
        let variables = [("SPILLGATE_DATA_DIR", folder.to_str().unwrap()), ("SPILLGATE_MERGE_DATA", "true")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let mut a = start(&directory, Setup { variables, ..joining(&directory, "a", Some(&b)) }).await;
        until("the cluster has the data", async || (billed(&b, "tried").await, bans(&b).await) == (100, 1)).await;
        assert_eq!(billed(&b, "customer").await, 5);

        // an operator who reads that the usage is unused would charge it again
        a.stop().await;
        assert_eq!(a.logged("spillgate.usage.foreign"), 0, "{}", a.log());
    }
}

#[tokio::test]
async fn one_node_becomes_three_whether_it_starts_first_or_last() {
    for is_first in [true, false] {
        let directory = Arc::new(TempDir::new().unwrap());
        try_out(&directory, experiments(&directory)[0].clone()).await;

        let mut daemons: Vec<Daemon> = Vec::new();
        for name in if is_first { ["a", "b", "c"] } else { ["b", "c", "a"] } {
            daemons.push(start(&directory, joining(&directory, name, daemons.first())).await);
        }
        meet(&daemons).await;

        for daemon in &daemons {
            until("it has the data", async || (billed(daemon, "tried").await, bans(daemon).await) == (100, 1)).await;
            assert_eq!(files_set_aside(daemon).await, json!([]));
        }
        assert!(!is_first || has(&daemons[2], "tried").await);
    }
}

#[tokio::test]
async fn after_a_power_loss_the_nodes_with_the_clusters_own_data_begin() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut b = start(&directory, joining(&directory, "b", None)).await;
    furnish(&b, "customer").await;
    b.stop().await;
    // the single node's files are the newer ones
    try_out(&directory, experiments(&directory)[0].clone()).await;

    let a = Daemon::start(&directory, joining(&directory, "a", Some(&b))).await;
    let daemons = [a, b.restart().await];
    meet(&daemons).await;

    assert!(has(&daemons[0], "customer").await);
    assert_eq!((billed(&daemons[1], "tried").await, bans(&daemons[1]).await), (0, 1));
    until("it is set aside", async || fs::exists(data_dir(&directory, "a").join("spillgate.data.foreign")).unwrap())
        .await;
}

#[tokio::test]
async fn a_node_with_a_single_nodes_data_waits_for_seeds_that_do_not_respond() {
    let directory = Arc::new(TempDir::new().unwrap());
    try_out(&directory, experiments(&directory)[0].clone()).await;

    let seeds = vec![format!("127.0.0.1:{}", free_port())];
    let a = Daemon::start(&directory, Setup { seeds, ..joining(&directory, "a", None) }).await;
    until_held(&a, &["only the data of a node without a cluster", "--merge-data"]).await;
}
