//! Switches between the store and the nodes in fallback mode.
//!
//! The store decides once the node has been cut off for [`CUT_OFF_AFTER`], and until the cluster has been back for
//! [`BACK_AFTER`]. A connection that flaps switches nothing.

use crate::cluster::view::PeerState;
use crate::model::time::Nanos;

/// How long a node must be cut off before the store decides.
///
/// This is a little longer than `PRESENCE_BELIEVED`. So by then, or two heartbeats later, the node knows whether a
/// silent peer has crashed.
pub const CUT_OFF_AFTER: Nanos = Nanos::from_millis(1200);
/// How long the cluster must be back before the nodes decide again.
pub const BACK_AFTER: Nanos = Nanos::SECOND;
/// A peer's heartbeat in the store is trusted until it is this much older than this node's own. Until then, the peer is
/// assumed to decide as its heartbeat says.
pub const PRESENCE_BELIEVED: Nanos = Nanos::SECOND;

/// Who decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decider {
    /// The nodes.
    Nodes,
    /// The central store.
    Store,
}

/// Who decides, and whether that is about to change.
#[derive(Clone, Debug)]
pub struct Switch {
    decider: Decider,
    /// Since when the condition for a switch has held. `None` while it does not.
    other_since: Option<Nanos>,
}

impl Switch {
    /// Begins with `decider`.
    #[must_use]
    pub const fn new(decider: Decider) -> Self {
        Self { decider, other_since: None }
    }

    /// Who decides now.
    pub const fn decider(&self) -> Decider {
        self.decider
    }

    /// Notes whether the node is cut off at `now`. Returns the new decider if it changes.
    pub fn look(&mut self, now: Nanos, cut_off: bool) -> Option<Decider> {
        let (wanted, delay) = if cut_off { (Decider::Store, CUT_OFF_AFTER) } else { (Decider::Nodes, BACK_AFTER) };
        if wanted == self.decider {
            self.other_since = None;
            return None;
        }
        let since = *self.other_since.get_or_insert(now);
        if now.since(since) < delay {
            return None;
        }
        *self = Self::new(wanted);
        Some(wanted)
    }
}

/// Whether a node is cut off: it has or expects peers, and fewer than `min_peers` of them are alive.
#[must_use]
pub const fn is_cut_off(alive: usize, expected: bool, min_peers: u64) -> bool {
    expected && (alive as u64) < min_peers
}

/// Whether a peer grants tokens without the store. If one does, this node must also keep to its own slice.
///
/// `said` is the decider in the peer's recent heartbeat, if the store has one. A silent peer without a heartbeat has
/// crashed, or is cut off from the store too. A peer that is alive usually decides by itself, even during the
/// [`BACK_AFTER`] in which this node still asks the store. The store does not learn of that peer's grants.
#[must_use]
pub fn goes_on_without_store(state: PeerState, said: Option<Decider>) -> bool {
    match state {
        PeerState::Alive => said != Some(Decider::Store),
        PeerState::Silent => said == Some(Decider::Nodes),
        PeerState::Joining => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fallback_switches_after_a_delay_and_a_flap_restarts_it() {
        let mut switch = Switch::new(Decider::Nodes);
        let ms = Nanos::from_millis;
        assert_eq!(switch.look(ms(0), true), None);
        assert_eq!(switch.look(ms(1199), true), None);
        assert_eq!(switch.look(ms(1199), false), None);
        assert_eq!(switch.look(ms(1200), true), None, "heard of in between");
        assert_eq!(switch.look(ms(2399), true), None);
        assert_eq!(switch.look(ms(2400), true), Some(Decider::Store));
        assert_eq!(switch.look(ms(9000), true), None, "told once");
        assert_eq!(switch.look(ms(10_000), false), None);
        assert_eq!(switch.look(ms(10_999), true), None);
        assert_eq!(switch.look(ms(11_000), false), None);
        assert_eq!(switch.look(ms(11_999), false), None);
        assert_eq!(switch.look(ms(12_000), false), Some(Decider::Nodes));
    }

    #[test]
    fn a_node_that_expects_nobody_is_never_cut_off() {
        assert!(!is_cut_off(0, false, 1));
        assert!(is_cut_off(0, true, 1));
        assert!(!is_cut_off(1, true, 1));
        assert!(is_cut_off(1, true, 2));
    }

    #[test]
    fn a_peer_grants_without_the_store_if_it_is_alive_or_says_so() {
        use {Decider as D, PeerState as P};
        for (state, said, goes_on) in [
            (P::Alive, None, true),
            (P::Alive, Some(D::Nodes), true),
            (P::Alive, Some(D::Store), false),
            (P::Silent, None, false),
            (P::Silent, Some(D::Nodes), true),
            (P::Silent, Some(D::Store), false),
        ] {
            assert_eq!(goes_on_without_store(state, said), goes_on, "{state:?} {said:?}");
        }
    }
}
