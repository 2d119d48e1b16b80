//! A node of the cluster. The daemon and the simulator drive it in the same way.
//!
//! [`Node`] only routes: each of its methods passes an event to the parts that own the state. Checks go straight to the
//! `Limiter`. All parts that deal with peers are in the `Cluster`, behind one lock. The crate's terms in `internals.rs`
//! explain the words that this module uses.
//!
//! # Order of locks
//!
//! A thread that holds one of these locks takes only locks further down:
//!
//! 1. the exchange of records; the provisional decisions
//! 2. the cluster
//! 3. the shards of the table, in the order of their indices
//! 4. the catalog of limits; the keys that need a search
//! 5. a bucket or a list of records; the connection to a central store; its used-up keys

mod additions;
mod after_store;
mod audit;
mod cluster;
mod heartbeats;
mod idle;
mod inspect;
mod leases;
mod members;
mod metering;
mod outbox;
mod plan_changes;
mod provisional;
pub(crate) mod rate_limiter;
mod receive;
mod records;
mod recount;
mod requests;
mod restore;
mod saved_usage;
mod scheduled;
mod send;
mod snapshots;
mod startup;
mod store;
mod suspension;
mod thresholds;
mod tick;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

#[doc(hidden)]
pub use self::additions::Addition;
#[doc(hidden)]
pub use self::after_store::RefundCall;
#[doc(hidden)]
pub use self::audit::{Audit, SliceView};
use self::cluster::Cluster;
#[doc(hidden)]
pub use self::heartbeats::Heartbeats;
#[doc(hidden)]
pub use self::idle::Idle;
pub use self::metering::Metering;
pub use self::outbox::Outbox;
#[doc(hidden)]
pub use self::provisional::{Provisional, ProvisionalTally};
pub use self::restore::Restored;
pub use self::saved_usage::UsageCursor;
pub use self::snapshots::{SavedParts, TableOrigin};
#[doc(hidden)]
pub use self::store::{Backlog, Store};
#[doc(hidden)]
pub use self::suspension::Suspension;
pub use self::thresholds::{CountRows, Estimate};
pub use crate::cluster::membership::Lack;
pub use crate::cluster::summary::{ClusterSummary, Knowledge};
pub use crate::cluster::view::Forgotten;
use crate::cluster::view::ReplicaId;
#[doc(hidden)]
pub use crate::gossip::replication::metering::HiddenUsage;
use crate::model::decision::LimitRef;
use crate::model::key::KeyId;
use crate::model::limit::Limits;
use crate::model::pace::Pace;
use crate::model::records::{Exchange, Records};
use crate::model::time::{Instant, Now, WallClock};
#[doc(inline)]
pub use crate::requests::Attempt;
#[doc(hidden)]
pub use crate::requests::Limiter;
use crate::requests::UsedUp;
#[doc(hidden)]
pub use crate::requests::provisional::ProvisionalGrants;
use crate::store::Connection;
#[doc(hidden)]
pub use crate::table::OpenDenial;
#[doc(hidden)]
pub use crate::table::Table;
pub use crate::table::Tally;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name and incarnation.
    pub replica: ReplicaId,
    /// The secret key of the hash function for keys. A node that joins a cluster takes over the cluster's key.
    pub hash_key: [u8; 16],
    /// The most keys in the table.
    pub max_keys: usize,
    /// The number of shards for a table of usual size. A small table has fewer, and a very large one more.
    pub shards_max: usize,
    /// Whether the node has peers. Then it grants nothing until it has joined them, or has begun a cluster.
    pub clustered: bool,
    /// Intervals and timeouts.
    pub pace: Pace,
}

