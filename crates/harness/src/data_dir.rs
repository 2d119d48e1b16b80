//! Daemons with a data directory, and a quota that has to survive their restarts.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::daemon::{Daemon, Setup, meet, until, write_secret};
use super::nodes::{all_see, exhaust, spend};

/// Both limits hardly refill during a test.
const DAILY: &str = "[[limit]]\nname = \"api\"\nalgorithm = \"fixed-window\"\nrate = \"100/d\"\naccuracy = \"strict\"\n\
                     [[limit]]\nname = \"bucket\"\nrate = \"100/d\"\nburst = 100\n";

pub fn data_dir(directory: &TempDir, name: &str) -> PathBuf {
    directory.path().join(format!("data-{name}"))
}

/// The setup of a node that stores its table in its own directory.
pub fn keeping(directory: &TempDir, name: &str) -> Setup {
    let node = format!("data_dir = {:?}\nsnapshot_interval = \"100ms\"", data_dir(directory, name));
    Setup { name: name.to_owned(), node, ..Setup::single(DAILY) }
}

pub async fn start_keeping_cluster(names: &[&str]) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let secret = write_secret(directory.path(), "secret");
    let mut daemons: Vec<Daemon> = Vec::new();
    for name in names {
        let seeds = daemons.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect();
        let setup = Setup { secret: Some(secret.clone()), seeds, ..keeping(&directory, name) };
        daemons.push(Daemon::start(&directory, setup).await);
    }
    meet(&daemons).await;
    daemons
}

/// Starts all daemons again with their old ports. Each has all others as seeds.
pub async fn start_again(mut stopped: Vec<Daemon>) -> Vec<Daemon> {
    let seeds: Vec<String> = stopped.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect();
    let mut starting = JoinSet::new();
    for daemon in &mut stopped {
        daemon.setup.seeds.clone_from(&seeds);
    }
    for daemon in stopped {
        starting.spawn(daemon.restart());
    }
    let mut daemons = starting.join_all().await;
    daemons.sort_by(|a, b| a.name.cmp(&b.name));
    daemons
}

async fn bucket_level(daemon: &Daemon) -> f64 {
    daemon.get("/v1/keys/bucket/k").await["level"].as_f64().unwrap()
}

/// Takes 60 of the 100 tokens of each limit, 20 at each node.
pub async fn spend_sixty(daemons: &[Daemon]) {
    for daemon in daemons {
        spend(daemon, "k", 20).await;
        let body = json!({"limit": "bucket", "key": "k", "cost": 20, "wait_ms": 1000});
        let response = daemon.post("/v1/check", body).await.unwrap();
        assert_eq!(response["allowed"], true, "{response}");
    }
    all_see(daemons, "k", 40.0).await;
    for daemon in daemons {
        until("all know of the bucket", async || bucket_level(daemon).await.round() == 40.0).await;
    }
}

/// Checks that each limit has 40 tokens left, and that the nodes grant no more than that.
pub async fn forty_are_left(daemons: &[Daemon]) {
    for daemon in daemons {
        assert_eq!(daemon.level("k").await.round(), 40.0, "{}: {}", daemon.name, daemon.log());
        assert_eq!(bucket_level(daemon).await.round(), 40.0, "{}", daemon.name);
    }
    let rest = exhaust(daemons, "k").await;
    assert_eq!(rest, 40);
}
