//! Overload: more checks than a node can serve, a slow peer, and a member that lies. Clients and nodes that don't
//! cause it are still served, and every grant is counted once.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde_json::json;
use spillgate_cluster::{Cluster, ClusterConfig, ClusterSecret, Credentials, Inbox};
use spillgate_core::decision::LimitRef;
use spillgate_core::gossip::Pace;
use spillgate_core::internals::amount::Amount;
use spillgate_core::internals::crdt::{Cell, CellUpdate, Counted, RunId, RunIndex};
use spillgate_core::internals::membership::{Listed, Listing, MemberStatus, Run, TableId, first_run};
use spillgate_core::internals::wire::{self, Header, Item, KeyItem, Outdated, Piece, Reports, Revision, WireRule};
use spillgate_core::limit::Limits;
use spillgate_core::node::{Node, NodeConfig};
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::http1::{Http1, check_bytes, request};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{all_see, exhaust, meet_behind, member, spend};
use spillgate_harness::relay::{Path, Relay};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

const HUNDRED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\naccuracy = \"strict\"\n";
const PLENTY: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 1000000\naccuracy = \"gossip\"\n";

/// The most requests that may wait for one key at a node. Others get a response at once.
const HELD_MAX: usize = spillgate_daemon::driver::WAITING_MAX / 2;

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a listen backlog above 128")]
async fn a_full_wait_queue_blocks_no_other_key_and_loses_no_grant() {
    spillgate_daemon::api::raise_file_limit().unwrap();
    let limit = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 1000\n";
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(limit)).await;
    assert_eq!(daemon.check("k", 1000).await["allowed"], true);

    let body = json!({"limit": "api", "key": "k", "wait_ms": 50_000}).to_string();
    let waiting = request("POST", "/v1/check", &[("content-type", "application/json")], body.as_bytes());
    let denied = Arc::new(AtomicU64::new(0));
    let mut asking = JoinSet::new();
    let more = 200;
    for _ in 0..HELD_MAX + more {
        let address = daemon.http;
        let waiting = waiting.clone();
        let denied = denied.clone();
        asking.spawn(async move {
            let mut connection = Http1::tcp(address).await;
            connection.send(waiting).await;
            let response = connection.response().await.json();
            let allowed = response["allowed"] == true;
            assert!(allowed || response["reason"] == "queue_full", "{response}");
            denied.fetch_add(u64::from(!allowed), Relaxed);
            u64::from(allowed)
        });
    }

    until("those beyond are told to come again", async || denied.load(Relaxed) >= more as u64).await;
    assert_eq!(denied.load(Relaxed), more as u64, "and none besides");
    assert_eq!(daemon.check("other", 1000).await["allowed"], true);
    let other = daemon.post("/v1/check", json!({"limit": "api", "key": "other", "wait_ms": 10})).await.unwrap();
    assert_eq!(other["reason"], "over_limit", "it has had room to wait");
    assert_eq!(daemon.get("/v1/keys/api/k").await["waiting"], HELD_MAX);
    let top = daemon.get("/v1/top?by=demand").await;
    assert!(top["keys"].as_array().unwrap().iter().any(|top| top["key"] == "k" && top["waiting"] == HELD_MAX), "{top}");
    assert_eq!(daemon.get("/v1/keys/api/k").await["level"].as_f64().map(f64::round), Some(0.0));

    let reset = daemon.post("/v1/reset", json!({"limit": "api", "key": "k"})).await.unwrap();
    assert_eq!(reset["remaining"], 1000);
    until("a thousand of those that waited are granted", async || daemon.level("k").await.round() == 0.0).await;

    // lets the other requests end: each waits for its own token
    let reset = async || daemon.post("/v1/reset", json!({"limit": "api", "key": "k"})).await.unwrap();
    let mut granted = 0;
    while let Some(response) = asking.join_next().await {
        granted += response.unwrap();
        if granted % 1000 == 0 && granted > 0 {
            reset().await;
        }
    }
    assert_eq!(granted, HELD_MAX as u64);
    assert_eq!(
        sample(&daemon, "spillgate_checks_total{limit=\"api\",outcome=\"allowed\"}").await,
        2.0 + granted as f64
    );
}