/// A rate limiter that shares its limits with other nodes.
///
/// Each call takes an event and the time, and hands messages and responses to an [`Outbox`]. All methods take `&self`,
/// and may be called from any thread. A check locks only one shard of the table.
///
/// # Order of calls
///
/// 1. **Start.** [`new`](Self::new), then [`restore`](Self::restore) and [`restore_origin`](Self::restore_origin) if
///    there is a snapshot. From now on, [`tick`](Self::tick) once every [`Pace::interval`]. A node without peers is
///    ready. To be safe from wrong wall clocks, call [`set_clock`](Self::set_clock) first and before each tick, and
///    take the time for all other calls from [`now`](Self::now).
/// 2. **Join.** [`peer_up`](Self::peer_up) for each peer that is found, and [`receive`](Self::receive) for each
///    message. [`set_discovering`](Self::set_discovering) with `false` once no more peers are expected. The node is
///    ready while [`ClusterSummary::is_ready`] says so. Send it no change until it has the [`Knowledge`] for that.
/// 3. **Serve.** [`check`](Self::check), [`check_all`](Self::check_all), [`charge`](Self::charge),
///    [`refund`](Self::refund), [`reset`](Self::reset). After a denial, [`wait`](Self::wait). After any call,
///    [`ask_peers`](Self::ask_peers) if [`needs_peers`](Self::needs_peers), and [`retry_due`](Self::retry_due) at
///    [`next_due`](Self::next_due). [`peer_dead`](Self::peer_dead) and [`peer_ended`](Self::peer_ended) when peers go.
///    For leases, [`acquire`](Self::acquire) and [`change_lease`](Self::change_lease).
///    [`note_denial`](Self::note_denial) with each final decision, if limits have bans.
/// 4. **Stop.** [`answer_all`](Self::answer_all) and [`leave`](Self::leave), then `tick` and `receive` until
///    [`has_left`](Self::has_left).
///
/// # Example
///
/// Two nodes share a quota. One uses a part of it and crashes, and the other has all the rest.
///
/// ```
/// use spillgate_core::decision::{Check, Decision, LimitRef};
/// use spillgate_core::gossip::Pace;
/// use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
/// use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox};
/// use spillgate_core::time::{Nanos, Now};
/// use spillgate_core::view::ReplicaId;
///
/// #[derive(Default)]
/// struct Messages(Vec<Vec<u8>>);
///
/// impl Outbox for Messages {
///     fn send(&mut self, _: &ReplicaId, bytes: Vec<u8>) {
///         self.0.push(bytes);
///     }
///
///     fn answer(&mut self, _: u64, _: Vec<Decision>) {}
/// }
///
/// let limits = Limits::new([Limit::new("api", RuleSpec::new(Algorithm::FixedWindow, "100/d".parse()?), &[])?])?;
/// let pace =
///     Pace { interval: Nanos::from_millis(10), stale_after: Nanos::SECOND, forget_after: Nanos::from_secs(60) };
/// let nodes = ["a", "b"].map(|name| {
///     let replica = ReplicaId { node: name.into(), incarnation: 1 };
///     let config = NodeConfig { replica, hash_key: [7; 16], max_keys: 1000, shards_max: 1, clustered: true, pace };
///     Node::new(config, limits.clone())
/// });
/// let mut sent = [Messages::default(), Messages::default()];
/// let mut now = Now::at(Nanos::SECOND);
/// let check = |cost| Check { limit: LimitRef::Named("api"), key: "alice", cost, priority: "normal" };
///
/// for i in 0..2 {
///     nodes[i].peer_up(nodes[1 - i].replica(), now, &mut sent[i]);
/// }
/// for tick in 1..=30 {
///     now = Now::at(Nanos::SECOND.plus(pace.interval.times(tick)));
///     for i in 0..2 {
///         for bytes in std::mem::take(&mut sent[1 - i].0) {
///             nodes[i].receive(nodes[1 - i].replica(), &bytes, now, &mut sent[i])?;
///         }
///         nodes[i].set_discovering(nodes[i].summary().members < 2, now, &mut sent[i]);
///         nodes[i].tick(now, &mut sent[i]);
///     }
///     if tick == 20 {
///         assert!(nodes[1].check(&check(30), now, Attempt::First)?.allowed);
///     }
/// }
///
/// nodes[0].peer_ended(nodes[1].replica(), now, &mut sent[0]);
/// assert!(!nodes[0].check(&check(71), now, Attempt::First)?.allowed);
/// assert!(nodes[0].check(&check(70), now, Attempt::First)?.allowed);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Node {
    replica: ReplicaId,
    limiter: Limiter,
    /// See [`Self::next_due`], in nanoseconds since the start. The caller reads it often, so it needs no lock.
    next_due: AtomicU64,
    /// The limits that callers have set, and the settings and bans of keys. They outlive a change of the configuration.
    records: Arc<Records>,
    exchange: Exchange<ReplicaId>,
    due_changes: scheduled::State,
    /// The cluster's time, as a [`WallClock`].
    wall: AtomicI64,
    cluster: Mutex<Cluster>,
    /// The state of the node's connection to a central store, if it has one.
    connection: OnceLock<Mutex<Connection>>,
    /// The keys that the central store has denied.
    used_up: Mutex<UsedUp>,
    provisional: Mutex<provisional::State>,
}

