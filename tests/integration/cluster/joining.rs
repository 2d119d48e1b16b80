//! When a starting node begins a cluster, and when it waits for one.

use std::sync::Arc;

use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, meet, until};
use spillgate_harness::data_dir::keeping;
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{all_see, behind, member, spend, start_behind, take_one, until_held};
use spillgate_harness::relay::Relay;
use spillgate_harness::world::{SEED, World};
use tempfile::TempDir;
use tokio::net::{UdpSocket, UnixDatagram};
use tokio::time::timeout;

const QUOTA: &str = "[[limit]]\nname = \"api\"\nrate = \"1/365d\"\nburst = 100\naccuracy = \"strict\"\n";
/// What a node logs once it has waited for longer than it would without such seeds.
const WAITS: &str = "waits for seeds that don't answer";

async fn assert_waits(daemon: &Daemon) {
    until("it says that it waits", async || daemon.logged(WAITS) == 1).await;
    assert!(!daemon.ready().await, "{}", daemon.log());
    assert!(daemon.is_unavailable().await);
}

async fn began_alone(daemon: &Daemon) -> bool {
    let (cluster, metric) = (daemon.get("/v1/cluster").await, sample(daemon, "spillgate_began_alone").await);
    cluster["began_alone"] == true || metric != 0.0
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_whose_seed_has_only_old_addresses_waits_and_so_does_systemd() {
    let (world, directory) = (World::new(), Arc::new(TempDir::new().unwrap()));
    let a = Daemon::start(&directory, member(&directory, "a", QUOTA)).await;
    spend(&a, "k", 100).await;
    let notify = directory.path().join("notify");
    let systemd = UnixDatagram::bind(&notify).unwrap();
    let port = a.cluster.unwrap().port();
    let _old = UdpSocket::bind(("127.0.0.9", port)).await.unwrap();
    world.set_seed("127.0.0.9");
    let mut setup = world.of(Setup { seeds: vec![format!("{SEED}:{port}")], ..member(&directory, "b", QUOTA) });
    setup.variables.push(("NOTIFY_SOCKET".to_owned(), notify.to_str().unwrap().to_owned()));
    let b = Daemon::start(&directory, setup).await;
    assert_waits(&b).await;
    let told = async || {
        let mut bytes = [0; 1000];
        let length = timeout(DEADLINE, systemd.recv(&mut bytes)).await.unwrap().unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    let status = told().await;
    assert!(
        status.starts_with("STATUS=") && status.contains("127.0.0.9") && status.contains("join_timeout"),
        "{status}"
    );
    assert!(systemd.try_recv(&mut [0]).is_err());

    world.set_seed("127.0.0.1");
    until("the status is cleared", async || told().await == "STATUS=\n").await;
    assert_eq!(told().await, "READY=1\n");
    assert_eq!(take_one(&b, "k").await["allowed"], false);
    assert!(!began_alone(&b).await);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_waits_for_an_unresolved_seed_until_it_resolves_to_the_node_itself() {
    let (world, directory) = (World::new(), Arc::new(TempDir::new().unwrap()));
    let mut relay = Relay::new(1);
    let mut setups = behind(&mut relay, &directory, &["a"], QUOTA).await;
    setups[0].seeds = vec![format!("{SEED}:{}", relay.address("a").port())];
    let a = start_behind(&relay, &directory, vec![world.of(setups.remove(0))]).await;
    assert_waits(&a[0]).await;
    world.set_seed(&relay.address("a").ip().to_string());
    meet(&a).await;
    assert!(!began_alone(&a[0]).await);
    assert_eq!(a[0].check("k", 100).await["allowed"], true);
}

#[tokio::test]
async fn two_new_nodes_wait_for_the_one_that_has_the_counts() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let mut setups = behind(&mut relay, &directory, &["a", "b", "c"], QUOTA).await;
    let first = Setup { seeds: Vec::new(), ..setups.remove(0) };
    let mut daemons = start_behind(&relay, &directory, vec![first]).await;
    spend(&daemons[0], "k", 60).await;
    relay.split(&["a"], &["b", "c"]);
    daemons.extend(start_behind(&relay, &directory, setups).await);
    for daemon in &daemons[1..] {
        assert_waits(daemon).await;
    }
    relay.heal();
    meet(&daemons).await;
    all_see(&daemons, "k", 40.0).await;
}

#[tokio::test]
async fn nodes_begin_after_join_timeout_if_a_seed_never_comes_and_one_that_is_alone_shows_it() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let mut setups = behind(&mut relay, &directory, &["a", "b", "gone"], QUOTA).await;
    setups[0].cluster = "join_timeout = \"1s\"".to_owned();
    let mut daemons = start_behind(&relay, &directory, vec![setups.remove(0)]).await;
    meet(&daemons).await;
    assert_eq!(daemons[0].get("/v1/cluster").await["began_alone"], true);
    assert_eq!(sample(&daemons[0], "spillgate_began_alone").await, 1.0);
    // a member has a table, so this node does not wait for the third
    setups[0].cluster = "join_timeout = \"10m\"".to_owned();
    daemons.extend(start_behind(&relay, &directory, vec![setups.remove(0)]).await);
    meet(&daemons).await;
    until("it is not alone any more", async || !began_alone(&daemons[0]).await).await;
    assert!(!began_alone(&daemons[1]).await);
}

/// Runs a cluster of the first node alone, which uses `tokens`. Then starts it again with all its seeds.
async fn restart_with_silent_seeds(tokens: u64) -> (Relay, Daemon) {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let mut setups = behind(&mut relay, &directory, &["a", "b", "gone"], QUOTA).await;
    let first = Setup { node: keeping(&directory, "a").node, ..setups.remove(0) };

    let mut alone = start_behind(&relay, &directory, vec![Setup { seeds: Vec::new(), ..first.clone() }]).await;
    meet(&alone).await;
    assert_eq!(alone[0].check("k", tokens).await["allowed"], true);
    alone[0].stop().await;

    let a = start_behind(&relay, &directory, vec![first]).await.remove(0);
    (relay, a)
}

#[tokio::test]
async fn a_node_without_a_snapshot_is_held_while_most_of_its_seeds_are_silent() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let mut setups = behind(&mut relay, &directory, &["a", "gone"], QUOTA).await;
    let first = Setup { node: keeping(&directory, "a").node, ..setups.remove(0) };

    let a = start_behind(&relay, &directory, vec![first]).await.remove(0);
    until_held(&a, &["has no data", &relay.address("gone").to_string(), "join_timeout"]).await;
}