/// Three nodes and their clients share the CPUs of this machine. Every client is served, and the counts are exact.
#[tokio::test]
async fn under_more_load_than_the_machine_has_every_client_is_served_and_every_grant_counted() {
    let mut daemons = start_cluster(3, PLENTY).await;
    let end = Instant::now() + Duration::from_secs(3);
    let mut clients = JoinSet::new();
    for i in 0..90 {
        let address = daemons[i % 3].http;
        clients.spawn(async move {
            let mut connection = Http1::tcp(address).await;
            let mut granted = 0u64;
            while Instant::now() < end {
                connection.send(check_bytes("k")).await;
                let response = connection.response().await;
                assert_eq!(response.status, 200);
                granted += u64::from(response.json()["allowed"] == true);
            }
            granted
        });
    }
    let granted = clients.join_all().await;
    let (sum, least) = (granted.iter().sum::<u64>(), *granted.iter().min().unwrap());
    let mean = sum / 90;
    println!("{sum} granted in 3 s over 90 connections, {least} to {} each", granted.iter().max().unwrap());
    assert!(least * 5 >= mean, "one client was granted {least} where the mean is {mean}");
    all_see(&daemons, "k", 1_000_000.0 - sum as f64).await;
    assert!(daemons.iter_mut().all(Daemon::runs));
}

#[tokio::test]
async fn one_slow_peer_slows_neither_the_others_nor_the_api() {
    let mut relay = Relay::new(3);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], PLENTY).await;
    let slow = Path { jitter: Duration::from_millis(200), loss: 0.3, ..Path::delayed(400) };
    for other in ["a", "b"] {
        relay.set(other, "c", slow);
        relay.set("c", other, slow);
    }
    let mut spread = Vec::new();
    let mut longest = Duration::ZERO;
    for round in 1..=40u32 {
        let start = Instant::now();
        assert_eq!(daemons[0].check("k", 1).await["allowed"], true);
        longest = longest.max(start.elapsed());
        all_see(&daemons[1..2], "k", 1_000_000.0 - f64::from(round)).await;
        spread.push(start.elapsed());
    }
    spread.sort_unstable();
    // waiting for c would take at least the delay to c; between a and b, a message takes a few intervals
    assert!(spread[20] < slow.delay, "the median of a charge reaching b is {:?}", spread[20]);
    assert!(longest < slow.delay, "a check took {longest:?}");
    // With such losses, a stream is seconds behind. Once the path is as good as the others, c has the same count.
    for other in ["a", "b"] {
        relay.set(other, "c", Path::default());
        relay.set("c", other, Path::default());
    }
    all_see(&daemons[2..], "k", 1_000_000.0 - 40.0).await;
}

/// A member of the cluster that has the secret and can send any message.
pub struct Liar {
    pub cluster: Cluster,
    id: ReplicaId,
    /// The table that it claims to have.
    table: TableId,
    /// The number of messages sent to each peer.
    told: u64,
}

/// Passes on which table each peer says that it has.
struct Tables(mpsc::UnboundedSender<(ReplicaId, TableId)>);

impl Inbox for Tables {
    fn peer_up(&self, _: &ReplicaId, _: SocketAddr) {}

    fn peer_dead(&self, _: &ReplicaId) {}

    fn peer_left(&self, _: &ReplicaId) {}

    fn peer_lost(&self, _: &ReplicaId) {}

    fn message(&self, peer: &ReplicaId, bytes: &[u8]) -> Result<(), Outdated> {
        for item in wire::decode(bytes).unwrap().1 {
            if let Item::Status(_, status) = item.unwrap()
                && let Some(table) = status.table
            {
                let _ = self.0.send((peer.clone(), table));
            }
        }
        Ok(())
    }
}

impl Liar {
    /// Joins the cluster, and returns when all of `daemons` see it.
    pub async fn join(daemons: &[Daemon]) -> Self {
        let secret = ClusterSecret::from_file(&daemons[0].directory.path().join("secret")).unwrap();
        let id = ReplicaId { node: "liar".into(), incarnation: 7 };
        let config = ClusterConfig {
            name: "test".to_owned(),
            node: "liar".to_owned(),
            incarnation: id.incarnation,
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: None,
            seeds: daemons.iter().map(|d| d.cluster.unwrap().to_string()).collect(),
            credentials: Credentials::Secret(secret),
            gossip_interval: Duration::from_millis(10),
            message_bytes_max: 1 << 20,
        };
        let cluster = Cluster::bind(config).await.unwrap();
        let (sender, mut told) = mpsc::unbounded_channel();
        cluster.start(Arc::new(Tables(sender)));
        let mut tables = BTreeMap::new();
        while tables.len() < daemons.len() {
            tables.extend([tokio::time::timeout(spillgate_harness::daemon::DEADLINE, told.recv())
                .await
                .unwrap()
                .unwrap()]);
        }
        Self { cluster, id, table: tables.into_values().next().unwrap(), told: 0 }
    }

