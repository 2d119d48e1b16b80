//! What the API and the journal need from the daemon besides checks. `daemon::control` implements these traits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use spillgate_cluster::Cluster;
use spillgate_core::limit::Limits;
use spillgate_core::time::Nanos;
use spillgate_gateways::{Forwarded, GatewayRule, Gateways};
use spillgate_responses::{Health, Member, MemcachedServer, Redis};

use crate::driver::Counts;
use crate::telemetry::history::History;

/// Whether this node should get traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node has loaded its state and joined its cluster, or has waited long enough to join.
    Ready,
    /// The node is loading its state, joining its cluster, or waiting for Redis. It serves the requests for which
    /// it knows enough.
    Joining,
    /// The node was drained or is being stopped. It sends its clients away, but still decides.
    Draining,
}

impl Readiness {
    /// The name in responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Joining => "joining",
            Self::Draining => "draining",
        }
    }
}

/// The identity of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// The cluster's name; `None` for a single node.
    pub cluster: Option<String>,
    /// The node's id.
    pub node: String,
    /// Increases with each start of the node.
    pub incarnation: u64,
    /// The address that peers connect to; `None` for a single node.
    pub address: Option<String>,
    /// The binary's version.
    pub version: &'static str,
    /// The time since the node started.
    pub uptime: Nanos,
}

/// When and by whom a limit was set through the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeView {
    /// The time by the clock of the node that received the request, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The name that the caller gave, else the id of that node.
    pub by: String,
}

/// Whether the nodes or Redis decide.
#[derive(Clone, Debug)]
pub struct DeciderView {
    /// `local`, `redis`, `memcached`, or `degraded` if a server should decide but fails.
    pub mode: &'static str,
    /// The central Redis, if one is configured.
    pub store: Option<Redis>,
    /// The Memcached servers, if any are configured.
    pub memcached: Vec<MemcachedServer>,
}

impl DeciderView {
    /// A node without a central store.
    pub const LOCAL: Self = Self { mode: "local", store: None, memcached: Vec::new() };
}

/// What the API needs from the daemon besides checks.
pub trait Control: Lifecycle + Inspection + Configuration + RequestObserver + Send + Sync + 'static {}

impl<T: Lifecycle + Inspection + Configuration + RequestObserver + Send + Sync + 'static> Control for T {}

/// Whether the node takes traffic, and how it is drained.
pub trait Lifecycle {
    /// Whether this node should get traffic. The API calls this for many requests, so it must be cheap.
    fn readiness(&self) -> Readiness;

    /// Whether the node is drained, or will stop soon. It asks clients to connect again, which leads them to another
    /// node. The API calls this for every request, so it must be cheap.
    fn is_leaving(&self) -> bool;

    /// Makes the node unready, and sends its clients away from now on. It goes on deciding.
    fn drain(&self);

    /// Ends a drain. A node that is being stopped stays unready.
    fn end_drain(&self);
}

/// What the node reports about itself and its cluster.
pub trait Inspection {
    /// All metrics in the Prometheus text format, with these `counts` of checks. May take some milliseconds.
    fn metrics(&self, counts: &Counts) -> String;

    /// The identity of this node.
    fn identity(&self) -> NodeView;

    /// Whether the nodes or Redis decide.
    fn decider(&self) -> DeciderView;

    /// The other nodes of the cluster.
    fn members(&self) -> Vec<Member>;

    /// The node's connections to its peers. `None` for a single node.
    fn cluster(&self) -> Option<&Cluster>;

    /// Whether other nodes may share this node's Redis or Memcached, although it has no connection to them.
    fn has_store_without_cluster(&self) -> bool {
        if self.cluster().is_some() {
            return false;
        }

        let decider = self.decider();
        decider.store.is_some() || !decider.memcached.is_empty()
    }

    /// The ids of the peers that have vanished, and are neither back nor replaced.
    fn members_away(&self) -> Vec<String>;

