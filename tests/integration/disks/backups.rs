//! What a restored backup bills, and what the nodes report about it.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, meet, until, write_secret};
use spillgate_harness::data_dir::{data_dir, keeping};
use spillgate_harness::nodes::member;
use spillgate_harness::world::World;
use tempfile::TempDir;

use super::FILES;

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '1000000/100 years'\n";
const NAMES: [&str; 3] = ["a", "b", "c"];

async fn join(directory: &Arc<TempDir>, name: &str, cluster: &mut Vec<Daemon>) {
    let seeds = cluster.iter().filter_map(|seed| seed.cluster).map(|address| address.to_string()).collect();
    let setup = Setup { node: keeping(directory, name).node, seeds, ..member(directory, name, LIMITS) };
    cluster.push(Daemon::start(directory, setup).await);
    meet(cluster).await;
}

async fn start(directory: &Arc<TempDir>, names: &[&str]) -> Vec<Daemon> {
    let mut cluster = Vec::new();
    for name in names {
        join(directory, name, &mut cluster).await;
    }
    cluster
}

async fn charge(daemon: &Daemon, cost: u64) {
    daemon.post("/v1/charge", json!({"limit": "api", "key": "acme", "cost": cost})).await.unwrap();
}

async fn billed(daemon: &Daemon) -> u64 {
    daemon.get("/v1/usage/api/acme").await["usage"][0]["used"].as_u64().unwrap_or(0)
}

async fn all_bill(cluster: &[Daemon], tokens: u64) {
    for daemon in cluster {
        until(&format!("{} bills {tokens}", daemon.name), async || billed(daemon).await == tokens).await;
    }
}

