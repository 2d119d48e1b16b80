//! Quotas after restarts: of one node, of the whole cluster, after a kill, and with an unusable snapshot.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ring::digest::{SHA256, digest};
use serde_json::json;
use spillgate_cluster::ClusterSecret;
use spillgate_core::decision::LimitRef;
use spillgate_core::gossip::Pace;
use spillgate_core::internals::records::encode;
use spillgate_core::internals::wire::{Used, WireRule};
use spillgate_core::limit::Limits;
use spillgate_core::node::{Node, NodeConfig};
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;
use spillgate_daemon::storage::Identity;
use spillgate_harness::command;
use spillgate_harness::daemon::{Daemon, Setup, meet, until, write_secret};
use spillgate_harness::data_dir::{data_dir, forty_are_left, keeping, spend_sixty, start_again, start_keeping_cluster};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{all_see, exhaust, spend, take_one};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;

fn snapshot(directory: &TempDir, name: &str) -> PathBuf {
    data_dir(directory, name).join("spillgate.snapshot")
}

/// Changes the table, so that the next snapshot is written.
async fn use_new_key(daemon: &Daemon) {
    take_one(daemon, &rand::random::<u64>().to_string()).await;
}

/// Waits for a snapshot with all counts that the node has now.
async fn wait_for_snapshot(daemon: &Daemon) {
    let written = async || sample(daemon, "spillgate_snapshots_total{outcome=\"written\"}").await;
    // the snapshot that is being written may be older
    let enough = written().await + 2.0;
    until("a snapshot has all", async || {
        use_new_key(daemon).await;
        written().await >= enough
    })
    .await;
}

#[tokio::test]
async fn a_whole_cluster_that_is_restarted_keeps_its_daily_quotas() {
    let mut daemons = start_keeping_cluster(&["a", "b", "c"]).await;
    spend_sixty(&daemons).await;
    let mut stopping = JoinSet::new();
    for mut daemon in daemons {
        stopping.spawn(async move {
            daemon.stop().await;
            daemon
        });
    }
    daemons = start_again(stopping.join_all().await).await;
    meet(&daemons).await;
    forty_are_left(&daemons).await;
}

#[tokio::test]
async fn a_whole_cluster_that_is_killed_keeps_what_its_snapshots_hold() {
    let mut daemons = start_keeping_cluster(&["a", "b", "c"]).await;
    spend_sixty(&daemons).await;
    for daemon in &daemons {
        wait_for_snapshot(daemon).await;
    }
    for daemon in &mut daemons {
        daemon.kill().await;
    }
    let daemons = start_again(daemons).await;
    meet(&daemons).await;
    forty_are_left(&daemons).await;
}

/// One snapshot is older than the others. The newer counts of the other nodes apply, and nothing is counted twice.
#[tokio::test]
async fn an_old_snapshot_does_not_roll_back_the_newer_counts_of_peers() {
    let mut daemons = start_keeping_cluster(&["a", "b", "c"]).await;
    let directory = daemons[0].directory.clone();
    spend(&daemons[0], "k", 10).await;
    all_see(&daemons, "k", 90.0).await;
    let old = directory.path().join("old");
    wait_for_snapshot(&daemons[0]).await;
    fs::copy(snapshot(&directory, "a"), &old).unwrap();
    spend(&daemons[0], "k", 20).await;
    spend(&daemons[1], "k", 30).await;
    all_see(&daemons, "k", 40.0).await;
    for daemon in &mut daemons {
        daemon.stop().await;
    }
    fs::copy(&old, snapshot(&directory, "a")).unwrap();
    let daemons = start_again(daemons).await;
    meet(&daemons).await;
    for daemon in &daemons {
        assert_eq!(daemon.level("k").await.round(), 40.0, "{}: {}", daemon.name, daemon.log());
    }
}

/// The peers continued. The snapshot is older than their counts, and no grant in it is counted again.
#[tokio::test]
async fn one_node_that_comes_back_with_a_snapshot_agrees_with_its_peers() {
    let mut daemons = start_keeping_cluster(&["a", "b", "c"]).await;
    spend(&daemons[0], "k", 30).await;
    all_see(&daemons, "k", 70.0).await;
    let mut a = daemons.remove(0);
    a.stop().await;
    spend(&daemons[0], "k", 25).await;
    a.setup.seeds = daemons.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect();
    daemons.push(a.restart().await);
    meet(&daemons).await;
    all_see(&daemons, "k", 45.0).await;
}

const THOUSANDS: &str = "[[limit]]\nname = \"api\"\nrate = \"1000/365d\"\nburst = 1000\naccuracy = \"strict\"\n\
                         [[limit]]\nname = \"leaky\"\nalgorithm = \"leaky-bucket\"\nrate = \"1000/365d\"\nburst = 1000\n\
                         [[limit]]\nname = \"window\"\nalgorithm = \"fixed-window\"\nrate = \"1000/365d\"\n\
                         [[limit]]\nname = \"sliding\"\nalgorithm = \"sliding-window\"\nrate = \"1000/365d\"\n";
