//! The response to `GET /v1/cluster`.

use serde::{Deserialize, Serialize};
use spillgate_core::view::PeerState;
use utoipa::ToSchema;

use super::health::Health;
use crate::schemas;

/// The nodes of the cluster, and the state of this one.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Cluster {
    pub cluster: Option<String>,
    pub node: String,
    pub incarnation: u64,
    pub version: String,
    pub uptime_ms: u64,
    #[schema(schema_with = schemas::readiness)]
    pub state: String,
    /// The same as `began_alone` in `health`.
    pub began_alone: bool,
    /// `local`, `redis`, or `degraded` if Redis should decide but can't be reached.
    pub mode: String,
    /// The central Redis, if one is configured.
    pub redis: Option<Redis>,
    // `None` if the node is too old to report its health
    #[schema(value_type = Health)]
    pub health: Option<Health>,
    /// This node comes first.
    pub members: Vec<Member>,
}

/// The state of the central Redis.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Redis {
    pub mode: String,
    pub address: String,
    pub state: String,
    pub cluster: Option<bool>,
    /// Whether a grant must fit this node's share as well.
    pub shares: bool,
    pub switched_over: u64,
    pub switched_back: u64,
    pub last_error: Option<String>,
}

/// A node of the cluster, as this node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Member {
    pub node: String,
    pub incarnation: u64,
    pub address: Option<String>,
    #[serde(rename = "self")]
    pub is_self: bool,
    pub state: String,
    /// Whether this node can connect to the address that the peer advertises; `null` until an attempt has ended.
    pub reachable: Option<bool>,
    /// Why this node can't connect.
    pub unreached: Option<String>,
    pub round_trip_ms: Option<f64>,
    pub news_age_ms: Option<f64>,
    pub clock_offset_ms: Option<f64>,
    pub frames_sent: u64,
    pub frames_received: u64,
    pub frames_lost: u64,
    /// Limits for which the peer has a different rule than this node.
    pub differing_limits: Vec<String>,
    /// Whether the peer runs an older version, which skips some kinds of data that this node sends.
    pub older: bool,
    /// Always false, because all members share their counts. Clients may rely on the member.
    pub counts_apart: bool,
}

impl Cluster {
    /// Returns the other nodes.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_self)
    }
}

impl Member {
    /// Returns whether the member is in that state.
    pub fn is(&self, state: PeerState) -> bool {
        self.state == state.as_str()
    }
}
