//! Starts several daemons behind a relay, takes all their tokens, and observes them together.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::daemon::{DEADLINE, Daemon, Setup, meet, until, write_secret};
use crate::relay::Relay;

/// How long a request waits for tokens from peers.
const WAIT_MS: u64 = 300;
/// The same for a request that has to get all remaining tokens. On a busy machine, tokens of another node may come
/// late.
const DRAIN_WAIT_MS: u64 = 2000;
/// More tokens than any limit has that a test uses up. A limit that is off then fails the test instead of hanging it.
const DRAINED_MAX: u64 = 10_000;

/// The setup of a cluster's node in `directory`, without seeds.
pub fn member(directory: &TempDir, name: &str, limits: &str) -> Setup {
    let secret = directory.path().join("secret");
    let secret = if secret.exists() { secret } else { write_secret(directory.path(), "secret") };
    Setup { name: name.to_owned(), secret: Some(secret), ..Setup::single(limits) }
}

/// Setups of nodes that reach each other only through the relay. Each has all of them as seeds.
pub async fn behind(relay: &mut Relay, directory: &TempDir, names: &[&str], limits: &str) -> Vec<Setup> {
    for name in names {
        relay.open(name).await;
    }
    let seeds: Vec<String> = names.iter().map(|name| relay.address(name).to_string()).collect();
    let setup = |name: &&str| Setup {
        advertise: Some(relay.address(name)),
        seeds: seeds.clone(),
        ..member(directory, name, limits)
    };
    names.iter().map(setup).collect()
}

/// Starts all nodes at once, and tells the relay their ports.
pub async fn start_behind(relay: &Relay, directory: &Arc<TempDir>, setups: Vec<Setup>) -> Vec<Daemon> {
    let mut starting = JoinSet::new();
    for setup in setups {
        let directory = directory.clone();
        starting.spawn(async move { Daemon::start(&directory, setup).await });
    }
    let mut daemons = Vec::new();
    while let Some(daemon) = starting.join_next().await {
        let daemon = daemon.unwrap();
        relay.place(&daemon.name, daemon.cluster.unwrap());
        daemons.push(daemon);
    }
    daemons.sort_by(|a, b| a.name.cmp(&b.name));
    daemons
}

/// Starts a cluster of these nodes behind the relay, and waits until all are connected.
pub async fn meet_behind(relay: &mut Relay, names: &[&str], limits: &str) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let setups = behind(relay, &directory, names, limits).await;
    let daemons = start_behind(relay, &directory, setups).await;
    meet(&daemons).await;
    daemons
}

/// Requests one token under `api` from a node that is ready. Waits a moment for tokens from peers.
pub async fn take_one(daemon: &Daemon, key: &str) -> Value {
    let response = daemon.post("/v1/check", json!({"limit": "api", "key": key, "wait_ms": WAIT_MS})).await;
    response.unwrap_or_else(|e| panic!("check at {}: {e}", daemon.name))
}

/// Waits until the node is ready, and then takes tokens one by one until it has this many.
pub async fn spend(daemon: &Daemon, key: &str, tokens: u64) {
    until("it is ready", async || daemon.ready().await).await;
    let deadline = Instant::now() + DEADLINE;
    let mut granted = 0;
    while granted < tokens {
        granted += u64::from(take_one(daemon, key).await["allowed"] == true);
        if Instant::now() >= deadline {
            let key = daemon.get(&format!("/v1/keys/api/{key}")).await;
            let cluster = daemon.get("/v1/cluster").await;
            panic!("{} granted only {granted} of {tokens}: {key:#} {cluster:#}", daemon.name);
        }
    }
}

/// Waits until each node has only its own share of the key again, and nothing from its peers.
pub async fn at_rest(daemons: &[Daemon], key: &str) {
    for daemon in daemons {
        until("each has its own share", async || {
            let weight = daemon.get(&format!("/v1/keys/api/{key}")).await["weight"].as_f64();
            weight.is_none_or(|weight| (weight * daemons.len() as f64 - 1.0).abs() < 0.01)
        })
        .await;
    }
}

/// Takes tokens at all nodes at once, until each node denies for good. Returns the number of tokens.
pub async fn exhaust(daemons: &[Daemon], key: &str) -> u64 {
    let mut spending = JoinSet::new();
    for daemon in daemons {
        let client = daemon.client();
        let name = daemon.name.clone();
        let key = key.to_owned();
        spending.spawn(async move {
            let body = json!({"limit": "api", "key": key, "wait_ms": DRAIN_WAIT_MS});
            let wait = Duration::from_millis(DRAIN_WAIT_MS);
            for granted in 0..DRAINED_MAX {
                let response = client.post("/v1/check", &body, wait).await;
                if response.unwrap_or_else(|e| panic!("check at {name}: {e}"))["allowed"] == false {
                    return granted;
                }
            }
            panic!("{name} has granted {DRAINED_MAX} tokens of {key} without a denial")
        });
    }
    spending.join_all().await.into_iter().sum()
}

/// Waits until each node sees this many tokens left.
pub async fn all_see(daemons: &[Daemon], key: &str, tokens: f64) {
    for daemon in daemons {
        let mut seen = f64::NAN;
        let deadline = Instant::now() + DEADLINE;
        while seen.round() != tokens {
            assert!(Instant::now() < deadline, "{} sees {seen} of {key}, not {tokens}: {}", daemon.name, daemon.log());
            seen = daemon.level(key).await;
        }
    }
}

/// A node that waits for a seed which never responds. The relay must be kept.
pub async fn joining_with(limits: &str) -> (Daemon, Relay) {
    let mut relay = Relay::new(1);
    let directory = Arc::new(TempDir::new().unwrap());
    let mut setups = behind(&mut relay, &directory, &["a", "b"], limits).await;
    setups.truncate(1);
    (start_behind(&relay, &directory, setups).await.remove(0), relay)
}

/// Waits until `doctor` and the log say why a node does not serve, with each of `parts`. The node must still not serve
/// when it is older than the time after which a node without seeds begins a cluster.
pub async fn until_held(daemon: &Daemon, parts: &[&str]) {
    until("it is logged", async || daemon.logged("not ready until it can join a running cluster") > 0).await;
    until("the node has waited", async || daemon.get("/v1/cluster").await["uptime_ms"].as_u64() > Some(2500)).await;

    let doctor = daemon.command("doctor").await.out;
    for part in parts {
        assert!(doctor.contains(part), "{part:?} is not in {doctor}");
        assert!(daemon.logged(part) > 0, "{part:?} is not in {}", daemon.log());
    }
    assert!(!daemon.ready().await, "{}", daemon.log());
}
