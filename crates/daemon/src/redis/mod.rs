//! Lets Redis decide in place of the nodes. Each request that reads or changes a count runs in a script. The node then
//! makes the same change to its own counters, so that every token counts once, even when the decider changes. If Redis
//! is slow, down, full or returns nonsense, the node decides, and syncs Redis afterwards.
//!
//! This module only carries messages. [`spillgate_core::node::Store`] decides what is sent, and what follows from a reply.

mod beat;
mod catch_up;
mod connect;
mod connection;
mod error;
mod failures;
mod floods;
mod job;
mod outcomes;
mod patience;
mod query;
mod script;
mod sending;
mod sentinel;
mod target;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use spillgate_config::RedisSection;
use spillgate_core::decision::{Check, CheckError};
use spillgate_core::internals::store::{StoreOp, StoreResult, Switches, When};
use spillgate_core::node::{Attempt, Store};
use spillgate_core::time::Now;
use spillgate_redis::Caller;
use tokio::sync::{Notify, watch};

use crate::driver::{CentralStore, Driver, StoreDecisions, StoreFuture};
use crate::shutdown::wait_for_shutdown;

pub use error::RedisError;
pub use outcomes::Outcome;

use connection::Connection;
use failures::Failures;
use outcomes::Outcomes;
use patience::Patience;
use script::Scripts;
use sending::SharedCall;
use target::Target;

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
    /// Whether Redis replies.
    pub is_up: bool,
    /// Whether Redis is a Redis Cluster, or `None` if it has not been reached yet.
    pub is_cluster: Option<bool>,
    /// Whether other nodes decide without Redis. This node then grants only what its own share allows, too.
    pub shares: bool,
    /// How often deciding has switched to Redis, and back to the nodes.
    pub switches: Switches,
    /// The last error, while Redis is down.
    pub last_error: Option<String>,
    /// The error that Redis keeps giving to requests, although it replies to heartbeats.
    pub request_error: Option<String>,
    /// Whether requests wait longer than `timeout`, because Redis is slow in a flood.
    pub waits_longer: bool,
    /// The number of requests for each outcome.
    pub outcomes: [(Outcome, u64); Outcome::ALL.len()],
}

/// The way to Redis. Clones share the connection.
#[derive(Clone)]
pub struct Central(Arc<Shared>);

struct Shared {
    section: RedisSection,
    caller: Caller,
    /// As it was at the start. Each attempt to connect reads its files again.
    target: Target,
    scripts: Scripts,
    connection: Mutex<Option<Connection>>,
    /// Signals a new connection.
    is_connected: Notify,
    /// Held from the making of a query until it is in `unsent`. A query relies on Redis having the earlier ones.
    sending: Mutex<()>,
    /// The calls that are about to be sent, in order.
    unsent: Mutex<Vec<SharedCall>>,
    /// The number of queries that have no reply yet.
    under_way: AtomicUsize,
    outcomes: Outcomes,
    last_error: Mutex<Option<String>>,
    failures: Mutex<Failures>,
    patience: Patience,
    /// Whether Redis is a Redis Cluster, or has rejected keys of different slots although it says that it is none.
    has_slots: AtomicBool,
    told_of_split: AtomicBool,
}

/// Redis and the node that asks it, for as long as a request or [`Central::run`] takes.
#[derive(Clone)]
struct Session {
    redis: Arc<Shared>,
    driver: Driver,
}

impl Central {
    /// Gives the node of `driver` this Redis. Only [`Central::run`] connects to it.
    ///
    /// # Errors
    /// A file of `section` can't be used. The error names the file.
    pub fn attach(driver: &Driver, cluster: String, section: &RedisSection, when: When) -> anyhow::Result<Self> {
        target::warn_of_public_secrets(section);
        let replica = driver.node().replica().clone();
        let is_fallback = matches!(when, When::CutOff { .. });
        let central = Self(Arc::new(Shared {
            section: section.clone(),
            caller: Caller { cluster, replica, is_fallback },
            target: Target::read(section)?,
            scripts: Scripts::new(),
            connection: Mutex::new(None),
            is_connected: Notify::new(),
            sending: Mutex::new(()),
            unsent: Mutex::default(),
            under_way: AtomicUsize::new(0),
            outcomes: Outcomes::default(),
            last_error: Mutex::new(None),
            failures: Mutex::default(),
            patience: Patience::new(section.timeout.into()),
            has_slots: AtomicBool::new(false),
            told_of_split: AtomicBool::new(false),
        }));
        driver.set_central_store(Arc::new(central.clone()), when);
        Ok(central)
    }

    /// Keeps the connection, and lets the node switch between Redis and its peers, until stopped.
    pub async fn run(self, driver: Driver, mut stopped: watch::Receiver<bool>) {
        let session = self.session(&driver);
        tokio::select! {
            () = session.connect() => {}
            () = session.beat() => {}
            () = session.tick() => {}
            () = session.catch_up() => {}
            () = session.share_floods() => {}
            () = wait_for_shutdown(&mut stopped) => {}
        }
    }

    /// The current state of Redis.
    #[must_use]
    pub fn view(&self, driver: &Driver) -> View {
        let shared = &self.0;
        let status = driver.store_status();
        View {
            mode: match (driver.decides_alone(), status.is_up) {
                (true, _) => Mode::Local,
                (false, true) => Mode::Redis,
                (false, false) => Mode::Degraded,
            },
            address: shared.section.url.to_string(),
            is_up: status.is_up,
            is_cluster: shared.connection.lock().as_ref().map(Connection::is_cluster),
            shares: status.shares,
            switches: status.switches,
            last_error: shared.last_error.lock().clone(),
            request_error: shared.failures.lock().repeated_error().map(ToString::to_string),
            waits_longer: status.is_up && shared.patience.waits_longer(),
            outcomes: shared.outcomes.counts(),
        }
    }

    fn session(&self, driver: &Driver) -> Session {
        Session { redis: Arc::clone(&self.0), driver: driver.clone() }
    }
}

impl Session {
    fn store(&self) -> Store<'_> {
        self.driver.node().store().expect("`Central::attach` has given the node a store")
    }

    fn now(&self) -> Now {
        self.driver.now()
    }

    fn connection(&self) -> Option<Connection> {
        self.redis.connection.lock().clone()
    }
}

impl CentralStore for Central {
    fn decide<'a>(
        &'a self,
        driver: &'a Driver,
        checks: &'a [Check<'a>],
        attempts: &'a [Attempt],
        all: bool,
    ) -> StoreFuture<'a, StoreDecisions> {
        let session = self.session(driver);
        // the future for a batch is several times as large
        if all {
            Box::pin(async move { session.all(checks, attempts).await })
        } else {
            Box::pin(async move { session.each(checks, attempts).await })
        }
    }

    fn carry_out<'a>(
        &'a self,
        driver: &'a Driver,
        check: &'a Check<'a>,
        op: StoreOp,
    ) -> StoreFuture<'a, Result<Option<StoreResult>, CheckError>> {
        Box::pin(async move { self.session(driver).change(check, op).await })
    }

    fn note_skipped(&self, driver: &Driver, check: &Check<'_>) {
        self.session(driver).skip(check);
    }

    fn has_room(&self) -> bool {
        self.0.under_way.load(Relaxed) < self.0.target.queries_in_time()
    }

    fn note_held_up(&self) {
        self.0.patience.note_held_up();
    }
}
