//! Lets Redis decide checks in place of the nodes. Each check runs as one script, which also tells Redis what the node
//! has granted by itself. The node adds what Redis grants to its own counters, so that every grant counts once, even
//! when the decider changes. If Redis is slow, down, full or returns nonsense, the node decides, and gives back any
//! tokens that Redis took for a late reply.

mod beat;
mod connection;
mod error;
mod health;
mod job;
mod query;
mod script;
mod switch;

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use redis::{ConnectionInfo, TlsCertificates};
use spillgate_core::decision::{Check, CheckError, LimitRef};
use spillgate_core::node::Attempt;
use spillgate_core::node::Suspension;
use spillgate_core::store::StoreQuery;
use spillgate_core::time::Nanos;

use crate::driver::{CentralStore, Driver, StoreDecisions};
use crate::private_file::warn_if_public;

pub use connection::Target;
pub use error::RedisError;
pub use health::Outcome;
pub use switch::{BACK_AFTER, CUT_OFF_AFTER};

use connection::Connection;
use health::Health;
use job::Job;
use script::Scripts;
use switch::{Decider, Switch};

/// When Redis decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Always.
    Always {
        /// How long a starting node waits for Redis to answer before it is ready without it.
        patience: Nanos,
        /// Whether this node has no peers to share limits with. Only Redis then knows what other nodes grant.
        alone: bool,
    },
    /// While the node is cut off from its cluster.
    CutOff {
        /// The node is cut off while fewer peers than this are alive.
        min_peers: u64,
        /// Whether other nodes are configured, even if this node has not met any of them yet.
        expected: bool,
    },
}

/// Who decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The node, together with its peers.
    Local,
    /// Redis.
    Redis,
    /// The node, on its own share. Redis should decide, but can't.
    Degraded,
}

impl Mode {
    /// Every mode.
    pub const ALL: [Self; 3] = [Self::Local, Self::Redis, Self::Degraded];

    /// The name in responses and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Redis => "redis",
            Self::Degraded => "degraded",
        }
    }
}

/// The state of Redis, for the API and the metrics.
#[derive(Clone, Debug, PartialEq)]
pub struct View {
    /// Who decides.
    pub mode: Mode,
    /// The address of Redis, without secrets.
    pub address: String,
    /// Whether Redis answers.
    pub is_up: bool,
    /// Whether Redis is a Redis Cluster, or `None` if it has not been reached yet.
    pub is_cluster: Option<bool>,
    /// Whether other nodes decide without Redis. This node then grants only what its own share allows, too.
    pub shares: bool,
    /// How often deciding has switched to Redis, and back to the nodes.
    pub switches: (u64, u64),
    /// The last error, while Redis is down.
    pub last_error: Option<String>,
    /// The number of requests for each outcome.
    pub outcomes: [(Outcome, u64); Outcome::ALL.len()],
}

/// Builds the target from the addresses and the contents of the files.
///
/// # Errors
/// A file can't be read, or is not text. The error names the file.
pub fn target(
    nodes: Vec<ConnectionInfo>,
    password_file: Option<&Path>,
    ca_file: Option<&Path>,
    timeout: Duration,
) -> anyhow::Result<Target> {
    let read = |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let nodes = match password_file {
        None => nodes,
        Some(path) => {
            warn_if_public(path, "the password of Redis");
            let bytes = read(path)?;
            let text =
                spillgate_toml::decode(&bytes).ok().with_context(|| format!("{} is not text", path.display()))?;
            let with = |node: ConnectionInfo| {
                let settings = node.redis_settings().clone().set_password(text.trim());
                node.set_redis_settings(settings)
            };
            nodes.into_iter().map(with).collect()
        }
    };
    let tls = match ca_file {
        None => None,
        Some(path) => Some(TlsCertificates { client_tls: None, root_cert: Some(read(path)?) }),
    };
    Ok(Target { nodes, tls, timeout })
}

/// Lets Redis decide for the driver. Clones share the connection and the state.
#[derive(Clone)]
pub struct Central(Arc<Shared>);

