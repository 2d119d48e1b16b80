//! A disk that is full, read-only, gone or hangs, a process without file descriptors, and backups.

mod backups;
mod damage;
mod default_directory;
mod descriptors;
mod foreign;
mod running;
mod starting;
mod unusable_files;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::data_dir::{data_dir, keeping};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::member;
use tempfile::TempDir;

/// `api` is metered, so its counts are in the log of usage. Those of `bucket` are in the snapshot.
const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '1000/100 years'\nconfirm_wait = '5s'\n\
                      [[limit]]\nname = 'bucket'\nrate = '1/d'\nburst = 1000\nconfirm_wait = '5s'\n";
const FILES: [&str; 3] = ["spillgate.keys", "spillgate.snapshot", "spillgate.usage"];

/// The disk of the node `a`, with the faults of `faults.c`.
struct Disk(Arc<TempDir>);

impl Disk {
    fn new() -> Self {
        let disk = Self(Arc::new(TempDir::new().unwrap()));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/disks/faults.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-Wall", "-Wno-nonnull-compare", "-Werror", "-o"]);
        let made = compiler.arg(disk.0.path().join("faults.so")).args([source, "-ldl"]).status().unwrap();
        assert!(made.success(), "cc faults.c: {made}");
        disk
    }

    /// The setup of `a` as a single node.
    fn single(&self) -> Setup {
        let path = self.0.path().to_str().unwrap();
        let variables =
            vec![("LD_PRELOAD".to_owned(), format!("{path}/faults.so")), ("DISK_FAULTS".to_owned(), path.to_owned())];
        Setup { limits: LIMITS.to_owned(), variables, ..keeping(&self.0, "a") }
    }

    /// Starts `a` as a member of a cluster, and waits until it is ready.
    async fn start_member(&self, seed: Option<&Daemon>) -> Daemon {
        let seeds = seed.and_then(|seed| seed.cluster).iter().map(ToString::to_string).collect();
        self.start(Setup { secret: member(&self.0, "a", "").secret, seeds, ..self.single() }).await
    }

    /// Starts `b`, which has no data directory, and waits until it is ready.
    async fn start_peer(&self) -> Daemon {
        self.start(member(&self.0, "b", LIMITS)).await
    }

    async fn start(&self, setup: Setup) -> Daemon {
        let daemon = Daemon::start(&self.0, setup).await;
        until("it is ready", async || daemon.ready().await).await;
        daemon
    }

    fn begin(&self, fault: &str) {
        fs::write(self.0.path().join(fault), "").unwrap();
    }

    fn end(&self, fault: &str) {
        fs::remove_file(self.0.path().join(fault)).unwrap();
    }

    fn directory(&self) -> PathBuf {
        data_dir(&self.0, "a")
    }

    fn read(&self, file: &str) -> Vec<u8> {
        fs::read(self.directory().join(file)).unwrap_or_default()
    }

    /// Waits until the files have all that [`furnish`] has given to `key`, and the node reports no trouble. A copy of the
    /// files is read by another process, because a node that stops writes them in any case.
    async fn until_it_has(&self, daemon: &Daemon, key: &str) {
        let copy = Arc::new(TempDir::new().unwrap());
        until("all files are there", async || FILES.iter().all(|file| self.directory().join(file).is_file())).await;
        until("the files have everything", async || {
            let _ = fs::remove_dir_all(data_dir(&copy, "a"));
            fs::create_dir(data_dir(&copy, "a")).unwrap();
            for file in FILES {
                fs::write(data_dir(&copy, "a").join(file), self.read(file)).unwrap();
            }
            let secret = daemon.setup.secret.clone();
            let mut reader =
                Daemon::start(&copy, Setup { limits: LIMITS.to_owned(), secret, ..keeping(&copy, "a") }).await;
            until("the reader is ready", async || reader.ready().await).await;
            let has_all = has(&reader, key).await;
            reader.kill().await;
            has_all
        })
        .await;
        until("the trouble is over", async || sample(daemon, "spillgate_disk_failing").await == 0.0).await;
        assert_eq!(finding(daemon).await.filter(|cause| !cause.contains("could not use the data")), None);
    }
}

/// Gives `key` something for each file: counts, a ban, and a limit of its name. Returns whether the node has saved the last two.
async fn furnish(daemon: &Daemon, key: &str) -> bool {
    for limit in ["api", "bucket"] {
        let response = daemon.post("/v1/check", json!({"limit": limit, "key": key, "cost": 100})).await.unwrap();
        assert_eq!(response["allowed"], true, "{response}");
    }
    let limit = daemon.send("PUT", &format!("/v1/limits/{key}"), json!({"rate": "7/h"})).await.json();
    let ban = daemon.send("PUT", &format!("/v1/bans/{key}/thief"), json!({"for": "1h"})).await.json();
    assert_eq!(limit["persistent"], ban["persistent"]);
    ban["persistent"].as_bool().unwrap()
}

/// Whether the node knows all that [`furnish`] has given to `key`.
async fn has(daemon: &Daemon, key: &str) -> bool {
    let peek = async |limit: &str, key: &str| {
        daemon.post("/v1/check", json!({"limit": limit, "key": key, "cost": 0})).await.unwrap_or(Value::Null)
    };
    peek("api", key).await["remaining"] == 900
        && peek("bucket", key).await["remaining"] == 900
        && peek(key, "thief").await["reason"] == "banned"
}

/// The first thing that `doctor` says about the disk.
async fn finding(daemon: &Daemon) -> Option<String> {
    let findings = daemon.get("/v1/doctor").await;
    let about_disk = findings["findings"].as_array()?.iter().find(|finding| finding["check"] == "snapshots")?;
    about_disk["cause"].as_str().map(str::to_owned)
}

/// Waits until `doctor`, the log and the metric report trouble. The first two must name `cause`.
async fn until_reported(daemon: &Daemon, cause: &str) {
    until("doctor names the cause", async || finding(daemon).await.is_some_and(|found| found.contains(cause))).await;
    until("the log names the cause", async || daemon.logged(cause) > 0).await;
    assert_eq!(sample(daemon, "spillgate_disk_failing").await, 1.0);
}

async fn files_set_aside(daemon: &Daemon) -> Value {
    daemon.get("/v1/cluster").await["health"]["files_set_aside"].clone()
}
