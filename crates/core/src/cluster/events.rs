//! What the protocol does, for the driver's log.

use std::sync::Arc;

use super::view::ReplicaId;
use crate::crdt::RunId;
use crate::escrow::share::Share;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;

/// See [`Outbox::note_event`](crate::node::Outbox::note_event).
#[derive(Clone, Debug)]
pub enum Event {
    /// This node has taken a step of a recount.
    Recount {
        /// What the node has done, like `closed`.
        step: &'static str,
        /// The number of the recount at this node.
        number: u32,
        /// How many members take part.
        members: usize,
    },
    /// A run is no member any more.
    Ended(RunId, EndCause),
    /// This node has sent a piece to a peer.
    Lent(Transfer),
    /// This node has added a peer's piece to its slice.
    Borrowed(Transfer),
}

impl Event {
    pub(super) fn ended(node: &Arc<str>, number: u64, cause: EndCause) -> Self {
        Self::Ended(RunId { node: Arc::clone(node), number }, cause)
    }
}

/// A piece that moves between this node and a peer.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The other node.
    pub peer: ReplicaId,
    /// The count that the piece belongs to.
    pub key: KeyId,
    /// The key's rule at the lender.
    pub rule: Arc<Rule>,
    /// The piece's fraction of the limit.
    pub share: Share,
    /// The tokens in that share.
    pub tokens: Amount,
}

/// Why a node has ended a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndCause {
    /// It was silent for `forget_after`.
    Silence,
    /// It was silent while fewer than half of the members had a share that they could use.
    TooFewShares,
    /// It was silent, and a recount was due for `forget_after`.
    OverdueRecount,
    /// Another node has ended it first, or it has stepped out.
    EndedByPeer {
        /// Whether this node has not missed it so far.
        is_heard: bool,
    },
    /// It has left, or begun another run.
    Gone,
    /// This node joins the other side of a partition, which does not know the member.
    UnknownToOtherSide,
}