#[tokio::test]
async fn a_majority_of_the_members_in_a_snapshot_without_counts_begins_without_its_seeds() {
    let (_relay, a) = restart_with_silent_seeds(0).await;

    until("it is ready", async || a.ready().await).await;
    assert_eq!(a.get("/v1/cluster").await["health"]["hold"], serde_json::Value::Null);
}

#[tokio::test]
async fn a_node_with_data_begins_without_its_seeds() {
    let (_relay, a) = restart_with_silent_seeds(60).await;

    until("it is ready", async || a.ready().await).await;
    assert_eq!(a.level("k").await.round(), 40.0);
}

#[tokio::test]
async fn a_first_start_does_not_wait_once_all_seeds_have_responded() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    // the longest name that Kubernetes allows for a node
    let long = vec!["n".repeat(62); 4].join(".") + ".c";
    let mut setups = behind(&mut relay, &directory, &["a", "b", "c"], QUOTA).await;
    for setup in &mut setups {
        setup.cluster = "join_timeout = \"10m\"".to_owned();
    }
    setups[2].variables.push(("SPILLGATE_NODE_ID".to_owned(), long.clone()));
    let daemons = start_behind(&relay, &directory, setups).await;
    meet(&daemons).await;
    assert!(daemons[0].peers("alive").await.contains(&long));
}

#[tokio::test]
async fn the_only_seed_is_found_by_the_others_when_it_starts_again() {
    let (mut relay, directory) = (Relay::new(1), Arc::new(TempDir::new().unwrap()));
    let mut setups = behind(&mut relay, &directory, &["a", "b", "c"], QUOTA).await;
    for setup in &mut setups {
        setup.seeds.truncate(1);
        // less than the time after which nodes resolve their seeds again
        setup.cluster = "join_timeout = \"20s\"".to_owned();
    }
    let again = setups[0].clone();
    setups[0].cluster = "join_timeout = \"0s\"".to_owned();
    let mut daemons = start_behind(&relay, &directory, setups).await;
    meet(&daemons).await;
    spend(&daemons[1], "k", 60).await;
    daemons[0].stop().await;
    let a = start_behind(&relay, &directory, vec![again]).await.remove(0);
    until("it is ready", async || a.ready().await).await;
    until("it is logged", async || a.logged("joined the cluster and ready") >= 1).await;
    assert_eq!(a.logged("joined the cluster and ready"), 1, "{}", a.log());
    all_see(&[a], "k", 40.0).await;
}
