//! What a node needs to know to take part in a cluster: names, addresses and credentials.

use std::net::SocketAddr;
use std::time::Duration;

use super::identity::Credentials;

/// Configures this node's part in the cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The name of the cluster, 1 to 255 bytes. Nodes with different names don't connect, even if they have the same
    /// secret.
    pub name: String,
    /// This node's id, which is unique in the cluster: 1 to 255 letters, digits, '.', '_' or '-'.
    pub node: String,
    /// Identifies this run of the node, and must be larger than in earlier runs. Peers refuse a run if they know a
    /// newer one that hasn't died or left.
    pub incarnation: u64,
    /// The UDP address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The address at which peers reach this node. The default is `listen`, or this machine's outgoing address if
    /// `listen` is unspecified.
    pub advertise: Option<SocketAddr>,
    /// Nodes through which this node finds the cluster, as `host:port`. Names are resolved repeatedly. This node's own
    /// address may be in the list.
    pub seeds: Vec<String>,
    /// Proves that this node belongs to the cluster.
    pub credentials: Credentials,
    /// The time between gossip rounds. Membership uses the same interval, but at least 250 ms and at most 1 s. At 250
    /// ms, it detects a crash after about a second.
    pub gossip_interval: Duration,
    /// The largest message that this node accepts, in bytes.
    pub message_bytes_max: usize,
}
