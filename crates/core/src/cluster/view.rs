//! What a node shows of itself: the state of a key, its peers, its busiest keys.

use std::fmt;
use std::sync::Arc;

use crate::cluster::protocol::Revision;
use crate::model::decision::Reason;
use crate::model::limit::rate::Rate;
use crate::model::limit::{Algorithm, Rule};
use crate::model::time::Nanos;

/// One process of a node. After a restart, the node is another replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    /// The node's id.
    pub node: Arc<str>,
    /// Increases with each process of the node.
    pub incarnation: u64,
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.node, self.incarnation)
    }
}

/// The state of a peer, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PeerState {
    /// The peer is known, but no round trip has been completed yet.
    Joining,
    /// The peer responds to messages.
    Alive,
    /// The peer has left a message unanswered for `stale_after`, or for five round trips if that is longer.
    Silent,
}

impl PeerState {
    /// Every state.
    pub const ALL: [Self; 3] = [Self::Joining, Self::Alive, Self::Silent];

    /// The name in responses and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Alive => "alive",
            Self::Silent => "silent",
        }
    }
}

/// One peer, as this node sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerView {
    /// The peer's process.
    pub replica: ReplicaId,
    /// The peer's state.
    pub state: PeerState,
    /// The shortest recent round trip. `None` before the first one.
    pub round_trip: Option<Nanos>,
    /// The time since the peer's last message. `None` before the first message.
    ///
    /// In a large cluster, idle links carry few messages. There, only the time for which the peer has owed a response
    /// counts.
    pub update_age: Option<Nanos>,
    /// The wall clock of the peer's machine minus this machine's, in seconds. `None` before the first estimate.
    pub clock_offset: Option<f64>,
    /// Messages sent to the peer.
    pub frames_sent: u64,
    /// Messages received from the peer.
    pub frames_received: u64,
    /// Messages that had to be sent to the peer again.
    pub frames_lost: u64,
    /// The peer's revision of the protocol. `None` until the peer has sent it.
    pub revision: Option<Revision>,
}

/// Two running nodes that can't hear each other, although a third hears both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenLink {
    /// The node that has reported the broken link.
    pub node: Arc<str>,
    /// The member that `node` does not hear.
    pub peer: Arc<str>,
    /// Whether `node` stays out of the cluster because of the broken link.
    pub is_out: bool,
}

/// What one node has granted and refunded for a key.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaCount {
    /// The node's process.
    pub replica: ReplicaId,
    /// Tokens granted that the key's counter still holds: in the current window, or since the bucket was last idle.
    /// A node without peers counts since the key came into its table.
    pub granted: u64,
    /// Tokens refunded in the same time.
    pub refunded: u64,
    /// The low 32 bits of [`Self::granted`].
    pub recent: u32,
    /// Tokens requested at this node each second; 0 for peers.
    pub demand: f64,
    /// The time since the replica's last report; zero for this node.
    pub age: Nanos,
}

/// What a key has used, and under which rule.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyUsage {
    /// The key's rule, with the key's settings and ban applied.
    pub rule: Arc<Rule>,
    /// The plan that applies.
    pub plan: Option<String>,
    /// The tokens that count as used.
    pub used: u64,
    /// For a window, when none of the used tokens will count any more, in nanoseconds since the Unix epoch.
    pub resets_at: Option<u64>,
}

impl KeyUsage {
    /// Sets the usage at the wall-clock time `wall`. None of the used tokens counts any more after `reset_after`.
    pub fn set_used(&mut self, used: u64, reset_after: Nanos, wall: u64) {
        let rule = &self.rule;
        self.used = used;
        let counts_in_windows = rule.has_counts() && !rule.is_concurrency() && rule.algorithm().windowed();
        if !counts_in_windows {
            self.resets_at = None;
            return;
        }
        self.resets_at = match rule.algorithm() {
            Algorithm::FixedWindow | Algorithm::CalendarWindow => Some(rule.part_start(rule.part_at(wall) + 1)),
            _ => (reset_after > Nanos::ZERO).then(|| wall.saturating_add(reset_after.0)),
        };
    }
}

/// The state of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// The algorithm's name.
    pub algorithm: &'static str,
    /// The accuracy's name.
    pub accuracy: &'static str,
    /// The tokens per period, without any top-up. `capacity` includes the top-up.
    pub rate: Rate,
    /// The capacity, in tokens.
    pub capacity: u64,
    /// Tokens left, as far as this node knows. Negative if in debt.
    pub level: f64,
    /// The part of its usual capacity that this node has lent to its peers, in tokens.
    pub unacked: f64,
    /// The capacity of this node's slice, in tokens.
    pub allowance: f64,
    /// This node's share of the limit, 0 to 1.
    pub weight: f64,
    /// Tokens requested at this node each second.
    pub demand: f64,
    /// The most that all nodes together may grant beyond the limit, in tokens.
    pub bound: f64,
    /// The number of the current window, for windowed limits.
    pub window: Option<u64>,
    /// Why this node last denied a request.
    pub denied: Option<Reason>,
    /// The time since the last denial, to the second. Meaningless if `denied` is `None`.
    pub denied_age: Nanos,
    /// Counters by replica, this node's own first.
    pub replicas: Vec<ReplicaCount>,
}

/// One of the busiest keys.
#[derive(Clone, Debug, PartialEq)]
pub struct TopKey {
    /// The limit's name.
    pub limit: String,
    /// The key's text.
    pub key: String,
    /// Tokens granted at this node.
    pub granted: u64,
    /// Requests denied at this node.
    pub denied: u64,
    /// Tokens requested at this node each second.
    pub demand: f64,
}

/// All metered usage under one limit that full tables have evicted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forgotten {
    /// The limit's name.
    pub limit: String,
    /// The dropped tokens.
    pub tokens: u64,
    /// The wall-clock time until which the last of these tokens would have been kept.
    pub until: u64,
}

/// The time that the counts of a node's keys cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountedSpan {
    /// The time up to now.
    pub length: Nanos,
    /// Whether there were too many keys to keep all counts, so that any of them may be too low.
    pub has_lower_bounds: bool,
}

/// How the busiest keys are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopBy {
    /// By tokens granted here.
    Granted,
    /// By requests denied here.
    Denied,
    /// By tokens requested here each second.
    Demand,
}
