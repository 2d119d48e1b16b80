//! Logs what the protocol does.

use spillgate_core::internals::escrow::share::WHOLE;
use spillgate_core::internals::events::{EndCause, Event, Transfer};
use spillgate_core::internals::membership::process_of;
use spillgate_core::view::ReplicaId;

/// The manual names this target for `SPILLGATE_LOG`.
const TARGET: &str = "spillgate::driver";

pub(super) fn log(event: Event) {
    match event {
        Event::Recount { step, number, members } => tracing::debug!(target: TARGET, step, number, members, "recount"),
        Event::Ended(run, cause) => log_end(&ReplicaId { node: run.node, incarnation: process_of(run.number) }, cause),
        Event::Lent(piece) => log_piece("lent a piece", &piece),
        Event::Borrowed(piece) => log_piece("borrowed a piece", &piece),
    }
}

fn log_end(peer: &ReplicaId, cause: EndCause) {
    let why = match cause {
        EndCause::Silence => "forget_after has passed",
        EndCause::TooFewShares => "fewer than half of the members could use a share until the next recount",
        EndCause::OverdueRecount => "a recount has been due for forget_after",
        EndCause::EndedByPeer { .. } => {
            "it has stopped or stepped out during a fault, or another node has ended it and logs why"
        }
        EndCause::Gone => "it has left or restarted",
        EndCause::UnknownToOtherSide => "this node joins a cluster that does not know it",
    };

    if matches!(cause, EndCause::Gone | EndCause::EndedByPeer { is_heard: true } | EndCause::UnknownToOtherSide) {
        tracing::info!(%peer, why, "peer is no member any more");
    } else {
        tracing::warn!(%peer, why, "peer was silent for too long and is forgotten: the other nodes divide what is left of the limits");
    }
}

/// The key may be a secret, so the line has only a part of its hash.
fn log_piece(message: &str, piece: &Transfer) {
    tracing::trace!(
        target: TARGET,
        peer = %piece.peer,
        limit = piece.rule.limit(),
        key_hash = %format_args!("{:08x}", piece.key.0 as u32),
        share = f64::from(piece.share) / f64::from(WHOLE),
        tokens = piece.tokens.as_f64(),
        "{message}"
    );
}
