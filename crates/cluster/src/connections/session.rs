//! Reads and writes a connection.
//!
//! Messages travel on one stream in each direction. It stays open as long as the connection, so messages arrive in
//! order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, ConnectionError, ReadToEndError, RecvStream};
use spillgate_core::view::ReplicaId;
use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;

use super::close_code;
use super::queries;
use crate::Inbox;

/// How long received messages wait for their sender to come up.
const UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Queued messages are written together until they have this many bytes.
const BATCH_BYTES: usize = 64 << 10;
/// A connection keeps this much of a buffer after a larger message.
const BUFFER_BYTES_KEPT: usize = 2 << 10;
/// How many messages, and how many messages about records, may wait to be sent. Further ones are dropped. Their senders
/// notice that and repeat them.
const QUEUED_MAX: usize = 2048;
const RECORDS_QUEUED_MAX: usize = 64;
/// The largest membership message. Peers reject a longer one.
pub(crate) const MEMBERSHIP_BYTES_MAX: usize = 65_536;
/// The largest message about records.
const RECORDS_BYTES_MAX: usize = 4 << 20;

/// A connection whose peer has proved its identity.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) peer: ReplicaId,
    /// The address that the peer advertises. The connection may come from another address.
    pub(crate) address: SocketAddr,
    pub(crate) connection: Connection,
    /// Whether this node dialed.
    pub(crate) dialed: bool,
    /// The queue of messages for the peer, which are sent in order.
    pub(crate) outbox: mpsc::Sender<Vec<u8>>,
    /// This semaphore has a permit for each further message about records that may be under way.
    pub(crate) records: Arc<Semaphore>,
}

impl Session {
    /// Starts the task that writes messages to the connection.
    pub(crate) fn open(peer: ReplicaId, address: SocketAddr, connection: Connection, dialed: bool) -> Self {
        let (sender, messages) = mpsc::channel(QUEUED_MAX);
        tokio::spawn(write_messages(connection.clone(), messages));
        Self {
            peer,
            address,
            connection,
            dialed,
            outbox: sender,
            records: Arc::new(Semaphore::new(RECORDS_QUEUED_MAX)),
        }
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        self.connection.stable_id() == other.connection.stable_id()
    }
}

/// What connections report to membership.
pub(crate) enum SessionEvent {
    /// There is a new connection to the replica.
    Connected(ReplicaId, SocketAddr),
    /// The replica lost its last connection. The registry may already have a new one.
    Disconnected(ReplicaId),
    /// The replica announced that it leaves.
    Goodbye(ReplicaId),
    /// The inbox has found that the peer of this connection is too old, for this reason.
    Outdated(Session, String),
}

/// A membership message, and the address for the response.
pub(crate) type MembershipMessage = (SocketAddr, Vec<u8>);

/// Where received data goes.
pub(crate) struct Receivers {
    pub(crate) inbox: Arc<dyn Inbox>,
    /// Longer messages are rejected.
    pub(crate) message_bytes_max: usize,
    pub(crate) membership: mpsc::Sender<MembershipMessage>,
    pub(crate) events: mpsc::Sender<SessionEvent>,
}

/// The type of a datagram (its last byte) or of a stream (its first byte). The number 4 is reserved.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Tag {
    Membership = 1,
    Message = 2,
    Goodbye = 3,
    /// A probe only makes QUIC send an acknowledgement.
    Probe = 5,
    /// The records of limits, settings and bans.
    Records = 6,
}

impl Tag {
    fn of(byte: u8) -> Option<Self> {
        let all = [Self::Membership, Self::Message, Self::Goodbye, Self::Probe, Self::Records];
        all.into_iter().find(|tag| *tag as u8 == byte)
    }
}

/// Reads the connection until it ends, and returns the reason.
pub(crate) async fn read(session: &Session, gate: &watch::Receiver<bool>, receivers: Receivers) -> ConnectionError {
    let receivers = Arc::new(receivers);
    tokio::select! {
        () = read_datagrams(session, &receivers) => {}
        () = read_streams(session, gate, &receivers) => {}
        () = queries::serve(&session.connection, gate, &receivers.inbox) => {}
    }
    session.connection.closed().await
}

async fn read_datagrams(session: &Session, receivers: &Receivers) {
    while let Ok(bytes) = session.connection.read_datagram().await {
        let Some((tag, bytes)) = bytes.split_last() else { continue };
        match Tag::of(*tag) {
            // membership repeats its messages, so a full queue may drop some
            Some(Tag::Membership) => _ = receivers.membership.try_send((session.address, bytes.to_vec())),
            Some(Tag::Probe) => {}
            _ => tracing::debug!(peer = %session.peer, tag, "datagram of an unknown kind dropped"),
        }
    }
}

async fn read_streams(session: &Session, gate: &watch::Receiver<bool>, receivers: &Arc<Receivers>) {
    while let Ok(stream) = session.connection.accept_uni().await {
        let reader = Reader { session: session.clone(), gate: gate.clone(), receivers: receivers.clone() };
        tokio::spawn(reader.read(stream));
    }
}

/// Reads one stream of a connection.
struct Reader {
    session: Session,
    gate: watch::Receiver<bool>,
    receivers: Arc<Receivers>,
}