struct Shared {
    driver: Driver,
    /// The cluster's name. It separates the keys of clusters that share one Redis.
    cluster: String,
    target: Target,
    address: String,
    when: When,
    scripts: Scripts,
    connection: Mutex<Option<Connection>>,
    health: Health,
    /// Who decides. Every check reads the result in `decides` instead, which needs no lock.
    switch: Mutex<Switch>,
    decides: AtomicBool,
    /// Whether other nodes decide without Redis. This node then grants only what its own share allows, too.
    shares: AtomicBool,
    /// Whether Redis knows all that the other nodes grant: no peer is alive, and none decides without Redis.
    alone: AtomicBool,
    /// See [`Central::is_awaited`].
    awaited: AtomicBool,
    /// Whether the node grants nothing until Redis has answered or failed for the first time.
    holds_back: AtomicBool,
    /// Counts how often this node has begun a new account with Redis.
    episode: AtomicU32,
    switches: [AtomicU64; 2],
    told_of_split: AtomicBool,
}

impl Central {
    /// Creates the state for the node of `driver`. Only [`Central::run`] connects to Redis.
    #[must_use]
    pub fn new(driver: Driver, cluster: String, address: String, target: Target, when: When) -> Self {
        let decider = if matches!(when, When::Always { .. }) { Decider::Redis } else { Decider::Nodes };
        // other nodes that start at the same time would grant the same tokens
        let holds_back = matches!(when, When::Always { alone: true, .. });
        if holds_back {
            driver.set_suspended(Suspension::AwaitingStore, true);
        }
        Self(Arc::new(Shared {
            driver,
            cluster,
            target,
            address,
            when,
            scripts: Scripts::new(),
            connection: Mutex::new(None),
            health: Health::default(),
            switch: Mutex::new(Switch::new(decider)),
            decides: AtomicBool::new(decider == Decider::Redis),
            shares: AtomicBool::new(false),
            alone: AtomicBool::new(false),
            awaited: AtomicBool::new(decider == Decider::Redis),
            holds_back: AtomicBool::new(holds_back),
            episode: AtomicU32::new(1),
            switches: [AtomicU64::new(0), AtomicU64::new(0)],
            told_of_split: AtomicBool::new(false),
        }))
    }

    /// The current state of Redis.
    #[must_use]
    pub fn view(&self) -> View {
        let shared = &self.0;
        let is_up = shared.health.is_up();
        View {
            mode: match (shared.decides.load(Relaxed), is_up) {
                (false, _) => Mode::Local,
                (true, true) => Mode::Redis,
                (true, false) => Mode::Degraded,
            },
            address: shared.address.clone(),
            is_up,
            is_cluster: self.connection().map(|c| c.is_cluster()),
            shares: shared.shares.load(Relaxed),
            switches: (shared.switches[0].load(Relaxed), shared.switches[1].load(Relaxed)),
            last_error: shared.health.last_error(),
            outcomes: shared.health.counts(),
        }
    }

    /// Whether the node should not get traffic yet: Redis must decide every check, but has not answered for the first
    /// time, and the time to wait for that is not over.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.0.awaited.load(Relaxed)
    }

    fn connection(&self) -> Option<Connection> {
        self.0.connection.lock().clone()
    }

    fn job(&self, checks: &[Check<'_>], queries: Vec<StoreQuery>, all: bool) -> Job {
        let call = script::call(&self.0.cluster, checks, &queries);
        Job { central: self.clone(), call, costs: checks.iter().map(|c| c.cost).collect(), queries, all }
    }

    fn query(&self, check: &Check<'_>) -> Result<Option<StoreQuery>, CheckError> {
        let driver = &self.0.driver;
        driver.node().limiter().store_query(check, driver.now(), self.0.episode.load(Relaxed))
    }

    /// Tells Redis what this node has granted or given back on a key, without a check.
    fn settle(&self, limit: LimitRef<'_>, key: &str) {
        let check = Check { limit, key, cost: 0, priority: "normal" };
        let Ok(Some(query)) = self.query(&check) else { return };
        if let (Some(connection), true) = (self.connection(), self.0.health.is_up()) {
            self.job(&[check], vec![query], false).tell(connection);
        } else {
            self.0.driver.node().limiter().undo_query(&query);
        }
    }
}

impl CentralStore for Central {
    fn is_active(&self) -> bool {
        self.0.decides.load(Relaxed)
    }

    fn decide<'a>(
        &'a self,
        checks: &'a [Check<'a>],
        attempts: &'a [Attempt],
        all: bool,
    ) -> Pin<Box<dyn Future<Output = StoreDecisions> + Send + 'a>> {
        if all { Box::pin(self.all(checks, attempts)) } else { Box::pin(self.each(checks, attempts)) }
    }

    fn note_refund(&self, limit: LimitRef<'_>, key: &str) {
        self.settle(limit, key);
    }
}