    /// What makes it a member whose counts are taken.
    fn introduction(&self) -> [Item; 3] {
        let (node, run) = (self.id.node.clone(), first_run(self.id.incarnation));
        let listing = Listing { nodes: vec![Listed { node: node.clone(), run: Run::member(run), age: 0 }], round: 0 };
        let status = MemberStatus { run, table: Some(self.table), ..MemberStatus::default() };
        [
            Item::Hello(Revision::CURRENT),
            Item::Status(Some(listing), Box::new(status)),
            Item::Run(RunIndex(1), RunId { node, number: run }),
        ]
    }

    fn peers(&self) -> Vec<ReplicaId> {
        self.cluster.members().into_iter().map(|m| m.replica).collect()
    }

    /// Sends the same content to every peer in a new message.
    pub fn tell(&mut self, words: &[Item]) {
        self.told += 1;
        let mut bytes = Vec::new();
        let introduction = self.introduction();
        let items = introduction.iter().filter(|_| self.told == 1).chain(words);
        items.for_each(|item| wire::append_item(item, &mut bytes));
        let reports = Reports { run: first_run(self.id.incarnation), ..Reports::default() };
        let header = Header { number: self.told, reports, ..Header::default() };
        for peer in self.peers() {
            self.cluster.send(&peer, wire::encode(&header, &bytes));
        }
    }
}

/// The liar's first report of a key.
fn granted(tokens: u64, missing: Amount) -> KeyItem {
    let counted = Counted::grant(tokens);
    let cell = Cell { run: RunIndex(1), serial: 1, counted, report: 1, ..Cell::default() };
    KeyItem::CellUpdate(CellUpdate { cell, increase: Some(counted), missing, reset: 0 })
}

/// Content about a key of limit number 0.
fn of(key: [u8; 16], about: KeyItem) -> Item {
    Item::Key { key, rule: 0, about }
}

/// The hash of a key, computed as the cluster's nodes do.
fn key_id(directory: &std::path::Path, key: &str) -> [u8; 16] {
    let secret = ClusterSecret::from_file(&directory.join("secret")).unwrap();
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let replica = ReplicaId { node: "x".into(), incarnation: 1 };
    let hash_key = secret.derive("key-hash")[..16].try_into().unwrap();
    let config = NodeConfig { replica, hash_key, max_keys: 1, shards_max: 1, clustered: false, pace };
    Node::new(config, Limits::default()).key_id(LimitRef::Named("api"), key).to_bytes()
}

fn describe() -> WireRule {
    WireRule {
        limit: "api".to_owned(),
        inline: false,
        algorithm: 0,
        tokens: 1,
        period: 3_600_000_000_000,
        capacity: 100,
        accuracy: 0,
        overshoot_ppm: 0,
        calendar: None,
    }
}

async fn start_small(n: usize) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemons: Vec<Daemon> = Vec::new();
    for name in ["a", "b", "c"].into_iter().take(n) {
        let seeds = daemons.iter().map(|d| d.cluster.unwrap().to_string()).collect();
        let node = "max_keys = 2000".to_owned();
        // the liar never responds, so it counts as silent and is forgotten soon after it has left
        let cluster = "forget_after = \"2s\"".to_owned();
        let setup = Setup { seeds, node, cluster, ..member(&directory, name, HUNDRED) };
        daemons.push(Daemon::start(&directory, setup).await);
    }
    spillgate_harness::daemon::meet(&daemons).await;
    daemons
}

async fn rejected(daemon: &Daemon) -> f64 {
    sample(daemon, "spillgate_gossip_refused_frames_total").await
}

