//! A node of the cluster. The daemon and the simulator drive it in the same way.
//!
//! Locks are always taken in the same order: the cluster, waiting requests, then shards by index.

mod audit;
mod batch;
mod check;
mod clock;
mod cluster;
mod decide;
mod hasher;
mod held;
mod inspect;
mod join_state;
mod joining;
mod leases;
mod members;
mod receive;
mod records;
mod refund;
mod report;
mod response;
mod search;
mod silence;
mod small;
mod snapshots;
mod standing;
mod store;
mod tick;
mod unsent;
mod wait;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};

pub use self::audit::Slice;
pub use self::check::Attempt;
use self::cluster::Cluster;
use self::hasher::Hasher;
pub use self::snapshots::{Origin, Restored, SavedParts};
pub use self::standing::Standing;
use crate::decision::{Decision, LimitRef};
use crate::gossip::Pace;
use crate::key::KeyId;
use crate::limit::{Catalog, Limits};
use crate::records::{Exchange, Records};
use crate::table::Shard;
pub use crate::table::Tally;
use crate::time::{Instant, Nanos, Now};
use crate::view::ReplicaId;
use crate::waiting::Waiting;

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

/// Receives the messages and responses of a call.
pub trait Outbox {
    /// Sends a message to a peer. Messages to a peer must arrive in order, unless the connection breaks.
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>);

    /// Sends a message for [`Node::receive_records`] to a peer, or to all connected peers. These messages may be large,
    /// and may be lost or reordered. Returns `false` if the driver carries no records, so that no response is awaited.
    fn send_records(&mut self, _to: Option<&ReplicaId>, _bytes: Vec<u8>) -> bool {
        false
    }

    /// Responds to a request that waited, see [`Node::wait`].
    fn answer(&mut self, ticket: u64, decisions: Vec<Decision>);

    /// Notes that the node has charged or refunded a key for a lease.
    fn booked(&mut self, _limit: LimitRef<'_>, _key: &str) {}
}

/// On its own cache line, so that locks of neighbouring shards don't slow it down.
#[derive(Debug)]
#[repr(align(128))]
struct Padded(Mutex<Shard>);

/// A rate limiter that shares its limits with other nodes.
///
/// Each call takes an event and the time, and hands messages and responses to an [`Outbox`]. All methods take `&self`,
/// and may be called from any thread. A check locks only one shard of the table.
///
/// # Order of calls
///
/// 1. **Start.** [`new`](Self::new), then [`restore`](Self::restore) and [`restore_origin`](Self::restore_origin) if
///    there is a snapshot. From now on, [`tick`](Self::tick) once every [`Pace::interval`]. A node without peers is
///    ready. To be safe from wrong wall clocks, call [`set_clock`](Self::set_clock) first and before each tick, and take
///    the time for all other calls from [`now`](Self::now).
/// 2. **Join.** [`peer_up`](Self::peer_up) for each peer that is found, and [`receive`](Self::receive) for each message.
///    [`set_meeting`](Self::set_meeting) with `false` once no more peers are expected. The node is ready while
///    [`Standing::is_ready`] says so.
/// 3. **Serve.** [`check`](Self::check), [`check_all`](Self::check_all), [`charge`](Self::charge),
///    [`refund`](Self::refund), [`reset`](Self::reset). After a refusal, [`wait`](Self::wait). After any call,
///    [`ask_peers`](Self::ask_peers) if [`needs_peers`](Self::needs_peers), and [`retry_due`](Self::retry_due) at
///    [`next_due`](Self::next_due). [`peer_dead`](Self::peer_dead) and [`peer_ended`](Self::peer_ended) when peers go.
///    For leases, [`acquire`](Self::acquire) and [`change_lease`](Self::change_lease).
///    [`note_refusal`](Self::note_refusal) with each final decision, if limits have bans. [`merge`](Self::merge)
///    with changed [`records`](Self::records), and [`receive_records`](Self::receive_records) for each message about them.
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
/// let pace = Pace { interval: Nanos::from_millis(10), stale_after: Nanos::SECOND, forget_after: Nanos::from_secs(60) };
/// let nodes = ["a", "b"].map(|name| {
///     let replica = ReplicaId { node: name.into(), incarnation: 1 };
///     let config = NodeConfig { replica, hash_key: [7; 16], max_keys: 1000, shards_max: 1, clustered: true, pace };
///     Node::new(config, limits.clone())
/// });
/// let (mut sent, mut now) = ([Messages::default(), Messages::default()], Now::at(Nanos::SECOND));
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
///         nodes[i].set_meeting(nodes[i].standing().members < 2, now, &mut sent[i]);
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
    config: NodeConfig,
    hasher: Hasher,
    shards: Box<[Padded]>,
    cluster: Mutex<Cluster>,
    /// The packed [`Standing`].
    standing: AtomicU64,
    /// Until when `standing` is valid without another tick, in nanoseconds since the start. After a long pause, the
    /// other members may have ended this run.
    valid_until: AtomicU64,
    /// Up to when all members have been heard, on the same clock.
    heard_all: AtomicU64,
    /// The cluster's time, as a [`crate::time::WallClock`].
    wall: AtomicI64,
    waiting: Mutex<Waiting>,
    catalog: RwLock<Arc<Catalog>>,
    /// Those of the catalog, which outlive a change of limits.
    records: Arc<Records>,
    exchange: Exchange<ReplicaId>,
    /// Keys that need tokens from peers, see [`Node::needs_peers`].
    wanted: Mutex<Vec<KeyId>>,
    /// Whether `wanted` has keys. Checks read this without a lock.
    has_wanted: AtomicBool,
}

