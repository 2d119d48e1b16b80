//! Lets Redis decide in place of the nodes. Each request that reads or changes a count runs as one script. The node then
//! makes the same change to its own counters, so that every token counts once, even when the decider changes. If Redis
//! is slow, down, full or returns nonsense, the node decides, and reports to Redis afterwards.

mod beat;
mod catch_up;
mod connection;
mod episode;
mod error;
mod health;
mod job;
mod query;
mod script;
mod sentinel;
mod switch;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use redis::{ConnectionInfo, TlsCertificates};
use spillgate_core::decision::{Check, CheckError};
use spillgate_core::node::{Attempt, Limiter, Suspension};
use spillgate_core::store::{Episode, StoreOp, StoreResult};
use spillgate_core::time::{Instant, Nanos};
use tokio::sync::Notify;

use crate::config::RedisUrl;
use crate::driver::{CentralStore, Driver, StoreDecisions, StoreFuture};
use crate::private_file::warn_if_public;

pub use connection::Target;
pub use error::RedisError;
pub use health::Outcome;
pub use switch::{BACK_AFTER, CUT_OFF_AFTER};

use connection::Connection;
use episode::Episodes;
use health::Health;
use script::{Caller, Scripts};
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
    url: &RedisUrl,
    password_file: Option<&Path>,
    ca_file: Option<&Path>,
    timeout: Duration,
) -> anyhow::Result<Target> {
    let read = |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    let nodes = match password_file {
        None => url.nodes(),
        Some(path) => {
            warn_if_public(path, "the password of Redis");
            let bytes = read(path)?;
            let text =
                spillgate_toml::decode(&bytes).ok().with_context(|| format!("{} is not text", path.display()))?;
            let with = |node: ConnectionInfo| {
                let settings = node.redis_settings().clone().set_password(text.trim());
                node.set_redis_settings(settings)
            };
            url.nodes().into_iter().map(with).collect()
        }
    };
    let tls = match ca_file {
        None => None,
        Some(path) => Some(TlsCertificates { client_tls: None, root_cert: Some(read(path)?) }),
    };
    Ok(Target { nodes, sentinels: url.sentinels().cloned(), tls, timeout })
}

/// Lets Redis decide for the driver. Clones share the connection and the state.
#[derive(Clone)]
pub struct Central(Arc<Shared>);

struct Shared {
    driver: Driver,
    caller: Caller,
    target: Target,
    address: String,
    when: When,
    scripts: Scripts,
    connection: Mutex<Option<Connection>>,
    /// Signals a new connection.
    is_connected: Notify,
    health: Health,
    /// The number of queries that have no reply yet.
    under_way: AtomicUsize,
    /// Who decides. Every request reads the result from the node instead, which needs no lock.
    switch: Mutex<Switch>,
    /// Whether other nodes decide without Redis. This node then grants only what its own share allows, too.
    shares: AtomicBool,
    /// Whether Redis knows all that the other nodes grant: no peer is alive, and none decides without Redis.
    alone: AtomicBool,
    /// See [`Central::is_awaited`].
    awaited: AtomicBool,
    /// Whether the node grants nothing until Redis has answered or failed for the first time.
    holds_back: AtomicBool,
    episodes: Mutex<Episodes>,
    /// Whether the table may have keys to report to Redis.
    is_behind: AtomicBool,
    /// Whether the table has been searched for such keys since Redis came back.
    has_reported: AtomicBool,
    /// Redis may have lost what it has answered since this instant.
    lost: Mutex<Option<Instant>>,
    has_settlements: Notify,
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
        driver.node().limiter().set_store_decides(decider == Decider::Redis);
        let (replica, is_fallback) = (driver.node().replica().to_string(), decider == Decider::Nodes);
        let episode = Episode { reset_stage: driver.node().reset_stage(), ..Episode::default() };
        Self(Arc::new(Shared {
            driver,
            caller: Caller { cluster, replica, is_fallback },
            target,
            address,
            when,
            scripts: Scripts::new(),
            connection: Mutex::new(None),
            is_connected: Notify::new(),
            health: Health::default(),
            under_way: AtomicUsize::new(0),
            switch: Mutex::new(Switch::new(decider)),
            shares: AtomicBool::new(false),
            alone: AtomicBool::new(holds_back),
            awaited: AtomicBool::new(decider == Decider::Redis),
            holds_back: AtomicBool::new(holds_back),
            episodes: Mutex::new(Episodes::new(episode)),
            is_behind: AtomicBool::new(false),
            has_reported: AtomicBool::new(false),
            lost: Mutex::new(None),
            has_settlements: Notify::new(),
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
            mode: match (self.is_active(), is_up) {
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

    fn limiter(&self) -> &Limiter {
        self.0.driver.node().limiter()
    }
}

impl CentralStore for Central {
    fn is_active(&self) -> bool {
        self.limiter().store_decides()
    }

    fn decide<'a>(
        &'a self,
        checks: &'a [Check<'a>],
        attempts: &'a [Attempt],
        all: bool,
    ) -> StoreFuture<'a, StoreDecisions> {
        if all { Box::pin(self.all(checks, attempts)) } else { Box::pin(self.each(checks, attempts)) }
    }

    fn carry_out<'a>(
        &'a self,
        check: &'a Check<'a>,
        op: StoreOp,
    ) -> StoreFuture<'a, Result<Option<StoreResult>, CheckError>> {
        Box::pin(self.change(check, op))
    }

    fn has_room(&self) -> bool {
        !self.0.health.is_up() || self.0.under_way.load(Relaxed) < self.0.target.queries_in_time()
    }

    fn has_all_counts(&self) -> bool {
        !self.0.shares.load(Relaxed)
    }

    fn note_done_without(&self, check: &Check<'_>, op: StoreOp) {
        self.note_missed(check, op);
    }

    fn note_import(&self, check: &Check<'_>) {
        let (of, is_down, now) = ((check.limit, check.key), !self.0.health.is_up(), self.0.driver.now());
        // if the limit has been removed meanwhile, nothing is owed
        let _ = self.limiter().owe_import(of, check.cost, is_down, &self.episode(), now);
    }

    fn note_settlements(&self) {
        self.0.has_settlements.notify_one();
    }
}