const YEAR: u64 = 365 * 86_400_000_000_000;

/// Writes a snapshot in format 1, the earliest one: how many of 1000 tokens of `k` each limit has used, and the count
/// of each node.
fn write_format_1(directory: &TempDir, name: &str, cluster: Option<&str>, hash_key: [u8; 16], used: u64) {
    let replica = ReplicaId { node: name.into(), incarnation: 1 };
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let node = NodeConfig { replica, hash_key, max_keys: 1, shards_max: 1, clustered: false, pace };
    let node = Node::new(node, Limits::default());

    let wall = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos()).unwrap();
    let bucket = Used::Bucket(YEAR / 1000 * used);
    let window = Used::Window { number: wall / YEAR, current: used, previous: 0 };
    let part = |(limit, algorithm, used): (&str, u8, Used)| {
        let rule = WireRule {
            limit: limit.to_owned(),
            inline: false,
            algorithm,
            tokens: 1000,
            period: YEAR,
            capacity: 1000,
            accuracy: u8::from(limit != "api"),
            overshoot_ppm: if limit == "api" { 0 } else { 50_000 },
            calendar: None,
        };
        let key = node.key_id(LimitRef::Named(limit), "k").to_bytes();
        let counts: Vec<(u16, u64, u64)> = vec![(0, 100, 0), (1, 150, 10), (2, 60, 0)];
        let keys = vec![(key, 0_u16, used, counts, 50_u64)];
        let replicas = ["a", "b", "c"].map(|node| (node, 1_u64)).to_vec();
        encode(&(wall, replicas, vec![rule], keys))
    };

    let head = serde_json::to_string(&Identity::new(name, cluster, 1, &hash_key)).unwrap();
    let mut bytes = format!("spillgate snapshot 1\n{head}\n").into_bytes();
    let limits = [("api", 0, bucket), ("leaky", 1, bucket), ("window", 2, window), ("sliding", 3, window)];
    for part in limits.into_iter().map(part).chain([Vec::new()]) {
        bytes.extend((part.len() as u32).to_le_bytes());
        bytes.extend(part);
    }
    bytes.extend(digest(&SHA256, &bytes).as_ref());

    // that version wrote no other file
    let _ = fs::remove_dir_all(data_dir(directory, name));
    fs::create_dir(data_dir(directory, name)).unwrap();
    fs::write(snapshot(directory, name), bytes).unwrap();
}

async fn seven_hundred_are_left(daemon: &Daemon) {
    for limit in ["api", "leaky", "window", "sliding"] {
        let peek = daemon.post("/v1/check", json!({"limit": limit, "key": "k", "cost": 0})).await.unwrap();
        assert_eq!(peek["remaining"], 700, "{limit} at {}: {}", daemon.name, daemon.log());
    }
}

#[tokio::test]
async fn snapshots_of_version_0_1_0_are_taken_in_whole_by_one_node_and_by_three() {
    let directory = Arc::new(TempDir::new().unwrap());
    write_format_1(&directory, "single", None, [7; 16], 300);
    let single = Setup { limits: THOUSANDS.to_owned(), ..keeping(&directory, "single") };
    let single = Daemon::start(&directory, single).await;
    seven_hundred_are_left(&single).await;
    assert_eq!(single.check("k", 700).await["allowed"], true);

    let secret = write_secret(directory.path(), "secret");
    let hash_key = ClusterSecret::from_file(&secret).unwrap().derive("key-hash")[..16].try_into().unwrap();
    let mut stopped = Vec::new();
    for (name, used) in [("a", 300), ("b", 290), ("c", 300)] {
        // its own snapshot is overwritten below; it exists because the node has run
        let limits = THOUSANDS.to_owned();
        let setup = Setup { secret: Some(secret.clone()), limits, ..keeping(&directory, name) };
        let mut daemon = Daemon::start(&directory, setup).await;
        daemon.stop().await;
        write_format_1(&directory, name, Some("test"), hash_key, used);
        stopped.push(daemon);
    }
    let daemons = start_again(stopped).await;
    meet(&daemons).await;
    for daemon in &daemons {
        seven_hundred_are_left(daemon).await;
    }
    let rest = exhaust(&daemons, "k").await;
    assert_eq!(rest, 700);
}

