//! A single node migrates the files of the last release, and that release does not serve beside the new files.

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

use super::upgrade::last_release;

const LIMITS: &str =
    "[[limit]]\nname = 'api'\nrate = '1000/100 years'\n[[limit]]\nname = 'bucket'\nrate = '1/d'\nburst = 1000\n";
const KEYS: u64 = 10_000;

fn single(directory: &TempDir, name: &str) -> Setup {
    Setup { limits: LIMITS.to_owned(), ..keeping(directory, name) }
}

/// The ledger: what a key has used under both limits.
const fn used(key: u64) -> u64 {
    1 + key % 7
}

/// Lets the last release write the directory of the node `old`.
async fn furnish(directory: &Arc<TempDir>) {
    let mut daemon = Daemon::start(directory, Setup { program: last_release(), ..single(directory, "old") }).await;
    for first in (0..KEYS).step_by(500) {
        let both =
            |key| ["api", "bucket"].map(|limit| json!({"limit": limit, "key": format!("k{key}"), "cost": used(key)}));
        daemon
            .post("/v1/checks", json!({"checks": Vec::from_iter((first..first + 500).flat_map(both))}))
            .await
            .unwrap();
    }
    daemon.send("PUT", "/v1/bans/api/thief", json!({"for": "1h"})).await;
    daemon.stop().await;
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// How many of the files of a backup have the new format.
fn migrated(directory: &Path) -> usize {
    let is_new = |kind: &&str| {
        fs::read(directory.join(format!("spillgate.{kind}")))
            .unwrap()
            .starts_with(format!("spillgate {kind} 2\n").as_bytes())
    };
    ["keys", "usage", "snapshot"].into_iter().filter(is_new).count()
}

async fn assert_has_all(daemon: &Daemon) {
    let export = daemon.command("usage export api").await.good();
    let billed = export.lines().skip(1).map(|row| row.split(',').nth(4).unwrap().parse::<u64>().unwrap());
    assert_eq!(billed.sum::<u64>(), (0..KEYS).map(used).sum::<u64>());

    for key in (0..KEYS).step_by(997) {
        let peek = daemon.post("/v1/check", json!({"limit": "bucket", "key": format!("k{key}"), "cost": 0})).await;
        assert_eq!(peek.unwrap()["remaining"], 1000 - used(key));
    }
    assert_eq!(daemon.check("thief", 1).await["reason"], "banned");
}

#[tokio::test]
async fn a_kill_at_any_moment_of_the_migration_loses_nothing() {
    let directory = Arc::new(TempDir::new().unwrap());
    furnish(&directory).await;
    let own = data_dir(&directory, "a");
    let mut random = StdRng::seed_from_u64(1);

    for round in 0..12 {
        copy(&data_dir(&directory, "old"), &own);
        let mut daemon = Daemon::start(&directory, single(&directory, "a")).await;
        while migrated(&own) <= round % 3 {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_millis(random.random_range(0..20))).await;
        daemon.kill().await;

        let mut daemon = daemon.restart().await;
        assert_has_all(&daemon).await;
        until("all files are migrated", async || migrated(&own) == 3).await;
        daemon.kill().await;
    }
    assert_has_all(&Daemon::start(&directory, single(&directory, "a")).await).await;
}

#[tokio::test]
async fn the_last_release_exits_on_the_new_files_even_beside_earlier_copies_of_them() {
    let directory = Arc::new(TempDir::new().unwrap());
    furnish(&directory).await;
    let own = data_dir(&directory, "a");
    copy(&data_dir(&directory, "old"), &own);

    for _ in 0..2 {
        Daemon::start(&directory, single(&directory, "a")).await.stop().await;
        let old = Setup { program: last_release(), ..single(&directory, "a") };
        let log = Daemon::try_start(&directory, old).await.err().expect("it does not start");
        assert!(log.contains("spillgate.keys has an unknown format") && log.contains("spillgate.usage has"), "{log}");

        // a rollback from the backup keeps the new files under the names that the last release would give them
        for (file, suffix) in [("keys", "unusable"), ("usage", "unusable"), ("snapshot", "newer")] {
            let name = format!("spillgate.{file}");
            fs::rename(own.join(&name), own.join(format!("{name}.{suffix}"))).unwrap();
            fs::copy(data_dir(&directory, "old").join(&name), own.join(name)).unwrap();
        }
    }
    assert_has_all(&Daemon::start(&directory, Setup { program: last_release(), ..single(&directory, "a") }).await)
        .await;
}