/// The least capacity of a shard, in keys. With smaller shards, an uneven distribution would evict keys long before the
/// table is full.
const SHARD_KEYS_MIN: usize = 256;
/// The largest capacity of a shard. Work on all its keys then locks it for a few milliseconds at most.
const SHARD_KEYS_MAX: usize = 16_384;
/// The most shards that a large `max_keys` causes. Every tick locks each of them.
const SHARDS_MAX: usize = 1024;

impl Node {
    /// A node with these limits and an empty table.
    #[must_use]
    pub fn new(config: NodeConfig, limits: Limits) -> Self {
        let catalog = Arc::new(Catalog::new(limits));
        let shards = (config.max_keys / SHARD_KEYS_MIN).clamp(1, config.shards_max.max(1));
        let shards = shards.max((config.max_keys / SHARD_KEYS_MAX).min(SHARDS_MAX));
        // rounded down, so that the sum stays within `max_keys`
        let keys = config.max_keys / shards;
        let shard = |_| Padded(Mutex::new(Shard::new(Arc::clone(&catalog), keys, config.clustered)));
        Self {
            shards: (0..shards).map(shard).collect(),
            cluster: Mutex::new(Cluster::new(&config)),
            standing: AtomicU64::new(
                Standing { members: 1, has_share: !config.clustered, ..Standing::default() }.pack(),
            ),
            valid_until: AtomicU64::new(u64::MAX),
            heard_all: AtomicU64::new(0),
            wall: AtomicI64::new(0),
            waiting: Mutex::default(),
            records: Arc::clone(&catalog.records),
            exchange: Exchange::new(config.replica.clone()),
            catalog: RwLock::new(catalog),
            wanted: Mutex::default(),
            has_wanted: AtomicBool::new(false),
            hasher: Hasher::new(config.hash_key),
            config,
        }
    }

    /// Which replica this is.
    #[must_use]
    pub const fn replica(&self) -> &ReplicaId {
        &self.config.replica
    }

    /// The hash under which a key's state is kept.
    #[must_use]
    #[inline(always)]
    pub fn key_id(&self, limit: LimitRef<'_>, key: &str) -> KeyId {
        self.hasher.hash(limit.name(), limit.origin(), key)
    }

    fn shard_of(&self, key: KeyId) -> usize {
        // scales the upper half to the number of shards, which is faster than a remainder
        (((key.0 >> 64) * self.shards.len() as u128) >> 64) as usize
    }

    fn shard(&self, key: KeyId) -> &Mutex<Shard> {
        &self.shards[self.shard_of(key)].0
    }

    /// The state of the cluster for decisions.
    #[must_use]
    pub fn standing(&self) -> Standing {
        Standing::unpack(self.standing.load(Relaxed))
    }

    /// The state of the cluster for a decision at that time.
    #[inline]
    fn standing_at(&self, now: Now) -> Standing {
        let standing = self.standing();
        let is_valid = now.at.since_start().0 < self.valid_until.load(Relaxed) || standing.members <= 1;
        Standing { has_share: standing.has_share && is_valid, is_guest: standing.is_guest && is_valid, ..standing }
    }

    /// Up to when all members have been heard.
    fn heard_all(&self) -> Instant {
        Instant::after_start(Nanos(self.heard_all.load(Relaxed)))
    }

    /// The configured limits.
    #[must_use]
    pub fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.catalog.read().limits)
    }

    /// Replaces the limits. Used tokens stay used.
    pub fn set_limits(&self, limits: Limits, now: Now) {
        let (before, catalog) = {
            let mut catalog = self.catalog.write();
            let replaced = Arc::new(catalog.replaced(limits));
            (std::mem::replace(&mut *catalog, Arc::clone(&replaced)), replaced)
        };
        self.cluster.lock().notice_limits(&before, &catalog);
        for shard in &self.shards {
            // a smaller limit may leave a debt here while peers still hold tokens
            shard.0.lock().set_catalog(Arc::clone(&catalog), now, |entry| self.cover_debt(entry, now));
        }
    }
}
