//! The mesh of connections: dials and accepts peers, authenticates both ends, and transfers bytes. Membership decides
//! which peers to dial and to listen to.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, Endpoint, Incoming, VarInt};
use rustls::pki_types::CertificateDer;
use spillgate_core::view::ReplicaId;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;

use super::addresses::{can_send, canonical, listens_at};
use super::close_code;
use super::dials::Dials;
use super::duplicate_ids::DuplicateIds;
use super::endpoint;
use super::hello::{HELLO_BYTES_MAX, Hello, is_reachable};
use super::log_throttle::LogThrottle;
use super::pacing::Pacing;
use super::refusal::{DialFailure, HANDSHAKE_TIMEOUT, Refusal};
use super::registry::{Added, Registry};
use super::session::{self, MembershipMessage, Receivers, Session, SessionEvent, Tag};
use crate::identity::names::{NameScheme, SERVER_NAME};
use crate::identity::tls::Tls;
use crate::roster::Roster;
use crate::{Inbox, StopReason};

/// How many handshakes of incoming connections run at once. While more than half of them are running, a client must
/// first prove its address.
const HANDSHAKES_MAX: usize = 64;
/// How long a handshake may take once the other end has responded. A node that many dial at once is slow. If they gave up
/// and dialed again, it would spend all its time on handshakes that never finish.
const BUSY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a redundant connection stays open, because the peer may still be sending on it.
const LINGER: Duration = Duration::from_secs(3);
/// How many membership messages that don't fit into a datagram are sent at once.
const MEMBERSHIP_STREAMS_MAX: usize = 64;

/// The start of the reason with which a node refuses an id that is in use. The address of the process with this id
/// follows.
const IN_USE: &str = "your node id is in use at ";

pub(crate) struct Mesh {
    pub(crate) hello: Hello,
    pub(crate) endpoint: Endpoint,
    /// The address on which the endpoint listens.
    pub(crate) local: SocketAddr,
    pub(crate) registry: Registry,
    pub(crate) inbox: OnceLock<Arc<dyn Inbox>>,
    message_bytes_max: usize,
    membership: mpsc::Sender<MembershipMessage>,
    events: mpsc::Sender<SessionEvent>,
    pub(crate) tls: Tls,
    roster: Arc<Mutex<Roster>>,
    pub(crate) dials: Dials,
    pub(crate) pacing: Pacing,
    handshakes: Arc<Semaphore>,
    membership_streams: Arc<Semaphore>,
    strangers: LogThrottle,
    duplicates: LogThrottle,
    pub(crate) duplicate_ids: DuplicateIds,
    /// The last address that this node dialed where either end refused the other, and why.
    pub(crate) last_refusal: Mutex<Option<(SocketAddr, String)>>,
    /// Whether peers have refused this node because another process has its id, and no peer has come up since.
    pub(crate) refused: AtomicBool,
    /// Why this node's part in the cluster ended, for example because another process with its id keeps running.
    pub(crate) ended: Arc<watch::Sender<Option<StopReason>>>,
}

