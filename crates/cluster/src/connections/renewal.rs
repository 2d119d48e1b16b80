//! Replaces connections that were made with an old certificate.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::close_code;
use super::mesh::Mesh;
use super::session::Session;

/// The first attempt starts at a random time within this period, so that nodes that renew their certificates together
/// don't all dial at once. The period doubles after each failure, up to `ATTEMPT_WITHIN_MAX`, because peers may not
/// have the authority that signed the new certificate yet.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(1);
const ATTEMPT_WITHIN_MAX: Duration = Duration::from_secs(60);
/// How long the old connection stays open, so that both ends can switch to the new connection.
const BOTH_OPEN: Duration = Duration::from_secs(1);

/// Dials the peer of `old` again, and closes `old` when the new connection is established.
pub(crate) async fn replace(mesh: Arc<Mesh>, old: Session) {
    let mut attempt_within = ATTEMPT_WITHIN;
    loop {
        sleep(attempt_within.mul_f64(rand::random())).await;
        if old.connection.close_reason().is_some() {
            return;
        }
        match mesh.call(old.address).await {
            Ok(new) => return take_over(mesh, old, new).await,
            Err(refusal) => mesh.report(old.address, &refusal, true),
        }
        attempt_within = (attempt_within * 2).min(ATTEMPT_WITHIN_MAX);
    }
}

async fn take_over(mesh: Arc<Mesh>, old: Session, new: Session) {
    let Some(gate) = mesh.join(&new).await else { return };
    tokio::spawn(mesh.serve(new, gate));
    // If this node dialed both connections, the mesh closes the older one. If each end dialed one, the mesh would keep
    // the one that the lesser replica dialed.
    if !old.dialed {
        sleep(BOTH_OPEN).await;
        old.connection.close(close_code::REDUNDANT, b"another connection takes its place");
    }
}