    /// The ids of the peers that this node has had in that `time`, including the present ones.
    fn members_within(&self, time: Duration) -> Vec<String>;

    /// Findings that may need an operator's attention. May wait for the disk for a moment.
    fn health(&self) -> Health;

    /// What the limits granted and denied in the last minutes.
    fn history(&self) -> Arc<History>;
}

/// Reads and changes the node's configuration and limits.
pub trait Configuration {
    /// Reads the configuration again and keeps all counts. Returns what has changed. May block on files.
    ///
    /// # Errors
    /// All errors in the new configuration; the limits then stay as they are.
    fn reload(&self) -> Result<String, String>;

    /// The rules that gateways can name. The API calls this for each request from a gateway, so it must be cheap.
    fn gateways(&self) -> Arc<Gateways>;

    /// Whether a rule names `limit`, and no reload is about to replace the rule. A reload removes a limit before the
    /// entries that name it.
    fn rule_needs_limit(&self, rule: &str, limit: &str) -> bool;

    /// When and by whom limits were set through the API, by the limit's name.
    fn changes(&self) -> BTreeMap<String, ChangeView>;

    /// Whether the node was started with a `--limit` of that name.
    fn has_limit_flag(&self, name: &str) -> bool;

    /// Sets a limit on all nodes. `limit` has the keys of a `[[limit]]` in the configuration file. Returns whether the
    /// change is saved on this node's disk. May block on files.
    ///
    /// # Errors
    /// All errors in the limit, or the loss of a plan in use. Without `names_history`, also a shorter time for which usage
    /// is kept. Nothing has changed then.
    fn set_limit(
        &self,
        name: &str,
        limit: &Map<String, Value>,
        names_history: bool,
        by: Option<&str>,
    ) -> Result<bool, String>;

    /// Deletes a limit that was set through the API, on all nodes. If the configuration file has a limit of that name,
    /// it is in force again. Returns whether there was a limit to delete. May block on files.
    ///
    /// # Errors
    /// The node has no room for another record.
    fn delete_limit(&self, name: &str, by: Option<&str>) -> Result<bool, String>;

    /// Applies the records that switch limits off and on. May take as long as a change of a limit.
    fn follow_switches(&self);

    /// Waits until all changes to limits, settings and bans are on this node's disk, unless the disk hangs. Returns
    /// whether they are.
    fn save_records(&self) -> bool;

    /// Waits until the metered usage so far is on this node's disk, unless the disk hangs.
    fn save_usage(&self);

    /// Checks the limits of a configuration file against what the cluster has, and changes nothing.
    ///
    /// # Errors
    /// Why a reload would be rejected, or which plan in use a node that starts with these limits would lack.
    fn check_limits(&self, limits: &Limits) -> Result<(), String>;
}

/// Records what requests reveal, for metrics and diagnosis.
pub trait RequestObserver {
    /// Records that `rule` has counted a request without the client's address. Returns whether it is time to log it.
    fn note_unknown_address(&self, rule: &str) -> bool;

    /// Records that `rule` has got the node's access token where it expects that of a client.
    fn note_own_token(&self, rule: &str);

    /// Records that an entry with `status` under `limit` has got a request from a gateway that does not report.
    fn note_missing_report(&self, rule: &str, limit: &str);

    /// Gets each request for a rule, to notice a typo, or a proxy that is taken for a client.
    fn observe_client(&self, name: &str, rule: &GatewayRule, client: &Forwarded<'_>);

    /// Records that a request has named a limit that the node does not have.
    fn note_unknown_limit(&self, name: &str);

    /// Records that a request has sent an `Idempotency-Key` to a route on which it has no effect.
    fn note_ignored_idempotency_key(&self, route: &str);

    /// Records that the node had no room for a request's `Idempotency-Key`.
    fn note_rejected_idempotency_key(&self);

    /// Records that a gateway has named a rule that the node does not have.
    fn note_unknown_rule(&self, name: &str);
}
