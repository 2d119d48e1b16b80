//! Carries chitchat's messages over the mesh, and decides which nodes they name.
//!
//! An exchange has three messages: `Syn` with a digest, `SynAck` with a digest and a delta, and `Ack` with a delta. A
//! digest lists nodes, and a delta has what the receiver lacks of their states. Chitchat's own digests are never sent:
//!
//! - They list dead nodes, and a receiver to which such a node is new keeps it for the whole grace period. While nodes
//!   keep joining, no dead node would ever be forgotten.
//! - They have no size limit. Chitchat panics if its digest leaves too little room for the delta of a `SynAck`.
//!
//! So chitchat receives each `Syn` as a `SynAck` without a delta. It responds with an `Ack`, whose size doesn't depend on
//! its digest, and the peer gets that delta in a `SynAck`.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use chitchat::transport::{Socket, Transport};
use chitchat::{Chitchat, ChitchatId, ChitchatMessage, Deserializable, Serializable};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::sync::{SetOnce, mpsc};

use super::digest::Digest;
use super::liveness::replica;
use crate::connections::mesh::Mesh;
use crate::connections::session::{MEMBERSHIP_BYTES_MAX, MembershipMessage};
use crate::roster::Roster;

/// Makes chitchat use the mesh as its network. The methods are written as the macro `async_trait` would expand them.
pub(crate) struct MeshTransport {
    pub(crate) mesh: Arc<Mesh>,
    pub(crate) roster: Arc<Mutex<Roster>>,
    /// Chitchat's state, which exists only after the socket is opened. Chitchat doesn't lock it while it uses the socket.
    pub(crate) chitchat: SharedChitchat,
    /// The queue of received messages. It moves to the only socket that is opened.
    pub(crate) inbound: Mutex<Option<mpsc::Receiver<MembershipMessage>>>,
}

type SharedChitchat = Arc<SetOnce<Arc<tokio::sync::Mutex<Chitchat>>>>;

struct MeshSocket {
    mesh: Arc<Mesh>,
    roster: Arc<Mutex<Roster>>,
    chitchat: SharedChitchat,
    inbound: mpsc::Receiver<MembershipMessage>,
    /// The message that waits for the lock on chitchat's state.
    received: Option<MembershipMessage>,
    /// The digest of the `Syn` to which chitchat responds with its next message.
    syn: Option<Digest>,
}

type BoxedResult<'a, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + Send + 'a>>;

