//! Carries chitchat's messages over the mesh.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::connections::mesh::Mesh;
use crate::connections::session::MembershipMessage;

/// Makes chitchat use the mesh as its network. The methods are written as the macro `async_trait` would expand them.
pub(crate) struct MeshTransport {
    pub(crate) mesh: Arc<Mesh>,
    /// The queue of received messages. It moves to the only socket that is opened.
    pub(crate) inbound: Mutex<Option<mpsc::Receiver<MembershipMessage>>>,
}

struct MeshSocket {
    mesh: Arc<Mesh>,
    inbound: mpsc::Receiver<MembershipMessage>,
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
            let inbound = inbound.ok_or_else(|| anyhow::anyhow!("the mesh carries one membership only"))?;
            Ok(Box::new(MeshSocket { mesh: self.mesh.clone(), inbound }) as Box<dyn Socket>)
        })
    }
}

impl Socket for MeshSocket {
    /// Sending never waits, because chitchat does everything in one loop.
    fn send<'s, 'a>(&'s mut self, to: SocketAddr, message: ChitchatMessage) -> BoxedResult<'a, ()>
    where
        's: 'a,
        Self: 'a,
    {
        let is_needed = match &message {
            // without a connection, the message only causes a dial
            ChitchatMessage::Syn { .. } if self.mesh.registry.session_at(to).is_some() => {
                self.mesh.pacing.may_begin(self.mesh.peers_up(), std::time::Instant::now())
            }
            // the last message of an exchange has only what the peer lacks, and no heartbeats
            ChitchatMessage::Ack { delta } => *delta != Default::default(),
            _ => true,
        };
        if is_needed {
            self.mesh.send_membership(to, message.serialize_to_vec());
        }
        Box::pin(std::future::ready(Ok(())))
    }

    /// Receiving loses no message when the future is dropped, because it only waits on a channel.
    fn recv<'s, 'a>(&'s mut self) -> BoxedResult<'a, (SocketAddr, ChitchatMessage)>
    where
        's: 'a,
        Self: 'a,
    {
        Box::pin(async move {
            loop {
                let Some((from, bytes)) = self.inbound.recv().await else {
                    anyhow::bail!("the mesh has ended");
                };
                match ChitchatMessage::deserialize(&mut &bytes[..]) {
                    Ok(message) => return Ok((from, message)),
                    Err(error) => tracing::debug!(%from, %error, "membership message dropped"),
                }
            }
        })
    }
}
