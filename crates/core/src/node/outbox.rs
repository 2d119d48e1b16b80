//! How messages and responses leave the core.

use crate::cluster::events::Event;
use crate::cluster::view::ReplicaId;
use crate::model::decision::Decision;
use crate::model::records::Record;

/// Receives the messages and responses of a call.
pub trait Outbox {
    /// Sends a message to a peer. Messages to a peer must arrive in order, unless the connection breaks.
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>);

    /// Sends a message for [`crate::node::Node::receive_records`] to a peer, or to all connected peers if `to` is
    /// `None`.
    ///
    /// These messages may be large, and may be lost or reordered. Returns `false` if the driver does not transport such
    /// messages. The node then awaits no response.
    fn send_records(&mut self, _to: Option<&ReplicaId>, _bytes: Vec<u8>) -> bool {
        false
    }

    /// Passes records that the node has made by itself. A driver that saves records should save these too.
    #[doc(hidden)]
    fn save_records(&mut self, _records: Vec<Record>) {}

    /// Responds to a request that waited, see [`crate::node::Node::wait`].
    fn answer(&mut self, ticket: u64, decisions: Vec<Decision>);

    /// Tells the driver to call [`crate::node::Node::take_settlements`], because a settlement waits for the central
    /// store.
    fn note_settlements(&mut self) {}

    /// Tells the driver what the protocol has done, for its log.
    #[doc(hidden)]
    fn note_event(&mut self, _event: Event) {}
}
