//! An outdated peer is rejected. It has the same handshake as any other, and differs in its first message.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use spillgate_cluster::{Cluster, ClusterConfig, ClusterSecret, Credentials, Inbox};
use spillgate_core::internals::membership::{Listed, Listing, MemberStatus, Run, first_run};
use spillgate_core::internals::records::{LimitChange, Record, encode};
use spillgate_core::internals::wire::{self, Header, Item, Outdated, Revision};
use spillgate_core::view::ReplicaId;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster, until};
use spillgate_harness::nodes::member;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::forming::HUNDRED;

const REFUSED: &str = "a peer of an old version of spillgate was refused";
const REASON: &str = "node old is refused, because it runs a version before 0.10.0, with which this node shares no \
    limits: upgrade all nodes to 0.10.0 first";

/// A peer's message about records that sets a limit.
pub fn set_limit(name: &str, text: &str) -> Vec<u8> {
    let change = LimitChange { name: name.into(), version: 9, limit: Some(text.into()), ..LimitChange::default() };
    // changes are the first kind of message, and limits are in its second list
    encode(&(0_u8, Vec::<Record>::new(), vec![change.record()]))
}

/// Passes on the peers that come up.
struct Ups(mpsc::UnboundedSender<ReplicaId>);

impl Inbox for Ups {
    fn peer_up(&self, peer: &ReplicaId, _: SocketAddr) {
        let _ = self.0.send(peer.clone());
    }

    fn peer_dead(&self, _: &ReplicaId) {}

    fn peer_left(&self, _: &ReplicaId) {}

    fn peer_lost(&self, _: &ReplicaId) {}

    fn message(&self, _: &ReplicaId, _: &[u8]) -> Result<(), Outdated> {
        Ok(())
    }
}

/// The first message of the newest outdated revision, which would make the sender a member.
fn first_message() -> Vec<u8> {
    let run = first_run(1);
    let listing = Listing { nodes: vec![Listed { node: "old".into(), run: Run::member(run), age: 0 }], round: 0 };
    let mut items = Vec::new();
    wire::append_item(&Item::Hello(Revision(34)), &mut items);
    wire::append_item(
        &Item::Status(Some(listing), Box::new(MemberStatus { run, ..MemberStatus::default() })),
        &mut items,
    );
    wire::encode(&Header { number: 1, ..Header::default() }, &items)
}

/// Starts the node `old`. It sends a record to each peer that comes up, and then its first message.
async fn start_old(directory: &TempDir, seeds: Vec<String>) -> Cluster {
    let secret = member(directory, "old", "").secret.unwrap();
    let config = ClusterConfig {
        name: "test".to_owned(),
        node: "old".to_owned(),
        incarnation: 1,
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: None,
        seeds,
        credentials: Credentials::Secret(ClusterSecret::from_file(&secret).unwrap()),
        gossip_interval: Duration::from_millis(10),
        message_bytes_max: 1 << 20,
    };
    let cluster = Cluster::bind(config).await.unwrap();
    let (sender, mut ups) = mpsc::unbounded_channel();
    cluster.start(Arc::new(Ups(sender)));
    let old = cluster.clone();
    tokio::spawn(async move {
        while let Some(peer) = ups.recv().await {
            old.send_records(Some(&peer), set_limit("of-old", r#"{"rate":"5/s"}"#));
            // the record gets a head start, or the rejection might close the connection before it is sent
            tokio::task::yield_now().await;
            old.send(&peer, first_message());
        }
    });
    cluster
}

async fn assert_lacks_the_limit(daemon: &Daemon) {
    let limits = daemon.limits().await.to_string();
    assert!(limits.contains("api") && !limits.contains("of-old"), "{limits}");
}

/// Waits until `daemon` has rejected `old`, and checks what it says and that it has taken nothing from it.
async fn assert_refuses(daemon: &Daemon, old: &Cluster) {
    let is_refused = async || {
        let members = daemon.get("/v1/cluster").await["members"].take();
        members.as_array().unwrap().iter().any(|member| member["older"] == true && member["unreached"] == REASON)
    };
    until("the peer is refused", is_refused).await;
    let address = format!("http://{}", daemon.http);
    for command in ["status", "doctor"] {
        let shown = run(&[command, "--addr", &address]).await.out;
        let words: Vec<&str> = shown.split_whitespace().collect();
        assert!(words.join(" ").contains(REASON), "{shown}");
    }
    until("it is logged", async || daemon.logged(REFUSED) > 0).await;
    let log = daemon.log();
    let told: Vec<&str> = log.lines().filter(|line| line.contains(REFUSED)).collect();
    assert!(told.len() == 1 && told[0].contains(REASON) && told[0].contains(&old.local_addr().to_string()), "{log}");
    // a node that is not ready lists no limits
    if daemon.ready().await {
        assert_lacks_the_limit(daemon).await;
    }
}

#[tokio::test]
async fn a_node_that_dials_an_outdated_seed_is_not_ready_until_the_seed_is_upgraded() {
    let directory = Arc::new(TempDir::new().unwrap());
    let old = start_old(&directory, Vec::new()).await;
    let seeds = vec![old.local_addr().to_string()];
    let cluster = "join_timeout = \"3s\"".to_owned();
    let a = Daemon::start(&directory, Setup { seeds, cluster, ..member(&directory, "a", HUNDRED) }).await;
    assert_refuses(&a, &old).await;
    let is_overdue = async || {
        let cluster = a.get("/v1/cluster").await;
        cluster["uptime_ms"].as_u64() > Some(4000) && cluster["health"]["seeds"][0]["reason"] == REASON
    };
    until("later dials are refused, and `join_timeout` has passed", is_overdue).await;
    assert!(!a.ready().await);
    assert!(a.is_unavailable().await);
    assert_eq!((a.logged(REFUSED), a.logged("peer is up")), (1, 1), "{}", a.log());

    old.leave().await;
    let seeds = vec![a.cluster.unwrap().to_string()];
    let daemons = [a, Daemon::start(&directory, Setup { seeds, ..member(&directory, "old", HUNDRED) }).await];
    meet(&daemons).await;
    assert_lacks_the_limit(&daemons[0]).await;
}

#[tokio::test]
async fn a_cluster_that_an_outdated_node_dials_keeps_its_whole_limit() {
    let daemons = start_cluster(1, HUNDRED).await;
    let a = &daemons[0];
    let old = start_old(&a.directory, vec![a.cluster.unwrap().to_string()]).await;
    assert_refuses(a, &old).await;
    assert!(a.ready().await);
    assert_eq!(a.check("k", 100).await["allowed"], true);
    // the status in the first message would have made it a member, which stays in the list while it is silent
    old.leave().await;
    let is_alone = async || a.get("/v1/cluster").await["members"].as_array().unwrap().len() == 1;
    until("the peer is no longer shown", is_alone).await;
}
