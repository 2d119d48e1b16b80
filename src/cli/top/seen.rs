//! The result of one query of the node.

use std::time::Instant;

use spillgate_daemon::telemetry::history::INTERVAL;
use spillgate_responses::{
    self as responses, BusyClient, Cluster, History, Lease, Leases, Limit, Limits, OffLimit, Top,
};

use crate::cli::client::{Client, ClientError};
use crate::cli::paging::escape;

/// How many keys each list has.
const KEYS: usize = 100;
/// Intervals of the node's history: a minute, which counts for slow limits.
const INTERVALS: u64 = 60 / INTERVAL.as_secs();

/// A key under a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) limit: String,
    pub(super) key: String,
}

/// The node's responses. A list is empty if the node rejects its request, as it does while it joins.
#[derive(Clone, Debug)]
pub(super) struct NodeState {
    pub(super) at: Instant,
    pub(super) cluster: Cluster,
    pub(super) limits: Vec<Limit>,
    pub(super) history: History,
    /// The keys with the most demand.
    pub(super) busy: Top,
    pub(super) denied: Top,
    /// The busiest networks and user agents in the rules for gateways.
    pub(super) networks: Vec<BusyClient>,
    pub(super) user_agents: Vec<BusyClient>,
    pub(super) off: Vec<OffLimit>,
    /// The oldest leases that are held.
    pub(super) leases: Vec<Lease>,
    /// The key that the user has opened, and its state.
    pub(super) opened: Option<(Key, Option<responses::Key>)>,
}

impl NodeState {
    /// # Errors
    /// [`ClientError`], if the node can't be reached or rejects a request.
    pub(super) async fn ask(client: &Client, opened: Option<Key>) -> Result<Self, ClientError> {
        let top = async |by: &str| {
            Ok::<_, ClientError>(
                client.read_if_joined::<Top>(&format!("/v1/top?by={by}&n={KEYS}")).await?.unwrap_or_default(),
            )
        };
        let known = match &opened {
            Some(Key { limit, key }) => {
                client.find(&format!("/v1/keys/{}/{}?recent=true", escape(limit), escape(key))).await?
            }
            None => None,
        };
        let cluster = client.read("/v1/cluster").await?;
        let Limits { limits, off } = client.read_if_joined("/v1/limits").await?.unwrap_or_default();
        let mut busy = top("demand").await?;

        Ok(Self {
            cluster,
            limits,
            off,
            history: client.find(&format!("/v1/history?n={INTERVALS}")).await?.unwrap_or_default(),
            networks: std::mem::take(&mut busy.networks),
            user_agents: std::mem::take(&mut busy.user_agents),
            busy,
            denied: top("denied").await?,
            leases: client.find::<Leases>(&format!("/v1/leases?n={KEYS}")).await?.unwrap_or_default().leases,
            opened: opened.map(|key| (key, known)),
            at: Instant::now(),
        })
    }
}