impl Node {
    /// A node with these limits and an empty table.
    #[must_use]
    pub fn new(config: NodeConfig, limits: Limits) -> Self {
        let table = Table::new(limits, config.hash_key, config.max_keys, config.shards_max, config.clustered);
        let records = Arc::clone(&table.catalog().records);
        Self {
            limiter: Limiter::new(table, config.clustered, config.pace.forget_after),
            next_due: AtomicU64::new(u64::MAX),
            records,
            exchange: Exchange::new(config.replica.clone()),
            due_changes: scheduled::State::default(),
            wall: AtomicI64::new(0),
            cluster: Mutex::new(Cluster::new(&config)),
            connection: OnceLock::new(),
            used_up: Mutex::default(),
            provisional: Mutex::new(provisional::State::new(&config)),
            replica: config.replica,
        }
    }

    /// The name and the incarnation of this node.
    #[must_use]
    pub const fn replica(&self) -> &ReplicaId {
        &self.replica
    }

    /// The keys that this node knows.
    #[must_use]
    #[inline(always)]
    #[doc(hidden)]
    pub const fn table(&self) -> &Table {
        self.limiter.table()
    }

    /// The part that decides requests. A caller needs it to validate checks, or to let a central store decide them.
    #[must_use]
    #[doc(hidden)]
    pub const fn limiter(&self) -> &Limiter {
        &self.limiter
    }

    /// The hash under which a key's state is kept.
    #[must_use]
    #[inline(always)]
    #[doc(hidden)]
    pub fn key_id(&self, limit: LimitRef<'_>, key: &str) -> KeyId {
        self.table().key_id(limit, key)
    }

    /// The state of the cluster for decisions.
    #[must_use]
    pub fn summary(&self) -> ClusterSummary {
        self.limiter.summary().get()
    }

    /// The configured limits, whether or not they are switched off.
    #[must_use]
    pub fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.table().catalog().defined)
    }

    /// Replaces the limits, and applies the records that switch them off. Used tokens stay used.
    pub fn set_limits(&self, limits: Limits, now: Now) {
        // Under a smaller limit, this node's slice may be in debt while peers still hold tokens. `cover_debt` asks the
        // peers for them.
        let [before, catalog] = self.table().set_limits(limits, now, |entry| self.limiter.cover_debt(entry, now));
        let cluster = &mut *self.lock();
        cluster.small_limits.follow_limits(&before, &catalog, cluster.peers.membership_mut());
    }

    /// Takes a reading of the machine's clocks, and sets the cluster's time by it and by the peers' clocks.
    pub fn set_clock(&self, machine: Now) {
        let mut cluster = self.lock();
        let time = cluster.set_clock(self.table(), self.now(machine.at), machine);
        self.wall.store(time.0, Relaxed);
    }

    /// Returns the instant `at` together with the cluster's time at that instant. [`Self::set_clock`] must have been
    /// called.
    #[must_use]
    #[inline]
    pub fn now(&self, at: Instant) -> Now {
        WallClock(self.wall.load(Relaxed)).read(at)
    }

    fn lock(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock()
    }
}