impl Reader {
    async fn read(mut self, mut stream: RecvStream) {
        let mut tag = [0];
        if stream.read_exact(&mut tag).await.is_err() {
            return;
        }
        match Tag::of(tag[0]) {
            Some(Tag::Message) => self.messages(stream).await,
            Some(Tag::Membership) => {
                if let Some(bytes) = self.to_end(&mut stream, MEMBERSHIP_BYTES_MAX).await {
                    let _ = self.receivers.membership.try_send((self.session.address, bytes));
                }
            }
            Some(Tag::Records) => {
                if let Some(bytes) = self.to_end(&mut stream, RECORDS_BYTES_MAX).await
                    && self.deliver(|inbox, peer| inbox.records(peer, bytes)).await.is_none()
                {
                    tracing::debug!(peer = %self.session.peer, "records of a peer that is not up dropped");
                }
            }
            Some(Tag::Goodbye) => {
                let _ = self.receivers.events.send(SessionEvent::Goodbye(self.session.peer.clone())).await;
            }
            Some(Tag::Probe) | None => {
                tracing::debug!(peer = %self.session.peer, tag = tag[0], "stream of an unknown kind refused");
                let _ = stream.stop(close_code::REFUSED);
            }
        }
    }

    /// Reads messages, each preceded by its length. A message that is rejected ends the connection. All messages share
    /// this stream, so the peer would otherwise stay connected without being heard.
    async fn messages(&mut self, stream: RecvStream) {
        let mut stream = BufReader::new(stream);
        let mut bytes = Vec::new();
        while let Ok(length) = stream.read_u32().await {
            let bytes_max = self.receivers.message_bytes_max;
            if length as usize > bytes_max {
                self.reject_length(bytes_max);
                self.session.connection.close(close_code::REFUSED, b"a message is too long");
                return;
            }

            // the buffer grows with the received bytes, not with the announced length
            let whole = (&mut stream).take(length.into()).read_to_end(&mut bytes).await;
            if whole.is_err() || bytes.len() != length as usize {
                return;
            }

            let Some(outcome) = self.deliver(|inbox, peer| inbox.message(peer, &bytes)).await else {
                tracing::debug!(peer = %self.session.peer, "messages of a peer that is not up refused");
                self.session.connection.close(close_code::REFUSED, b"you are not up");
                return;
            };
            if let Err(outdated) = outcome {
                let reason = format!("node {} is refused, because {outdated}", self.session.peer.node);
                let _ = self.receivers.events.send(SessionEvent::Outdated(self.session.clone(), reason)).await;
                return;
            }
            empty(&mut bytes);
        }
    }

    /// Passes a message to the inbox as soon as the peer is up. Until then, this stream isn't read further, and flow
    /// control holds later messages back at the sender. Returns `None` if the peer takes too long to come up.
    async fn deliver<T>(&mut self, hand: impl FnOnce(&dyn Inbox, &ReplicaId) -> T + Send) -> Option<T> {
        loop {
            {
                let open = self.gate.borrow();
                if *open {
                    return Some(hand(&*self.receivers.inbox, &self.session.peer));
                }
            }
            if !matches!(timeout(UP_TIMEOUT, self.gate.wait_for(|open| *open)).await, Ok(Ok(_))) {
                return None;
            }
        }
    }

    fn reject_length(&self, bytes_max: usize) {
        tracing::warn!(peer = %self.session.peer, bytes_max, "a message over the limit was refused");
        self.receivers.inbox.too_long(&self.session.peer);
    }

    async fn to_end(&self, stream: &mut RecvStream, bytes_max: usize) -> Option<Vec<u8>> {
        match stream.read_to_end(bytes_max).await {
            Ok(bytes) => Some(bytes),
            Err(ReadToEndError::TooLong) => {
                self.reject_length(bytes_max);
                let _ = stream.stop(close_code::REFUSED);
                None
            }
            Err(ReadToEndError::Read(error)) => {
                tracing::debug!(peer = %self.session.peer, %error, "message incomplete");
                None
            }
        }
    }
}

/// Sends `bytes` on a separate stream, and waits until the peer has received all of them.
///
/// # Errors
/// The connection broke, or the peer refused the stream. The text says which.
pub(crate) async fn send(session: &Session, tag: Tag, bytes: &[u8]) -> Result<(), String> {
    let mut stream = session.connection.open_uni().await.map_err(|error| error.to_string())?;
    // membership goes ahead of messages, because liveness depends on it; records can be large, so they go behind them
    let _ = stream.set_priority(if matches!(tag, Tag::Records) { -1 } else { 1 });
    let written = async {
        stream.write_all(&[tag as u8]).await?;
        stream.write_all(bytes).await
    };
    written.await.map_err(|error| error.to_string())?;
    stream.finish().map_err(|error| error.to_string())?;
    match stream.stopped().await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err("the peer refused it".into()),
        Err(error) => Err(error.to_string()),
    }
}

/// Writes queued messages to the peer until the connection ends.
async fn write_messages(connection: Connection, mut messages: mpsc::Receiver<Vec<u8>>) {
    let Some(first) = messages.recv().await else { return };
    let Ok(mut stream) = connection.open_uni().await else { return };
    let mut bytes = vec![Tag::Message as u8];
    append(&mut bytes, &first);
    loop {
        while bytes.len() < BATCH_BYTES
            && let Ok(message) = messages.try_recv()
        {
            append(&mut bytes, &message);
        }
        if stream.write_all(&bytes).await.is_err() {
            return;
        }
        empty(&mut bytes);
        let Some(message) = messages.recv().await else { return };
        append(&mut bytes, &message);
    }
}

/// Empties a buffer, and frees most of it. Otherwise each connection would keep the memory of its largest message.
fn empty(bytes: &mut Vec<u8>) {
    bytes.clear();
    bytes.shrink_to(BUFFER_BYTES_KEPT);
}

/// Appends a message behind its length. No message is longer than 4 GiB.
fn append(bytes: &mut Vec<u8>, message: &[u8]) {
    bytes.extend_from_slice(&u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes());
    bytes.extend_from_slice(message);
}