impl Mesh {
    pub(crate) fn new(
        endpoint: Endpoint,
        hello: Hello,
        tls: Tls,
        message_bytes_max: usize,
        membership: mpsc::Sender<MembershipMessage>,
        events: mpsc::Sender<SessionEvent>,
        roster: Arc<Mutex<Roster>>,
    ) -> Self {
        Self {
            roster,
            registry: Registry::new(hello.replica()),
            local: endpoint.local_addr().unwrap_or(hello.address),
            hello,
            endpoint,
            tls,
            message_bytes_max,
            membership,
            events,
            inbox: OnceLock::new(),
            dials: Dials::default(),
            pacing: Pacing::default(),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            membership_streams: Arc::new(Semaphore::new(MEMBERSHIP_STREAMS_MAX)),
            strangers: LogThrottle::default(),
            duplicates: LogThrottle::default(),
            duplicate_ids: DuplicateIds::default(),
            last_refusal: Mutex::default(),
            refused: AtomicBool::new(false),
            ended: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Accepts connections until the endpoint closes.
    pub(crate) async fn accept(self: Arc<Self>) {
        while let Some(incoming) = self.endpoint.accept().await {
            let Ok(permit) = self.handshakes.clone().try_acquire_owned() else {
                incoming.refuse();
                continue;
            };
            if !incoming.remote_address_validated() && self.handshakes.available_permits() < HANDSHAKES_MAX / 2 {
                // the retry can't fail, because the address hasn't been validated
                let _ = incoming.retry();
                continue;
            }

            let mesh = self.clone();
            tokio::spawn(async move {
                let address = incoming.remote_address();
                // clients prove their addresses only while this node is busy with handshakes
                let handshake_timeout =
                    if incoming.remote_address_validated() { BUSY_TIMEOUT } else { HANDSHAKE_TIMEOUT };
                let outcome = within(handshake_timeout, mesh.welcome(incoming)).await;
                drop(permit);
                match outcome {
                    Ok(session) => {
                        if let Some(gate) = mesh.join(&session).await {
                            mesh.serve(session, gate).await;
                        }
                    }
                    Err(refusal) => mesh.report(address, &refusal, false),
                }
            });
        }
    }

    /// Dials the address in a new task. Does nothing if a dial is in progress, if the last dial was too recent, or if
    /// the node that advertises the address is already connected. If `wanted` is given, only a connection to this
    /// replica counts.
    pub(crate) fn dial(self: &Arc<Self>, address: SocketAddr, wanted: Option<&ReplicaId>) {
        if address == self.hello.address {
            return;
        }
        if self.registry.session_at(address).is_some_and(|session| wanted.is_none_or(|wanted| session.peer == *wanted))
        {
            return;
        }
        if !self.dials.begin(address, Instant::now()) {
            return;
        }

        let mesh = self.clone();
        tokio::spawn(async move {
            match mesh.call(address).await {
                Ok(session) => {
                    let gate = mesh.join(&session).await;
                    // the dial ends after the connection is registered, so that there is always one of the two
                    mesh.dials.end(address, Ok(session.address), Instant::now());
                    if let Some(gate) = gate {
                        mesh.serve(session, gate).await;
                    }
                }
                Err(Refusal::Myself) if !listens_at(mesh.local, address) => {
                    mesh.dials.end(address, Err(&Refusal::Virtual), Instant::now());
                }
                Err(refusal) => {
                    mesh.dials.end(address, Err(&refusal), Instant::now());
                    mesh.report(address, &refusal, true);
                }
            }
        });
    }

    /// Returns why no node that advertises the address is connected, as far as the address has been tried.
    pub(crate) fn unreached(&self, address: SocketAddr) -> Option<DialFailure> {
        if address == self.hello.address {
            return Some(DialFailure::Myself);
        }
        if self.registry.session_at(address).is_some() {
            return None;
        }
        self.dials.last_failure(address)
    }

    async fn welcome(&self, incoming: Incoming) -> Result<Session, Refusal> {
        let connection = incoming.accept_with(Arc::new(endpoint::as_server(&self.tls)))?.await?;
        self.exchange_hellos(connection, false).await
    }

    pub(crate) async fn call(&self, address: SocketAddr) -> Result<Session, Refusal> {
        if !can_send(self.local, address) {
            return Err(Refusal::Listen { local: self.local, target: address });
        }

        let mut connecting = self.endpoint.connect_with(endpoint::as_client(&self.tls), address, SERVER_NAME)?;
        within(HANDSHAKE_TIMEOUT, async { Ok(connecting.handshake_data().await?) }).await?;
        within(BUSY_TIMEOUT, async { self.exchange_hellos(connecting.await?, true).await }).await
    }

    /// Exchanges hellos with the peer. The end that dialed learns only from the peer's hello that its own certificate
    /// was accepted.
    async fn exchange_hellos(&self, connection: Connection, dialed: bool) -> Result<Session, Refusal> {
        let broken = |error: &dyn std::fmt::Display| match connection.close_reason() {
            Some(reason) => reason.into(),
            None => Refusal::Stream(error.to_string()),
        };

        let mut out = connection.open_uni().await?;
        // a process that was replaced during a pause has yet to notice that its peers are gone
        let peers = if self.refused.load(Relaxed) { 0 } else { self.peers_up() };
        let own = Hello { peers, ..self.hello.clone() };
        out.write_all(&own.encode()).await.map_err(|error| broken(&error))?;
        out.finish().map_err(|error| broken(&error))?;

        let mut stream = connection.accept_uni().await?;
        let bytes = stream.read_to_end(HELLO_BYTES_MAX).await.map_err(|error| broken(&error))?;
        let checked =
            Hello::decode(&bytes).map_err(Refusal::Hello).and_then(|hello| self.check(&connection, hello, own.peers));

        match checked {
            Ok(hello) => Ok(Session::open(hello.replica(), hello.address, connection, dialed)),
            Err(refusal) => {
                match refusal {
                    Refusal::Myself => connection.close(close_code::SELF, b"hello refused"),
                    Refusal::DuplicateId => {
                        // Closing the connection discards data in transit, but the other process needs this hello to
                        // decide whether it stops.
                        let _ = out.stopped().await;
                        connection.close(close_code::DUPLICATE, format!("{IN_USE}{}", self.hello.address).as_bytes());
                    }
                    _ => connection.close(close_code::REFUSED, b"hello refused"),
                }
                Err(refusal)
            }
        }
    }

    pub(crate) fn peers_up(&self) -> usize {
        self.roster.lock().peers_up()
    }

    /// Checks the peer's hello and certificate. `peers` is the number of peers that this node has sent in its own
    /// hello.
    fn check(&self, connection: &Connection, hello: Hello, peers: usize) -> Result<Hello, Refusal> {
        if hello.cluster != self.hello.cluster {
            return Err(Refusal::Hello("it belongs to another cluster".into()));
        }

        let identity =
            connection.peer_identity().and_then(|identity| identity.downcast::<Vec<CertificateDer<'_>>>().ok());
        let Some(leaf) = identity.as_ref().and_then(|chain| chain.first()) else {
            return Err(Refusal::Hello("it showed no certificate".into()));
        };
        if !self.tls.names.covers(leaf, &hello.node) {
            return Err(Refusal::Hello(format!("its certificate is for another node than {}", hello.node)));
        }

        let other = self.roster.lock().conflict(&hello.replica(), hello.address);
        if let Some((address, newer)) = other {
            // The peer is refused before any membership message. An occasional exchange would keep each process
            // alive in the other's view.
            let code = if newer { close_code::SUPERSEDED } else { close_code::DUPLICATE };
            connection.close(code, format!("{IN_USE}{address}").as_bytes());
            if !newer {
                self.duplicate_ids.note(hello.address, &hello.node);
            }
            return Err(Refusal::Hello(format!("its node id is in use by the process at {address}")));
        }
        if let Some(reason) = self.roster.lock().refuse_again(&hello.replica(), Instant::now()) {
            return Err(Refusal::Outdated(reason));
        }

        if hello.node != self.hello.node {
            return Ok(hello);
        }
        if hello.incarnation == self.hello.incarnation {
            return Err(Refusal::Myself);
        }
        self.handle_duplicate(&hello, peers);
        Err(Refusal::DuplicateId)
    }

    /// Handles another process that has proved to have this node's id. The process with fewer peers stops, because the
    /// other's peers rely on its counts. If both have the same number, the later one stops.
    fn handle_duplicate(&self, twin: &Hello, peers: usize) {
        self.report_duplicate(twin.address);
        self.duplicate_ids.note(twin.address, &twin.node);

        let mine = (peers, twin.incarnation);
        let theirs = (twin.peers, self.hello.incarnation);
        if mine < theirs {
            self.ended.send_replace(Some(StopReason::Duplicate(twin.address)));
        }
    }

    /// Registers the connection and reports it to membership. Returns `None` if there are too many connections.
    pub(crate) async fn join(self: &Arc<Self>, session: &Session) -> Option<watch::Receiver<bool>> {
        let Added::Connected(gate) = self.registry.add(session.clone()) else {
            self.report(session.connection.remote_address(), &Refusal::Full, session.dialed);
            session.connection.close(close_code::REFUSED, b"too many connections");
            return None;
        };
        self.duplicate_ids.forget(session.address);
        tracing::debug!(peer = %session.peer, address = %session.address, dialed = session.dialed, "connected");
        let _ = self.events.send(SessionEvent::Connected(session.peer.clone(), session.address)).await;
        for spare in self.registry.spares(&session.peer) {
            self.clone().close_spare(spare);
        }
        Some(gate)
    }

    /// Closes a redundant connection. Of two connections to a peer, both ends keep the same one. The end that dialed
    /// the other one closes it, after the data in transit has arrived.
    fn close_spare(self: Arc<Self>, session: Session) {
        tokio::spawn(async move {
            let ended = timeout(LINGER, session.connection.closed()).await.is_ok();
            let still_spare = || self.registry.spares(&session.peer).iter().any(|spare| spare.is(&session));
            if !ended && still_spare() {
                session.connection.close(close_code::REDUNDANT, b"another connection is kept");
            }
        });
    }

    /// Reads the connection until it ends.
    pub(crate) async fn serve(self: Arc<Self>, session: Session, gate: watch::Receiver<bool>) {
        let Some(inbox) = self.inbox.get().cloned() else { return };
        let membership = self.membership.clone();
        let events = self.events.clone();
        let receivers = Receivers { inbox, message_bytes_max: self.message_bytes_max, membership, events };
        let reason = session::read(&session, &gate, receivers).await;
        self.disconnect(&session, &reason).await;
    }

    /// Removes the connection and reports the loss to membership.
    async fn disconnect(self: &Arc<Self>, session: &Session, reason: &ConnectionError) {
        tracing::debug!(peer = %session.peer, address = %session.address, %reason, "connection ended");
        self.report_if_duplicate(session.connection.remote_address(), reason);
        if self.registry.remove(session) {
            let _ = self.events.send(SessionEvent::Disconnected(session.peer.clone())).await;
        }
    }

    /// Queues a message for a peer. Never waits. Without a connection or room in its queue, the message is dropped.
    pub(crate) fn send(&self, to: &ReplicaId, bytes: Vec<u8>) {
        if let Some(session) = self.registry.session(to) {
            let _ = session.outbox.try_send(bytes);
        }
    }

    /// Sends a membership message. Never waits. Without a connection to the address, the message is dropped and the
    /// address is dialed, so that the next message can be sent.
    pub(crate) fn send_membership(self: &Arc<Self>, to: SocketAddr, mut bytes: Vec<u8>) {
        let Some(session) = self.registry.session_at(to) else {
            self.dial(to, None);
            return;
        };
        if session.connection.max_datagram_size().is_some_and(|room| bytes.len() < room) {
            bytes.push(Tag::Membership as u8);
            // at worst, the message is lost with the connection
            let _ = session.connection.send_datagram(bytes.into());
            return;
        }
        let Ok(permit) = self.membership_streams.clone().try_acquire_owned() else { return };
        tokio::spawn(async move {
            let sent = timeout(Duration::from_secs(1), session::send(&session, Tag::Membership, &bytes)).await;
            if !matches!(sent, Ok(Ok(()))) {
                tracing::debug!(peer = %session.peer, bytes = bytes.len(), "membership message dropped");
            }
            drop(permit);
        });
    }

    /// Tells all peers that this node leaves. Waits until they have received it, but at most a second.
    pub(crate) async fn say_goodbye(&self) {
        let mut goodbyes = tokio::task::JoinSet::new();
        for session in self.registry.sessions() {
            goodbyes.spawn(
                async move { timeout(Duration::from_secs(1), session::send(&session, Tag::Goodbye, &[])).await },
            );
        }
        goodbyes.join_all().await;
    }

    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        self.endpoint.close(code, reason);
    }

    /// Logs why there is no connection. Refusals between nodes are warnings or errors, at most one per minute and
    /// address. Other failures are only logged for debugging, because the address will be dialed again.
    pub(crate) fn report(self: &Arc<Self>, address: SocketAddr, refusal: &Refusal, dialed: bool) {
        let address = canonical(address);
        if let Refusal::Connection(error) = refusal {
            self.report_if_duplicate(address, error);
        }
        if dialed && refusal.is_of_a_stranger() && !matches!(refusal, Refusal::DuplicateId | Refusal::Full) {
            *self.last_refusal.lock() = Some((address, refusal.to_string()));
        }
        if !refusal.is_of_a_stranger() || !self.strangers.may(address.ip(), Instant::now()) {
            tracing::debug!(%address, reason = %refusal, dialed, "no connection");
        } else if matches!(refusal, Refusal::Version) {
            tracing::error!(%address, reason = %refusal, dialed,
                "a node of another version of spillgate can't share limits with this one: while both run there are two \
                 clusters, each with the whole limit");
        } else if matches!(refusal, Refusal::Outdated(_)) {
            tracing::error!(%address, reason = %refusal, dialed, "a peer of an old version of spillgate was refused");
        } else {
            let advice = refusal.advice(matches!(self.tls.names, NameScheme::Plain));
            tracing::warn!(%address, reason = %refusal, dialed, "a peer was refused, or refused this node: {advice}");
        }
    }

    fn report_if_duplicate(self: &Arc<Self>, address: SocketAddr, error: &ConnectionError) {
        let ConnectionError::ApplicationClosed(close) = error else { return };
        if [close_code::SUPERSEDED, close_code::DUPLICATE].contains(&close.error_code) {
            self.refused.store(true, Relaxed);
            self.report_duplicate(address);
            // The peer only claims this. A connection to the other process proves it.
            let at = std::str::from_utf8(&close.reason).ok().and_then(|reason| reason.strip_prefix(IN_USE));
            if let Some(at) = at.and_then(|at| at.parse().ok()).filter(|at| is_reachable(*at)) {
                self.dial(at, None);
            }
        }
    }

    pub(crate) fn report_duplicate(&self, address: SocketAddr) {
        let address = canonical(address);
        if self.duplicates.may(address.ip(), Instant::now()) {
            tracing::error!(node = %self.hello.node, incarnation = self.hello.incarnation, told_by = %address,
                "another process uses this node's id: give each node its own");
        }
    }
}

pub(crate) async fn within<T>(limit: Duration, what: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
    timeout(limit, what).await.unwrap_or(Err(Refusal::Late))
}
