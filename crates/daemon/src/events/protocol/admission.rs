//! Queues the occurrences that neither this node nor its peers have dealt with.

use spillgate_core::node::Node;
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::{PeerState, PeerView};

use super::data;
use super::event::{Cause, Id, Occurrence};
use super::host::Host;
use super::ledger::{Ledger, MarkKind};
use super::peers::{EventReply, EventStatus};

/// The time between the turns of two nodes. A node sends an event only if no peer has done so by its turn.
const TURN: Nanos = Nanos::from_secs(2);
const TURNS_MAX: usize = 10;

/// `replies` has what the peers know of all that was `found`.
pub fn admit(ledger: &mut Ledger, found: &[Occurrence], replies: &[EventReply], host: &impl Host, now: Now) {
    let mut peers = host.node().peers(now.at);
    peers.retain(|peer| peer.state != PeerState::Silent);

    for (index, occurrence) in found.iter().enumerate() {
        let topic = occurrence.topic();
        let status = EventReply::status_in(replies, index);
        let is_first_to_watch = EventReply::show_new_topic(replies, &topic);

        // A node that catches up has measured its thresholds only once, and guesses at the caps that denials have reached.
        // It takes over such a cap from a peer, because it would not find that again.
        let is_catching_up = ledger.is_catching_up();
        let is_guess = is_catching_up && matches!(occurrence.cause, Cause::Denial(_));
        let is_old = is_catching_up && (status == EventStatus::Old || is_first_to_watch && !is_guess);
        let is_denial_at_peer = replies.iter().any(|reply| reply.denials.contains(&occurrence.id));
        let is_confirmed = !is_catching_up || !topic.is_threshold() || is_guess && is_denial_at_peer;

        if status == EventStatus::Imported {
            ledger.mark(occurrence, MarkKind::Imported);
        } else if is_old {
            ledger.mark(occurrence, MarkKind::Seen);
        } else if is_confirmed && !ledger.is_marked(occurrence.id) {
            let due = now.at.plus(TURN.times(turn(occurrence, host.node(), &peers)));
            if ledger.add(&topic, data::event_of(occurrence, host, now), due) {
                data::log(occurrence, host);
            }
        }
    }
}

/// How many nodes may send an event before this one. The key's hash gives the nodes an order.
fn turn(occurrence: &Occurrence, node: &Node, peers: &[PeerView]) -> u64 {
    // only the node that has denied the request knows of it
    if matches!(occurrence.cause, Cause::Denial(_)) {
        return 0;
    }

    let place = |node: &str| Id::of(node, &[occurrence.handle]);
    let own = place(&node.replica().node);
    peers.iter().filter(|peer| place(&peer.replica.node) < own).count().min(TURNS_MAX) as u64
}