impl Transport for MeshTransport {
    fn open<'s, 'a>(&'s self, _listen: SocketAddr) -> BoxedResult<'a, Box<dyn Socket>>
    where
        's: 'a,
        Self: 'a,
    {
        Box::pin(async move {
            let inbound = self.inbound.lock().take();
            let socket = MeshSocket {
                mesh: self.mesh.clone(),
                roster: self.roster.clone(),
                chitchat: self.chitchat.clone(),
                inbound: inbound.ok_or_else(|| anyhow::anyhow!("the mesh carries one membership only"))?,
                received: None,
                syn: None,
            };
            Ok(Box::new(socket) as Box<dyn Socket>)
        })
    }
}

impl Socket for MeshSocket {
    /// Sending never waits for the network, because chitchat does everything in one loop.
    fn send<'s, 'a>(&'s mut self, to: SocketAddr, message: ChitchatMessage) -> BoxedResult<'a, ()>
    where
        's: 'a,
        Self: 'a,
    {
        Box::pin(async move {
            match (message, self.syn.take()) {
                (ChitchatMessage::Syn { cluster_id, .. }, _) => self.send_syn(to, cluster_id).await?,
                (ChitchatMessage::Ack { delta }, Some(syn)) => {
                    let digest = self.own_digest(&syn).await.encode()?;
                    self.send_syn_ack(to, ChitchatMessage::SynAck { digest, delta });
                }
                // the last message of an exchange has only what the peer lacks, and no heartbeats
                (ChitchatMessage::Ack { delta }, None) if delta == Default::default() => {}
                (message, _) => self.mesh.send_membership(to, message.serialize_to_vec()),
            }
            Ok(())
        })
    }

    /// Receiving loses no message when the future is dropped, because the socket holds the message while it waits.
    fn recv<'s, 'a>(&'s mut self) -> BoxedResult<'a, (SocketAddr, ChitchatMessage)>
    where
        's: 'a,
        Self: 'a,
    {
        Box::pin(async move {
            let shared = self.chitchat.wait().await.clone();
            loop {
                if self.received.is_none() {
                    self.received = self.inbound.recv().await;
                }

                let chitchat = shared.lock().await;
                let Some((from, bytes)) = self.received.take() else {
                    anyhow::bail!("the mesh has ended");
                };
                match self.read(&bytes, &chitchat) {
                    Ok(message) => return Ok((from, message)),
                    Err(error) => tracing::debug!(%from, %error, "membership message dropped"),
                }
            }
        })
    }
}

impl MeshSocket {
    /// Returns the message that chitchat gets in place of the received one.
    fn read(&mut self, mut bytes: &[u8], chitchat: &Chitchat) -> anyhow::Result<ChitchatMessage> {
        let (digest, delta, is_syn) = match ChitchatMessage::deserialize(&mut bytes)? {
            // the handshake has compared the names of the clusters
            ChitchatMessage::Syn { digest, .. } => (digest, Default::default(), true),
            ChitchatMessage::SynAck { digest, delta } => (digest, delta, false),
            other => return Ok(other),
        };
        let listed = Digest::decode(&digest)?;

        // without this, each delta would be filled with the states of nodes that the peer never hears of
        let present = self.present(chitchat);
        let absent = chitchat.node_states().keys().filter(|id| !present.contains(id));
        let digest = listed.clone().with_complete(absent).encode()?;

        self.syn = is_syn.then_some(listed);
        Ok(ChitchatMessage::SynAck { digest, delta })
    }

    async fn send_syn(&self, to: SocketAddr, cluster_id: String) -> anyhow::Result<()> {
        if self.mesh.registry.session_at(to).is_none() {
            self.mesh.dial(to, None);
        } else if self.mesh.pacing.may_begin(self.mesh.peers_up(), Instant::now()) {
            let digest = self.own_digest(&Digest::default()).await.encode()?;
            self.mesh.send_membership(to, ChitchatMessage::Syn { cluster_id, digest }.serialize_to_vec());
        }
        Ok(())
    }

    /// Sends a `SynAck`. If it is too long, its delta follows in an `Ack`.
    fn send_syn_ack(&self, to: SocketAddr, message: ChitchatMessage) {
        let send = |message: ChitchatMessage| self.mesh.send_membership(to, message.serialize_to_vec());
        let is_too_long = message.serialized_len() > MEMBERSHIP_BYTES_MAX;
        match message {
            ChitchatMessage::SynAck { digest, delta } if is_too_long => {
                send(ChitchatMessage::SynAck { digest, delta: Default::default() });
                send(ChitchatMessage::Ack { delta });
            }
            whole => send(whole),
        }
    }

    /// Lists this node, the present ones, and those that the peer has `listed` itself. The peer would otherwise send the
    /// states of these in each exchange.
    async fn own_digest(&self, listed: &Digest) -> Digest {
        let chitchat = self.chitchat.wait().await.lock().await;
        let present = self.present(&chitchat);

        let wanted = chitchat.node_states().iter().filter(|(id, _)| present.contains(id) || listed.contains(id));
        let mut states: Vec<_> = wanted.map(|(_, state)| state).collect();

        // if not all fit, this node comes first, and the present ones take turns
        states.shuffle(&mut rand::rng());
        states.sort_by_cached_key(|state| {
            let id = state.chitchat_id();
            (id != chitchat.self_chitchat_id(), !present.contains(id))
        });
        Digest::of(&states)
    }

    /// Returns the nodes that are passed on: those that are connected, and those with recent heartbeats that haven't left.
    fn present<'c>(&self, chitchat: &'c Chitchat) -> HashSet<&'c ChitchatId> {
        let mut present: HashSet<_> = {
            let roster = self.roster.lock();
            chitchat.live_nodes().filter(|id| !roster.has_left(&replica(id))).collect()
        };

        for id in chitchat.node_states().keys() {
            if !present.contains(id) && self.mesh.registry.session(&replica(id)).is_some() {
                present.insert(id);
            }
        }
        present
    }
}
