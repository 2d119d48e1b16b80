//! The response to `GET /v1/cluster`.

use serde::{Deserialize, Serialize};
use spillgate_core::view::PeerState;
use utoipa::ToSchema;

use super::health::Health;
use super::{NodeState, ServerState};
use crate::schemas;

/// The nodes of the cluster, and the state of this one.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// The cluster's name. `null` for a single node.
    pub cluster: Option<String>,
    /// This node's id.
    pub node: String,
    /// A number that increases with each start of the node.
    pub incarnation: u64,
    /// The program's version.
    pub version: String,
    /// The time since the node started.
    pub uptime_ms: u64,
    #[schema(schema_with = schemas::readiness)]
    pub state: NodeState,
    /// The same as `began_alone` in `health`.
    pub began_alone: bool,
    /// `local`, `redis`, `memcached`, or `degraded` if a server should decide but fails.
    pub mode: String,
    /// The central Redis, if one is configured.
    pub redis: Option<Redis>,
    /// The Memcached servers. It is absent if none is configured.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub memcached: Vec<MemcachedServer>,
    /// What `spillgate doctor` looks at.
    pub health: Health,
    /// The nodes. This node comes first.
    pub members: Vec<Member>,
}

/// The state of the central Redis.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Redis {
    /// When Redis decides, as configured.
    pub mode: String,
    /// The address, without any secret.
    pub address: String,
    /// `up` if Redis responds, else `down`.
    #[schema(value_type = String)]
    pub state: ServerState,
    /// Whether it is a Redis Cluster; `null` before the first connection.
    pub cluster: Option<bool>,
    /// Whether a grant must fit this node's share as well.
    pub shares: bool,
    /// How many times the decisions moved from the nodes to Redis.
    pub switched_over: u64,
    /// How many times the decisions moved back to the nodes.
    pub switched_back: u64,
    /// The last error, while Redis doesn't respond.
    pub last_error: Option<String>,
    /// The error that Redis has kept giving to requests within the last minute, although it responds to heartbeats.
    pub request_error: Option<String>,
    /// Whether requests wait longer than `timeout`, because Redis is slow during a flood.
    pub waits_longer: bool,
}

/// The state of a Memcached server.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MemcachedServer {
    /// Its host and port.
    pub address: String,
    /// `up` if it responds, else `down`.
    #[schema(value_type = String)]
    pub state: ServerState,
    /// Whether it is down, has failed for a key in the last minute, or lacks what a peer writes.
    pub failing: bool,
    /// Why it is failing, or was down in the last minute.
    pub last_error: Option<String>,
    /// Why its name may stand for several servers.
    pub warning: Option<String>,
    /// The requests that were decided on its counts.
    pub answered: u64,
    /// The requests that the node has decided in its place.
    pub failed: u64,
    /// The writes that were repeated, because another node had changed the count.
    pub lost_races: u64,
}

/// A node of the cluster, as this node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// The node's id.
    pub node: String,
    /// A number that increases with each start of the node.
    pub incarnation: u64,
    /// The address that peers connect to; `null` if this node doesn't know it.
    pub address: Option<String>,
    /// Whether the member is this node.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// `joining`, `alive` or `silent`.
    pub state: String,
    /// Whether this node can connect to the address that the peer advertises; `null` until an attempt has ended.
    pub reachable: Option<bool>,
    /// Why this node can't connect.
    pub unreached: Option<String>,
    /// The shortest recent round trip; `null` before the peer has confirmed a frame.
    pub round_trip_ms: Option<f64>,
    /// The time since the peer's last frame; `null` before the first.
    pub news_age_ms: Option<f64>,
    /// The peer's wall clock minus this node's; `null` before the first estimate.
    pub clock_offset_ms: Option<f64>,
    /// Frames sent to the peer.
    pub frames_sent: u64,
    /// Frames received from the peer.
    pub frames_received: u64,
    /// Frames to the peer that are known to be lost.
    pub frames_lost: u64,
    /// Limits for which the peer has a different rule than this node.
    pub differing_limits: Vec<String>,
    /// Whether the peer runs an older version, which skips some kinds of data that this node sends. If the version is too
    /// old, this node refuses the peer, and `unreached` says so.
    pub older: bool,
}

impl Cluster {
    /// Returns the other nodes.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_self)
    }
}

impl Member {
    /// Creates a member of which nothing else is known, because it is not connected.
    pub fn new(node: String, incarnation: u64, address: Option<String>, state: PeerState) -> Self {
        Self { node, incarnation, address, state: state.as_str().to_owned(), ..Self::default() }
    }

    /// Returns whether the member is in that state.
    pub fn is(&self, state: PeerState) -> bool {
        self.state == state.as_str()
    }
}
