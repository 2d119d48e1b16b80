//! Connects this node to its cluster. One UDP port carries membership and the messages between nodes, all inside QUIC
//! with mutual TLS. This crate doesn't interpret the messages.
//!
//! `identity` proves who a node is, `connections` carries bytes to peers, and `discovery` finds the peers. The
//! roster combines what the last two report.
//!
//! ```text
//! Cluster ── membership (chitchat) ── roster: who is up, dead, gone ──> Inbox: peer_up, peer_dead, peer_left, peer_lost
//!    │            │ dial, admit, bar
//!    └──────── mesh (dials, registry, session) ───────────────────────> Inbox: message
//!                 │ endpoint, tls, secret                    seeds ── dial
//! ```

mod config;
mod connections;
mod discovery;
mod error;
mod health;
mod identity;
pub mod private_file;
mod roster;
mod settings;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use spillgate_core::internals::wire::Outdated;
use spillgate_core::view::ReplicaId;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use config::ClusterConfig;
pub use connections::refusal::DialFailure;
pub use discovery::agreement::Definitions;
pub use discovery::notice::NOTICE_BYTES_MAX;
pub use discovery::seeds::{Seed, SeedReach, SeedResponses};
pub use error::ClusterError;
pub use health::check_credentials;
pub use identity::certificate::Validity;
pub use identity::secret::ClusterSecret;
pub use identity::{Credentials, crypto_provider};

use connections::close_code;
use connections::hello::{Hello, is_node_id};
use connections::mesh::Mesh;
use connections::port::Port;
use connections::reachability::Reachability;
use connections::session::{MembershipMessage, SessionEvent};
use discovery::agreement::Agreement;
use discovery::membership::Membership;
use discovery::notice::Notices;
use discovery::seeds::SeedAddresses;
use identity::tls::Tls;
use roster::Roster;

/// The shortest and the longest time between rounds of membership, whatever the gossip interval is.
const MEMBERSHIP_INTERVAL_MIN: Duration = connections::watchdog::POLL_INTERVAL;
const MEMBERSHIP_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How many membership messages, and how many events of connections, can wait to be processed.
const QUEUE: usize = 1024;
/// How long [`Cluster::leave`] gives the connections to send their last packet. The peers have confirmed the goodbye by then,
/// and a restart should not wait for QUIC's draining period.
const CLOSING: Duration = Duration::from_millis(10);

/// Receives what the cluster reports. The cluster's tasks call these methods. They must not block for long, and may
/// call the [`Cluster`].
///
/// Messages and records of a peer arrive only while it is up: after [`peer_up`](Inbox::peer_up), and before
/// [`peer_dead`](Inbox::peer_dead), [`peer_left`](Inbox::peer_left) or [`peer_lost`](Inbox::peer_lost).
pub trait Inbox: Send + Sync + 'static {
    /// The peer is up: membership considers it alive, and an authenticated connection to it exists. `address` is the
    /// address that the peer advertises.
    fn peer_up(&self, peer: &ReplicaId, address: SocketAddr);
    /// Membership considers the peer dead, because it crashed or can't be reached. The same replica may come back.
    fn peer_dead(&self, peer: &ReplicaId);
    /// The peer announced that it leaves. It never comes back.
    fn peer_left(&self, peer: &ReplicaId);
    /// Another run of the same node took the peer's place, without an announcement from the peer. It never comes back.
    fn peer_lost(&self, peer: &ReplicaId);
    /// A complete message from the peer. Messages arrive in the order in which they were sent. Some may be lost when
    /// the connection breaks or the sender's queue is full.
    ///
    /// # Errors
    /// The message shows that the peer is too old. The cluster then reports it as dead, and refuses its connections.
    fn message(&self, peer: &ReplicaId, bytes: &[u8]) -> Result<(), Outdated>;
    /// A live peer has published this text with [`Cluster::set_notice`]. Each text is reported once.
    fn notice(&self, _peer: &ReplicaId, _text: &str) {}
    /// A message about limits, settings and bans. Such messages may arrive in any order or be lost.
    fn records(&self, _peer: &ReplicaId, _bytes: Vec<u8>) {}
    /// Returns the response to a peer's [`Cluster::query`], or `None` if there is none. This method may block.
    fn respond(&self, _query: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// A message from the peer was dropped because it was too long.
    fn too_long(&self, _peer: &ReplicaId) {}
}

/// The state of a member, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemberState {
    /// Membership considers the member alive, or it is connected, but not both yet.
    Connecting,
    /// The member is up.
    Alive,
    /// The member crashed or can't be reached.
    Dead,
    /// The member announced that it left.
    Left,
}

/// Another node of the cluster, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The newest known run of the node.
    pub replica: ReplicaId,
    /// The address that the node advertises.
    pub address: SocketAddr,
    /// The state of the node.
    pub state: MemberState,
}

/// A running node of this cluster that this node refuses, because it is too old.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutdatedPeer {
    /// The node's process.
    pub replica: ReplicaId,
    /// The address that the node advertises.
    pub address: SocketAddr,
    /// The node's version, and the remedy.
    pub reason: String,
}

