//! Says which time the figures of the cluster cover.

use spillgate_core::view::PeerState;
use spillgate_responses::{self as responses, History, NodeRates};

use super::seen::NodeState;

/// The time that a rate per second covers.
pub(super) fn interval(history: &History) -> String {
    format!("last {} s", history.interval_ms / 1000)
}

/// The unit of what is counted over the last minute. A node that has just started knows less than that.
pub(super) fn minute_unit(history: &History) -> String {
    let seconds = history.reporting.len() as u64 * history.interval_ms / 1000;
    if (1..60).contains(&seconds) { format!("/{seconds}s") } else { "/m".to_owned() }
}

/// The last rates of a node. Those of a silent node are unknown, whatever it has last reported.
pub(super) fn rates_of<'a>(member: &responses::Member, seen: &'a NodeState) -> Option<&'a NodeRates> {
    seen.history.nodes.iter().find(|rates| rates.node == member.node && !member.is(PeerState::Silent))
}
