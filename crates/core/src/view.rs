//! What a node reports about itself: the state of a key, its peers, its busiest keys.

use std::fmt;
use std::sync::Arc;

use crate::decision::Reason;
use crate::limit::Rule;
use crate::limit::rate::Rate;
use crate::time::Nanos;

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
    /// Known, but no round trip has been completed yet.
    Joining,
    /// Has sent a message within `stale_after`.
    Alive,
    /// Has sent nothing for `stale_after`.
    Silent,
}

impl PeerState {
    /// Every state.
    pub const ALL: [Self; 3] = [Self::Joining, Self::Alive, Self::Silent];

    /// The name in answers and metrics.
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
    /// Its state.
    pub state: PeerState,
    /// The shortest recent round trip. `None` before the first one.
    pub round_trip: Option<Nanos>,
    /// The time since its last message. `None` before the first one.
    pub news_age: Option<Nanos>,
    /// Its machine's wall clock minus this one's, in seconds. `None` before the first estimate.
    pub clock_offset: Option<f64>,
    /// Messages sent to it.
    pub frames_sent: u64,
    /// Messages received from it.
    pub frames_received: u64,
    /// Messages that had to be sent to it again.
    pub frames_lost: u64,
    /// How many kinds of items it understands. `None` before it has said so.
    pub item_kinds: Option<u32>,
}

/// Two running nodes that can't hear each other, although a third hears both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenLink {
    /// The node that has told of it.
    pub node: Arc<str>,
    /// The member that this node does not hear.
    pub peer: Arc<str>,
    /// Whether `node` stays out of the cluster because of it.
    pub is_out: bool,
}

/// The counters of one node for a key.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaCount {
    /// The node's process.
    pub replica: ReplicaId,
    /// Tokens granted that the key's counter still holds: in the current window, or since the bucket was last idle.
    pub granted: u64,
    /// Tokens refunded in the same time.
    pub refunded: u64,
    /// [`Self::granted`], wrapped around at the largest number.
    pub recent: u32,
    /// Tokens requested at this node each second; 0 for peers.
    pub demand: f64,
    /// The time since its last report; zero for this node.
    pub age: Nanos,
}

/// What a key has used, and under which rule.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyUsage {
    /// Its rule, with its settings and its ban.
    pub rule: Arc<Rule>,
    /// The plan that applies.
    pub plan: Option<String>,
    /// The tokens that count as used.
    pub used: u64,
    /// For a window, when none of them will count any more, in nanoseconds since the Unix epoch.
    pub resets_at: Option<u64>,
}

/// The state of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// The algorithm's name.
    pub algorithm: &'static str,
    /// The accuracy's name.
    pub accuracy: &'static str,
    /// Tokens a period.
    pub rate: Rate,
    /// The capacity, in tokens.
    pub capacity: u64,
    /// Tokens left, as far as this node knows. Negative if in debt.
    pub level: f64,
    /// Capacity that this node has lent to others, in tokens.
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
    /// How long ago that was, to the second.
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