/// This node's part in the cluster. Clones share it. If the last clone is dropped without [`leave`](Cluster::leave),
/// the port is closed and peers consider this node dead.
#[derive(Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
}

struct Shared {
    mesh: Arc<Mesh>,
    roster: Arc<Mutex<Roster>>,
    agreement: Arc<Agreement>,
    gateway_rules: Arc<Agreement>,
    notices: Arc<Notices>,
    port: Port,
    seeds: Vec<String>,
    resolved: Arc<SeedAddresses>,
    reach: Arc<Reachability>,
    /// How many seeds haven't completed their first dial.
    untried: Arc<AtomicUsize>,
    membership_interval: Duration,
    runtime: Handle,
    waiting: Mutex<Option<Queues>>,
    tasks: Mutex<JoinSet<()>>,
    stopped: Arc<watch::Sender<Option<StopReason>>>,
}

/// Why this node's part in the cluster ended unexpectedly.
#[derive(Clone, Debug)]
enum StopReason {
    /// Membership stopped, for this reason.
    Membership(String),
    /// Another process at this address uses this node's id, and keeps running.
    Duplicate(SocketAddr),
}

/// The receiving ends of the queues, which the tasks take over when they start.
struct Queues {
    membership: mpsc::Receiver<MembershipMessage>,
    events: mpsc::Receiver<SessionEvent>,
}

impl Cluster {
    /// Binds the UDP socket. The node sends and answers nothing before [`start`](Cluster::start). Must be called inside
    /// a tokio runtime, which then runs the cluster's tasks.
    ///
    /// # Errors
    /// The port is taken (the error names it), a name isn't allowed, or the credentials can't be used.
    pub async fn bind(config: ClusterConfig) -> Result<Self, ClusterError> {
        let socket = connections::endpoint::bind(config.listen)?;
        let bind_error = |source| ClusterError::Bind { address: config.listen, source };
        let local = socket.local_addr().map_err(bind_error)?;
        if !is_node_id(&config.node) {
            return Err(ClusterError::NodeId { node: config.node });
        }
        if !(1..=255).contains(&config.name.len()) {
            return Err(ClusterError::Name { name: config.name });
        }

        let port = Port::of(&socket);
        let tls = Tls::new(&config.credentials, &config.name, &config.node)?;
        let seeds = discovery::seeds::route_targets(&config.seeds);
        let hello = Hello {
            cluster: config.name,
            node: config.node.into(),
            incarnation: config.incarnation,
            address: connections::addresses::advertised(config.advertise, local, seeds).await,
            peers: 0,
        };
        let endpoint = connections::endpoint::open(socket, &tls).map_err(bind_error)?;

        let (membership_in, membership) = mpsc::channel(QUEUE);
        let (events_in, events) = mpsc::channel(QUEUE);
        let roster = Arc::new(Mutex::new(Roster::new(hello.replica())));
        let mesh = Mesh::new(endpoint, hello, tls, config.message_bytes_max, membership_in, events_in, roster.clone());
        let stopped = mesh.ended.clone();

        Ok(Self {
            shared: Arc::new(Shared {
                mesh: Arc::new(mesh),
                roster,
                agreement: Arc::default(),
                gateway_rules: Arc::new(Agreement::of_gateway_rules()),
                notices: Arc::default(),
                port,
                resolved: Arc::default(),
                reach: Arc::default(),
                untried: Arc::new(AtomicUsize::new(config.seeds.len())),
                seeds: config.seeds,
                membership_interval: config.gossip_interval.clamp(MEMBERSHIP_INTERVAL_MIN, MEMBERSHIP_INTERVAL_MAX),
                runtime: Handle::current(),
                waiting: Mutex::new(Some(Queues { membership, events })),
                tasks: Mutex::default(),
                stopped,
            }),
        })
    }

    /// Joins the cluster: dials peers, accepts their connections, and reports to `inbox`. Only the first call has an
    /// effect.
    pub fn start(&self, inbox: Arc<dyn Inbox>) {
        let Shared { mesh, roster, runtime, .. } = &*self.shared;
        let Some(Queues { membership, events }) = self.shared.waiting.lock().take() else {
            tracing::debug!("the cluster was started already");
            return;
        };
        // only the first call reaches this line, so the cell is empty
        let _ = mesh.inbox.set(inbox.clone());

        let mut tasks = self.shared.tasks.lock();
        tasks.spawn_on(mesh.clone().accept(), runtime);
        tasks.spawn_on(discovery::virtual_seeds::follow(mesh.clone(), self.shared.resolved.clone()), runtime);
        for seed in &self.shared.seeds {
            let untried = self.shared.untried.clone();
            let resolved = self.shared.resolved.clone();
            tasks.spawn_on(
                discovery::seeds::follow(seed.clone(), mesh.clone(), roster.clone(), untried, resolved),
                runtime,
            );
        }

        let interval = self.shared.membership_interval;
        let agreement = self.shared.agreement.clone();
        let notices = self.shared.notices.clone();
        let gateway_rules = self.shared.gateway_rules.clone();
        let member = Membership {
            gateway_rules,
            mesh: mesh.clone(),
            roster: roster.clone(),
            inbox,
            agreement,
            notices,
            interval,
        };
        let stopped = self.shared.stopped.clone();
        let run = async move {
            let error = member.run(membership, events).await;
            tracing::error!(%error, "membership stopped: this node does not notice which nodes join and leave");
            stopped.send_replace(Some(StopReason::Membership(error.to_string())));
        };
        tasks.spawn_on(run, runtime);
    }

