//! Queries to a peer. Each has its own stream, which carries the query one way and the response the other way.

use std::sync::Arc;

use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::watch;

use crate::Inbox;

const QUERY_BYTES_MAX: usize = 16 << 10;
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Queries wait behind all other traffic.
const PRIORITY: i32 = -2;

/// Sends a query. Returns `None` if the connection breaks, or if the peer has no response.
pub(crate) async fn send(connection: &Connection, query: &[u8]) -> Option<Vec<u8>> {
    let (to_peer, mut from_peer) = connection.open_bi().await.ok()?;
    write(to_peer, query).await?;

    from_peer.read_to_end(RESPONSE_BYTES_MAX).await.ok().filter(|response| !response.is_empty())
}

/// Responds to the peer's queries while it `is_up`, until the connection ends.
pub(super) async fn serve(connection: &Connection, is_up: &watch::Receiver<bool>, inbox: &Arc<dyn Inbox>) {
    while let Ok((to_peer, from_peer)) = connection.accept_bi().await {
        if *is_up.borrow() {
            tokio::spawn(respond(to_peer, from_peer, inbox.clone()));
        }
    }
}

async fn respond(to_peer: SendStream, mut from_peer: RecvStream, inbox: Arc<dyn Inbox>) -> Option<()> {
    let query = from_peer.read_to_end(QUERY_BYTES_MAX).await.ok()?;
    let response = tokio::task::spawn_blocking(move || inbox.respond(&query)).await.ok()??;
    write(to_peer, &response).await
}

async fn write(mut stream: SendStream, bytes: &[u8]) -> Option<()> {
    stream.set_priority(PRIORITY).ok()?;
    stream.write_all(bytes).await.ok()?;
    stream.finish().ok()
}
