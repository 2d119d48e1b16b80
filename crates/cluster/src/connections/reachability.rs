//! Checks whether peers can be reached at the addresses that they advertise. A connection alone doesn't prove it,
//! because the peer may have dialed this node.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spillgate_core::view::ReplicaId;
use tokio::runtime::Handle;

use super::addresses::canonical;
use super::close_code;
use super::endpoint;
use super::mesh::{Mesh, within};
use super::refusal::HANDSHAKE_TIMEOUT;
use crate::identity::names;

/// How long after a failure an address is tried again, if a caller asks for it.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The results of all attempts, by peer.
#[derive(Default)]
pub(crate) struct Reachability(Mutex<HashMap<ReplicaId, Attempt>>);

struct Attempt {
    since: Instant,
    /// The outcome is `None` while the attempt is in progress.
    outcome: Option<Result<(), String>>,
}

impl Reachability {
    /// Returns whether each connected peer can be reached, and if not, why. Peers that haven't been tried are tried on
    /// `runtime`, and are missing from the result until then.
    pub(crate) fn probe(
        self: &Arc<Self>,
        mesh: &Arc<Mesh>,
        runtime: &Handle,
    ) -> BTreeMap<ReplicaId, Result<(), String>> {
        let sessions = mesh.registry.sessions();
        let mut tries = self.0.lock();
        tries.retain(|peer, _| sessions.iter().any(|session| session.peer == *peer));

        for session in sessions {
            let is_due = tries
                .get(&session.peer)
                .is_none_or(|last| matches!(last.outcome, Some(Err(_))) && last.since.elapsed() >= RETRY_AFTER);
            if !is_due {
                continue;
            }

            let is_proof =
                session.dialed && canonical(session.connection.remote_address()) == canonical(session.address);
            tries.insert(session.peer.clone(), Attempt { since: Instant::now(), outcome: is_proof.then_some(Ok(())) });
            if !is_proof {
                let reach = self.clone();
                let mesh = mesh.clone();
                runtime.spawn(async move {
                    let outcome = connect(&mesh, session.address).await;
                    if let Some(last) = reach.0.lock().get_mut(&session.peer) {
                        last.outcome = Some(outcome);
                    }
                });
            }
        }

        tries.iter().filter_map(|(peer, last)| Some((peer.clone(), last.outcome.clone()?))).collect()
    }
}

/// Connects only as far as the handshake, in which the other end proves with its certificate that it belongs to the
/// cluster.
async fn connect(mesh: &Mesh, address: SocketAddr) -> Result<(), String> {
    let dialing =
        async { Ok(mesh.endpoint.connect_with(endpoint::as_client(&mesh.tls), address, names::SERVER_NAME)?.await?) };
    let connection = within(HANDSHAKE_TIMEOUT, dialing).await.map_err(|refusal| refusal.to_string())?;
    connection.close(close_code::REDUNDANT, b"only a test of the address");
    Ok(())
}