    /// Returns the address on which this node listens. If port 0 was configured, it contains the actual port.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.mesh.local
    }

    /// Returns the address that this node advertises to peers.
    #[must_use]
    pub fn advertised_addr(&self) -> SocketAddr {
        self.shared.mesh.hello.address
    }

    /// Queues a message for a peer, behind earlier messages. Never waits. The message is dropped if there is no
    /// connection to the peer or if its queue is full, and may be lost if the connection breaks.
    pub fn send(&self, to: &ReplicaId, bytes: Vec<u8>) {
        self.shared.mesh.send(to, bytes);
    }

    /// Sends a query to a peer's [`Inbox::respond`], and returns its response. The caller must set a timeout.
    pub async fn query(&self, peer: &ReplicaId, query: &[u8]) -> Option<Vec<u8>> {
        let session = self.shared.mesh.registry.session(peer)?;
        connections::queries::send(&session.connection, query).await
    }

    /// Publishes this node's rules for gateways, so that nodes notice differences.
    pub fn set_gateway_rules(&self, rules: Definitions) {
        self.shared.gateway_rules.set(rules);
    }

    /// Returns the newest known run of every other node, sorted by node id. A node that is gone stays in the list for
    /// ten minutes.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.shared.roster.lock().members()
    }

    /// Publishes this node's rules, so that nodes notice differences.
    pub fn set_definitions(&self, rules: Definitions) {
        self.shared.agreement.set(rules);
    }

    /// Publishes a text to all peers, in place of the last one. A text longer than [`NOTICE_BYTES_MAX`] is ignored. If
    /// a text is replaced within a second, some peers may miss it.
    pub fn set_notice(&self, text: String) {
        self.shared.notices.set(text);
    }

    /// Returns whether another node may be about to come up: a seed hasn't been tried yet, or a known node is neither
    /// up nor gone. Otherwise, the inbox knows every peer.
    #[must_use]
    pub fn may_gain_peers(&self) -> bool {
        self.shared.untried.load(Relaxed) > 0
            || self.shared.mesh.registry.has_unheard()
            || self.members().iter().any(|member| member.state == MemberState::Connecting)
    }

    /// Reads the certificate files again, and returns whether they have changed. If so, new connections use the new
    /// certificate at once, and existing connections are replaced one by one. May block while it reads the files.
    ///
    /// # Errors
    /// The files can't be used, or no peer would accept the certificate. The old certificate stays in use.
    pub fn renew_certificate(&self) -> Result<bool, ClusterError> {
        let Shared { mesh, runtime, tasks, .. } = &*self.shared;
        let renewed = mesh.tls.renew()?;
        if renewed {
            let mut tasks = tasks.lock();
            while tasks.try_join_next().is_some() {}
            for session in mesh.registry.sessions() {
                tasks.spawn_on(connections::renewal::replace(mesh.clone(), session), runtime);
            }
        }
        Ok(renewed)
    }

    /// Waits until this node's part in the cluster ends unexpectedly, and returns the reason: membership stopped, or
    /// another process uses the node's id and keeps running. The node should then stop.
    pub async fn stopped(&self) -> ClusterError {
        let mut stopped = self.shared.stopped.subscribe();
        let ended = match stopped.wait_for(Option::is_some).await {
            Ok(ended) => ended.clone(),
            // can't happen, because `self` holds the sender
            Err(_) => std::future::pending().await,
        };
        match ended {
            Some(StopReason::Duplicate(address)) => {
                ClusterError::Duplicate { node: self.shared.mesh.hello.node.to_string(), address }
            }
            Some(StopReason::Membership(reason)) => ClusterError::MembershipStopped { reason },
            None => ClusterError::MembershipStopped { reason: String::new() },
        }
    }

    /// Leaves the cluster and closes the port. All peers are told, and count this node as gone at once. They pass its
    /// counts on among themselves. Takes at most about a second.
    pub async fn leave(&self) {
        let mesh = &self.shared.mesh;
        mesh.endpoint.set_server_config(None);
        mesh.say_goodbye().await;
        let mut tasks = std::mem::take(&mut *self.shared.tasks.lock());
        tasks.shutdown().await;
        mesh.close(close_code::LEFT, b"left");
        if timeout(CLOSING, mesh.endpoint.wait_idle()).await.is_err() {
            tracing::debug!("connections were still closing when this node left");
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // dropping the set ends the tasks, and closing the connections ends what still serves them
        self.mesh.close(close_code::LEFT, b"gone");
    }
}