#[tokio::test]
async fn a_single_node_keeps_its_counts_across_restarts() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut a = Daemon::start(&directory, keeping(&directory, "a")).await;
    assert_eq!(a.check("k", 60).await["remaining"], 40);
    a.stop().await;
    for _ in 0..3 {
        let again = a.restart().await;
        a = again;
        assert_eq!(a.check("k", 0).await["remaining"], 40);
        a.stop().await;
    }
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_used_is_set_aside_and_the_node_starts() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut a = Daemon::start(&directory, keeping(&directory, "a")).await;
    a.check("k", 60).await;
    a.stop().await;

    let file = snapshot(&directory, "a");
    let whole = fs::read(&file).unwrap();
    let garbage: Vec<u8> = (0..100_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let newer = b"spillgate snapshot 3\n{}\n".to_vec();
    for (bytes, name, why) in [
        (whole[..whole.len() / 2].to_vec(), "torn", "ends too early"),
        (garbage, "torn.2", "is damaged"),
        (Vec::new(), "torn.3", "is empty"),
        (newer, "newer", "has an unknown format"),
    ] {
        fs::write(&file, &bytes).unwrap();
        a = a.restart().await;
        assert_eq!(a.check("k", 0).await["remaining"], 100, "{name}");
        assert_eq!(a.logged(why), 1, "{name}: {}", a.log());
        let aside = file.with_extension(format!("snapshot.{name}"));
        a.stop().await;
        assert_eq!(fs::read(aside).unwrap(), bytes);
    }

    // the snapshot of another node is usable, because a machine may get a new name
    let mut b = Daemon::start(&directory, keeping(&directory, "b")).await;
    b.check("k", 60).await;
    b.stop().await;
    for name in ["spillgate.snapshot", "spillgate.usage"] {
        fs::copy(data_dir(&directory, "b").join(name), file.with_file_name(name)).unwrap();
    }
    let a = a.restart().await;
    assert_eq!(a.check("k", 0).await["remaining"], 40, "{}", a.log());
}

/// After a crash of all nodes, rows would otherwise wait for a node that has left.
#[tokio::test]
async fn a_change_of_the_members_is_saved_without_waiting_for_the_interval() {
    let directory = Arc::new(TempDir::new().unwrap());
    let node = format!("data_dir = {:?}\nsnapshot_interval = \"1h\"", data_dir(&directory, "a"));
    let secret = Some(write_secret(directory.path(), "secret"));
    let a = Daemon::start(&directory, Setup { node, secret: secret.clone(), ..keeping(&directory, "a") }).await;
    until("the first snapshot is there", async || snapshot(&directory, "a").exists()).await;

    let seeds = vec![a.cluster.unwrap().to_string()];
    let _peer = Daemon::start(&directory, Setup { secret, seeds, ..keeping(&directory, "newcomer") }).await;
    let names_peer =
        async || String::from_utf8_lossy(&fs::read(snapshot(&directory, "a")).unwrap()).contains("newcomer");
    until("it names the peer", names_peer).await;
}

/// A slow client must not delay the end for long: `docker stop` waits only ten seconds.
#[tokio::test]
async fn a_stalled_connection_does_not_delay_the_snapshot_at_shutdown() {
    let directory = Arc::new(TempDir::new().unwrap());
    let node = format!("data_dir = {:?}\nsnapshot_interval = \"1h\"", data_dir(&directory, "a"));
    let mut a = Daemon::start(&directory, Setup { node, ..keeping(&directory, "a") }).await;
    assert_eq!(a.check("k", 60).await["remaining"], 40);
    let mut slow = tokio::net::TcpStream::connect(a.http).await.unwrap();
    let head = "POST /v1/check HTTP/1.1\r\nhost: a\r\ncontent-length: 100\r\nexpect: 100-continue\r\n\r\n";
    slow.write_all(head.as_bytes()).await.unwrap();
    let mut go_on = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
    // from now on, the daemon waits for the body
    slow.read_exact(&mut go_on).await.unwrap();
    a.signal("TERM");
    assert_eq!(timeout(Duration::from_secs(5), a.ended()).await.expect("it drops the connection"), Some(0));
    let a = a.restart().await;
    assert_eq!(a.check("k", 0).await["remaining"], 40);
}

#[tokio::test]
async fn two_processes_do_not_share_a_data_dir() {
    let directory = Arc::new(TempDir::new().unwrap());
    let a = Daemon::start(&directory, keeping(&directory, "a")).await;
    let other = Setup { name: "b".to_owned(), ..keeping(&directory, "a") };
    let log = Daemon::try_start(&directory, other).await.err().expect("the directory is taken");
    assert!(log.contains("is in use by another process"), "{log}");
    assert_eq!(a.check("k", 1).await["allowed"], true);
    let nowhere = command::run(&["serve", "--http", "127.0.0.1:0", "--data-dir", "/dev/null/nowhere"]).await;
    nowhere.assert_fails(3, &["/dev/null/nowhere", "can't be used"]);
}

#[tokio::test]
async fn a_table_that_has_not_changed_is_not_written_again() {
    let directory = Arc::new(TempDir::new().unwrap());
    let [idle, busy] = ["idle", "busy"].map(|name| Daemon::start(&directory, keeping(&directory, name)));
    let (idle, busy) = (idle.await, busy.await);
    let written = async |daemon: &Daemon| sample(daemon, "spillgate_snapshots_total{outcome=\"written\"}").await;
    until("the first snapshot", async || written(&idle).await >= 1.0).await;
    // the other node measures the time of ten snapshots
    until("snapshots of a table that changes", async || {
        use_new_key(&busy).await;
        written(&busy).await >= 10.0
    })
    .await;
    assert_eq!(written(&idle).await, 1.0);
    spend(&idle, "k", 1).await;
    until("a snapshot after a grant", async || written(&idle).await == 2.0).await;
}
