//! Finds out when a node that was paused has read what its peers did meanwhile.
//!
//! The peers may have taken over the node's share, or ended its run, and granted the tokens in its slices. Their waiting
//! messages tell of that, but nothing marks the last of them. So the node greets each peer, which confirms that at once.
//! Messages arrive in order, so the confirmation follows all earlier ones.

use super::silence::TAKEOVER_AFTER;
use super::{PeerIndex, Peers};
use crate::cluster::view::ReplicaId;
use crate::cluster::wire::{Item, Revision};
use crate::model::time::{Instant, Nanos};

/// After this time, the node gives up on the peers that have not responded. A request can wait for a little longer.
const RESUMING_TIMEOUT: Nanos = Nanos::from_millis(750);

/// The greetings of a node that is back from a pause.
#[derive(Debug)]
pub(super) struct Resuming {
    until: Instant,
    /// Each peer that was greeted, and the number of the message with the greeting.
    greeted: Vec<(ReplicaId, u64)>,
    /// Each peer is greeted twice. A peer whose connection broke in the pause sends its lost messages again, and the first
    /// of them already confirms the first greeting.
    is_second_round: bool,
}

impl Peers {
    /// The shortest pause in which the peers may have gone on without this node.
    pub fn risky_pause(&self) -> Nanos {
        self.pace.stale_after.max(TAKEOVER_AFTER)
    }

    /// Greets the members that responded before the pause. Their silence must have been excused.
    pub fn begin_resuming(&mut self, now: Instant) {
        let live: Vec<PeerIndex> = self.live_members(now).map(|(peer, _)| peer).collect();
        let greeted = self.greet(&live);
        self.resuming = Some(Resuming { until: now.plus(RESUMING_TIMEOUT), greeted, is_second_round: false });
    }

    /// Whether this node is back from a pause, and still waits for its peers.
    pub const fn is_resuming(&self) -> bool {
        self.resuming.is_some()
    }

    /// Takes the steps that the peers' confirmations or the time allow. Returns whether that has ended the wait.
    pub fn advance_resuming(&mut self, now: Instant) -> bool {
        let Some(resuming) = self.resuming.take_if(|resuming| now < resuming.until) else {
            return self.resuming.take().is_some();
        };

        let greeted = resuming.greeted.iter().filter_map(|(replica, number)| Some((self.find(replica)?, *number)));
        if !greeted.clone().all(|(peer, number)| self[peer].channel.is_confirmed(number)) {
            self.resuming = Some(resuming);
            return false;
        }

        let peers: Vec<PeerIndex> = greeted.map(|(peer, _)| peer).collect();
        if resuming.is_second_round || peers.is_empty() {
            return true;
        }
        self.resuming = Some(Resuming { greeted: self.greet(&peers), is_second_round: true, ..resuming });
        false
    }

    fn greet(&mut self, peers: &[PeerIndex]) -> Vec<(ReplicaId, u64)> {
        let greet = |peer: &PeerIndex| {
            let link = &mut self[*peer];
            let number = link.channel.open_message();
            link.queue(&Item::Hello(Revision::CURRENT));
            link.flush_soon();
            (link.replica.clone(), number)
        };
        peers.iter().map(greet).collect()
    }
}