/// The tokens that the nodes have reported as perhaps missing.
async fn reported(cluster: &[Daemon]) -> u64 {
    let mut tokens = 0;
    for daemon in cluster {
        tokens += daemon.get("/v1/cluster").await["health"]["hidden_usage"]["tokens"].as_u64().unwrap_or(0);
    }
    tokens
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in FILES.into_iter().filter(|file| from.join(file).exists()) {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

/// Lets a cluster bill 300 tokens, backs one of its nodes up, and loses all disks.
async fn lose_a_cluster() -> Arc<TempDir> {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut cluster = start(&directory, &NAMES).await;
    charge(&cluster[0], 100).await;
    charge(&cluster[1], 200).await;
    all_bill(&cluster, 300).await;

    cluster[1].stop().await;
    copy(&data_dir(&directory, "b"), &directory.path().join("backup"));
    for daemon in [0, 2] {
        cluster[daemon].kill().await;
    }
    for name in NAMES {
        fs::remove_dir_all(data_dir(&directory, name)).unwrap();
    }
    directory
}

/// Starts the node `name` on the backup. If it runs, it is stopped first.
async fn restore(directory: &Arc<TempDir>, name: &str, cluster: &mut Vec<Daemon>) {
    if let Some(index) = cluster.iter().position(|daemon| daemon.name == name) {
        cluster.remove(index).stop().await;
        fs::remove_dir_all(data_dir(directory, name)).unwrap();
    }
    copy(&directory.path().join("backup"), &data_dir(directory, name));
    join(directory, name, cluster).await;
}

#[tokio::test]
async fn a_backup_that_starts_first_is_exact_however_often_it_is_restored() {
    let directory = lose_a_cluster().await;
    let mut cluster = Vec::new();
    for (name, tokens) in [("b", 310), ("a", 320), ("c", 330), ("b", 340)] {
        restore(&directory, name, &mut cluster).await;
        charge(cluster.last().unwrap(), 10).await;

        all_bill(&cluster, tokens).await;
        assert_eq!(reported(&cluster).await, 0, "after {name}");
    }
}

#[tokio::test]
async fn a_backup_that_hides_the_total_of_a_stopped_node_reports_those_tokens() {
    let directory = lose_a_cluster().await;
    let mut cluster = start(&directory, &NAMES).await;
    for (daemon, cost) in cluster.iter().zip([10, 40, 20]) {
        charge(daemon, cost).await;
    }
    all_bill(&cluster, 70).await;

    // The 40 tokens of b's ended run become a mere total, which that of the backup hides.
    cluster.remove(1).stop().await;
    for daemon in &cluster {
        let cells = async || daemon.get("/v1/keys/api/acme").await["replicas"].to_string();
        until("the cell of b is folded", async || !cells().await.contains(r#""node":"b""#)).await;
    }
    fs::remove_dir_all(data_dir(&directory, "b")).unwrap();

    for name in ["b", "d"] {
        restore(&directory, name, &mut cluster).await;
        all_bill(&cluster, 330).await;
        assert_eq!(reported(&cluster).await, 40, "after {name}");
    }
}

#[tokio::test]
async fn a_backup_that_replaces_the_cluster_right_after_a_stop_bills_no_token_twice() {
    let replace = async |imported: u64| {
        let directory = lose_a_cluster().await;
        let mut cluster = start(&directory, &["a", "b", "d"]).await;
        cluster[1].send("PUT", "/v1/usage/api/acme", json!({"used": imported})).await;
        all_bill(&cluster, imported).await;
        for (daemon, cost) in cluster.iter().zip([10, 40, 20]) {
            charge(daemon, cost).await;
        }
        all_bill(&cluster, imported + 70).await;

        // Only a is left of the backup's members, so b begins a cluster. The others may have folded b's cell by then.
        restore(&directory, "b", &mut cluster).await;

        until("all nodes have one bill, and have reported what it lacks", async || {
            let bills = [billed(&cluster[0]).await, billed(&cluster[1]).await, billed(&cluster[2]).await];
            let is_right = bills[0] <= 370 && bills[0] + reported(&cluster).await >= 370;
            is_right && bills.iter().all(|bill| *bill == bills[0])
        })
        .await;
    };
    join_all([0, 300].map(replace)).await;
}

#[tokio::test]
async fn a_backup_that_joins_is_not_added_to_a_recent_import_and_each_node_says_so() {
    let join_import = async |(imported, tokens): (u64, u64)| {
        let directory = lose_a_cluster().await;
        let mut cluster = start(&directory, &["a", "b"]).await;
        cluster[0].send("PUT", "/v1/usage/api/acme", json!({"used": imported})).await;
        all_bill(&cluster, imported).await;
        charge(&cluster[0], 30).await;

        restore(&directory, "c", &mut cluster).await;
        all_bill(&cluster, tokens).await;

        let finding = format!("(keys: 1, tokens that may be missing: {})", imported.min(300));
        for daemon in &cluster {
            until(&finding, async || daemon.command("doctor --json").await.out.contains(&finding)).await;
        }
        until("the log has it", async || cluster.iter().any(|one| one.logged("usage may be missing") == 1)).await;
    };
    join_all([(40, 330), (300, 330), (500, 530)].map(join_import)).await;
}

#[tokio::test]
async fn a_backup_from_before_a_new_secret_opens_with_both_secrets() {
    let directory = lose_a_cluster().await;
    let old = fs::read_to_string(directory.path().join("secret")).unwrap();
    let file = write_secret(directory.path(), "secret");
    fs::write(&file, format!("{}\n{old}", fs::read_to_string(&file).unwrap().trim())).unwrap();
    let mut cluster = Vec::new();

    restore(&directory, "b", &mut cluster).await;

    assert_eq!(billed(&cluster[0]).await, 300);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_backup_of_a_year_ago_opens_on_one_node_and_on_three() {
    let directory = lose_a_cluster().await;
    let world = World::new();
    world.set_clock(366 * 86_400);

    for names in [&NAMES[..1], &NAMES] {
        let mut cluster: Vec<Daemon> = Vec::new();
        for name in names {
            copy(&directory.path().join("backup"), &data_dir(&directory, name));
            let seeds = cluster.iter().filter_map(|seed| seed.cluster).map(|address| address.to_string()).collect();
            let setup = Setup { node: keeping(&directory, name).node, seeds, ..member(&directory, name, LIMITS) };
            cluster.push(Daemon::start(&directory, world.of(setup)).await);
        }
        meet(&cluster).await;

        all_bill(&cluster, 300).await;
        for daemon in &mut cluster {
            daemon.kill().await;
        }
    }
}

#[tokio::test]
async fn a_copy_of_a_running_nodes_folder_has_the_usage_up_to_its_last_write() {
    let directory = Arc::new(TempDir::new().unwrap());
    let source = start(&directory, &["a"]).await.remove(0);
    let elsewhere = Arc::new(TempDir::new().unwrap());
    fs::copy(directory.path().join("secret"), elsewhere.path().join("secret")).unwrap();

    let load = async {
        loop {
            charge(&source, 1).await;
        }
    };
    let copies = async {
        let mut restored = Vec::new();
        until("five copies have differed", async || {
            let name = format!("copy-{}", restored.len());
            copy(&data_dir(&directory, "a"), &data_dir(&elsewhere, &name));
            let granted = billed(&source).await;

            let daemon = start(&elsewhere, &[&name]).await.remove(0);
            let tokens = billed(&daemon).await;
            assert!((restored.last().copied().unwrap_or(0)..=granted).contains(&tokens), "{restored:?}, {tokens}");
            assert_eq!(daemon.get("/v1/cluster").await["health"]["files_set_aside"], json!([]));

            restored.push(tokens);
            restored.chunk_by(u64::eq).count() >= 5
        })
        .await;
    };
    tokio::select! {
        () = load => {}
        () = copies => {}
    }
}