#[tokio::test]
async fn false_counts_from_a_peer_affect_only_the_keys_that_they_name() {
    let mut daemons = start_small(2).await;
    for daemon in &daemons {
        spend(daemon, "k", 20).await;
    }
    all_see(&daemons, "k", 60.0).await;

    let mut liar = Liar::join(&daemons).await;
    let victim = key_id(daemons[0].directory.path(), "victim");
    liar.tell(&[Item::Rule(0, describe()), of(victim, granted(1 << 61, Amount::AMPLE))]);
    for daemon in &daemons {
        until("the lie has arrived", async || daemon.level("victim").await <= 50.0).await;
        assert_eq!(daemon.level("k").await.round(), 60.0);
    }

    // more tokens than the limit has
    liar.tell(&[of(
        victim,
        KeyItem::Piece(Piece { share: u32::MAX, amount: Amount::ZERO, stamp: 0, reset: 0, left: None }),
    )]);
    for daemon in &daemons {
        until("that is rejected", async || rejected(daemon).await == 1.0).await;
    }

    // a lie affects only its key, and a reset repairs that
    let reset = daemons[0].post("/v1/reset", json!({"limit": "api", "key": "victim"})).await.unwrap();
    assert_eq!(reset["remaining"], 100);

    drop(liar);
    for (daemon, other) in [(&daemons[0], "b"), (&daemons[1], "a")] {
        let alone = async || daemon.peers("silent").await.is_empty() && daemon.peers("alive").await == [other];
        until("the liar is forgotten", alone).await;
    }
    let rest = exhaust(&daemons, "k").await;
    assert_eq!(rest, 60);
    assert!(daemons.iter_mut().all(Daemon::runs));
}

#[tokio::test]
async fn a_flood_of_keys_from_a_peer_uses_bounded_memory_and_evicts_no_busy_key() {
    let mut daemons = start_small(1).await;
    assert_eq!(daemons[0].check("k", 90).await["allowed"], true);
    let mut liar = Liar::join(&daemons).await;
    let before = daemons[0].resident_bytes();
    let count = |n: u128| {
        let key = (n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)).to_le_bytes();
        of(key, granted(2, Amount::tokens(2)))
    };
    liar.tell(&[Item::Rule(0, describe())]);
    for message in 0..100 {
        liar.tell(&(0..480).map(|i| count(message * 480 + i + 1)).collect::<Vec<_>>());
    }
    let evicted = async || sample(&daemons[0], "spillgate_evictions_total").await;
    until("most of it has arrived", async || evicted().await > 20_000.0).await;
    let asked = Instant::now();
    assert!(daemons[0].level("k").await <= 11.0, "a key that was used went for one that was not");
    assert!(asked.elapsed() < Duration::from_secs(2));
    let keys = sample(&daemons[0], "spillgate_keys{limit=\"api\"}").await;
    assert!(keys <= 2000.0, "{keys}");
    let grown = daemons[0].resident_bytes().saturating_sub(before);
    // some hundred bytes per key for 2000 keys, and the buffers of the transport
    assert!(grown < 32 << 20, "{grown} bytes");
    assert!(daemons.iter_mut().all(Daemon::runs));
}

#[tokio::test]
async fn malformed_peer_messages_are_rejected_and_change_no_count() {
    let mut daemons = start_small(2).await;
    spend(&daemons[0], "k", 20).await;
    all_see(&daemons, "k", 80.0).await;
    let later = Liar::join(&daemons).await;
    let mut of_a_later_version = wire::encode(&Header { number: 1, ..Header::default() }, &[]);
    of_a_later_version[0] = wire::VERSION + 1;
    for peer in later.peers() {
        // an empty message, one of a later version, one with an item that is cut off, and garbage
        let cut_off = wire::encode(&Header { number: 1, ..Header::default() }, &[77, 1, 2, 3]);
        for message in [Vec::new(), of_a_later_version.clone(), cut_off, vec![0xff; 1000]] {
            later.cluster.send(&peer, message);
        }
    }
    for daemon in &daemons {
        until("they are rejected", async || rejected(daemon).await == 4.0).await;
        until("that is logged", async || daemon.logged("a message was dropped") > 0).await;
        assert_eq!(daemon.logged("a message was dropped"), 1, "once in a thousand: {}", daemon.log());
    }
    spend(&daemons[1], "other", 1).await;
    all_see(&daemons, "other", 99.0).await;
    all_see(&daemons, "k", 80.0).await;
    assert!(daemons.iter_mut().all(Daemon::runs));
}
