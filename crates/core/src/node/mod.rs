//! A node of the cluster. The daemon and the simulator drive it in the same way.
//!
//! Each call takes an event and the time, and hands messages and responses to an [`Outbox`]. All methods take `&self`.
//! A check locks only one shard. Locks are always taken in the same order: links, waiting requests, then shards by
//! index.

mod audit;
mod batch;
mod central;
mod charge;
mod check;
mod handover;
mod joining;
mod receive;
mod response;
mod search;
mod snapshots;
mod standing;
mod tick;
mod wait;

use std::hash::Hasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::catalog::Catalog;
use crate::decision::{Decision, LimitRef};
use crate::entry::KeyId;
use crate::gossip::Pace;
use crate::limit::{Accuracy, Limits, Rule};
use crate::links::Links;
use crate::policy;
use crate::share::{WHOLE, part_of};
use crate::table::Shard;
use crate::time::{Nanos, Now};
use crate::untouched::Untouched;
use crate::view::{PeerView, ReplicaId, TopBy, TopKey};
use crate::waiting::Waiting;

pub use audit::Slice;
pub use check::Attempt;
pub use snapshots::{Restored, SavedParts};
pub use standing::Standing;

pub use crate::table::Tally;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name and incarnation.
    pub replica: ReplicaId,
    /// The secret key of the hash function for keys. All nodes must have the same.
    pub hash_key: [u8; 16],
    /// The most keys in the table.
    pub max_keys: usize,
    /// The most shards. A small table has fewer.
    pub shards_max: usize,
    /// Whether the node has peers. Then it grants nothing until it has a share.
    pub clustered: bool,
    /// Intervals and timeouts.
    pub pace: Pace,
}

/// Receives the messages and responses of a call.
pub trait Outbox {
    /// Sends a message to a peer. Messages to a peer must arrive in order, unless the connection breaks.
    fn send(&mut self, to: &ReplicaId, bytes: Vec<u8>);

    /// Responds to a request that waited, see [`Node::wait`].
    fn answer(&mut self, ticket: u64, decisions: Vec<Decision>);
}

/// On its own cache line, so that locks of neighbouring shards don't slow it down.
#[derive(Debug)]
#[repr(align(128))]
struct Padded(Mutex<Shard>);

/// A node.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    /// Hashes keys with [`NodeConfig::hash_key`].
    hasher: SipHasher13,
    shards: Box<[Padded]>,
    links: Mutex<Links>,
    /// The packed [`Standing`].
    standing: AtomicU64,
    /// Until when `standing` is valid without another tick. After a long pause, the other members may have removed this
    /// node.
    valid_until: AtomicU64,
    /// See [`Standing::joined`].
    joined: AtomicU64,
    /// When the member that has been silent the longest sent its last message.
    heard_all: AtomicU64,
    waiting: Mutex<Waiting>,
    catalog: RwLock<Arc<Catalog>>,
    /// Keys that need tokens from peers, see [`Node::needs_peers`].
    wanted: Mutex<Vec<KeyId>>,
    /// Whether `wanted` has keys. Checks read this without a lock.
    pressed: AtomicBool,
}

/// The least capacity of a shard, in keys. With smaller shards, an uneven distribution would evict keys long before the
/// table is full.
const SHARD_KEYS_MIN: usize = 256;
/// Most pairs of limit name and key are at most this long, in bytes.
const SHORT: usize = 128;
/// The bytes that are hashed ahead of such a pair.
const HEAD: usize = 3;

impl Node {
    /// A node with these limits and an empty table.
    #[must_use]
    pub fn new(config: NodeConfig, limits: Limits) -> Self {
        let catalog = Arc::new(Catalog::new(limits));
        let shards = (config.max_keys / SHARD_KEYS_MIN).clamp(1, config.shards_max.max(1));
        // rounded down, so that the sum stays within `max_keys`
        let keys = config.max_keys / shards;
        let untouched = Arc::new(if config.clustered { Untouched::none() } else { Untouched::full(WHOLE) });
        let shard = |_| Padded(Mutex::new(Shard::new(Arc::clone(&catalog), keys, untouched.clone(), config.clustered)));
        Self {
            shards: (0..shards).map(shard).collect(),
            links: Mutex::new(Links::new(config.replica.clone(), config.pace, config.clustered)),
            standing: AtomicU64::new(Standing::alone(!config.clustered).pack()),
            valid_until: AtomicU64::new(u64::MAX),
            joined: AtomicU64::new(0),
            heard_all: AtomicU64::new(0),
            waiting: Mutex::default(),
            catalog: RwLock::new(catalog),
            wanted: Mutex::default(),
            pressed: AtomicBool::new(false),
            hasher: SipHasher13::new_with_key(&config.hash_key),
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
        let (name, key) = (limit.name().as_bytes(), key.as_bytes());
        // a tag and the name's length come first, so that no two pairs of limit and key have the same bytes
        let tag = u8::from(matches!(limit, LimitRef::Inline(_)));
        let head = u32::from(tag) | u32::from(u16::try_from(name.len()).unwrap_or(u16::MAX)) << 8;
        let (mut room, named) = ([0; SHORT], HEAD + name.len());
        room[..4].copy_from_slice(&head.to_le_bytes());
        let hash = match room.get_mut(..named + key.len()) {
            // hashing one slice takes half as long as hashing three
            Some(text) => {
                text[HEAD..named].copy_from_slice(name);
                text[named..].copy_from_slice(key);
                self.hasher.hash(text)
            }
            None => {
                let mut hasher = self.hasher;
                [&room[..HEAD], name, key].into_iter().for_each(|part| hasher.write(part));
                hasher.finish128()
            }
        };
        KeyId(hash.as_u128())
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

    /// The same for a decision at that time.
    #[inline]
    fn standing_at(&self, now: Now) -> Standing {
        let standing = self.standing();
        let is_valid = now.at.0 < self.valid_until.load(Relaxed) || standing.members <= 1;
        let joined = Some(self.joined.load(Relaxed)).filter(|at| *at > 0).map(Nanos);
        let silent_since = if standing.silent > 0 { Nanos(self.heard_all.load(Relaxed)) } else { Nanos::MAX };
        let (has_share, early) = (standing.has_share && is_valid, standing.early && is_valid);
        Standing { has_share, early, joined, silent_since, ..standing }
    }

    /// The configured limits.
    #[must_use]
    pub fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.catalog.read().limits)
    }

    /// Replaces the limits. Used tokens stay used.
    pub fn set_limits(&self, limits: Limits, now: Now) {
        let catalog = {
            let mut catalog = self.catalog.write();
            *catalog = Arc::new(catalog.replaced(limits));
            Arc::clone(&catalog)
        };
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            shard.set_catalog(Arc::clone(&catalog), now);
            // a smaller limit may leave a debt here while peers still hold tokens
            shard.entries().iter_mut().for_each(|entry| self.cover_debt(entry, now));
        }
    }

    /// Keys in the table.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shards.iter().map(|s| s.0.lock().len()).sum()
    }

    /// Whether no key is in the table.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of evicted keys that held information.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.shards.iter().map(|s| s.0.lock().evictions).sum()
    }

    /// The configured limits under which even unused keys lack tokens at this node, because they were lost in a crash.
    #[must_use]
    pub fn depleted_limits(&self, now: Now) -> Vec<String> {
        let untouched = self.links.lock().untouched.clone();
        let is_depleted = |rule: &Rule| {
            // less than a thousandth may be rounding
            let capacity = part_of(rule.whole(), untouched.share);
            rule.is_sliced() && !rule.rate().is_fixed() && untouched.level(rule, now) < capacity - capacity / 1000
        };
        self.limits().iter().filter(|(_, limit)| is_depleted(limit.rule())).map(|(name, _)| name.to_owned()).collect()
    }

    /// The most that all nodes may grant beyond a limit, in tokens. Infinite for `gossip`.
    #[must_use]
    pub fn bound(&self, rule: &Rule) -> f64 {
        let members = self.standing().members;
        match rule.spec().accuracy {
            _ if !self.config.clustered || rule.rate().is_fixed() => 0.0,
            Accuracy::Strict => 0.0,
            Accuracy::Bounded { .. } => {
                // `members` includes those that have just left, because their debt may still count
                policy::overdraft(rule, members) as f64 / 1e6 * f64::from(members)
            }
            Accuracy::Gossip => f64::INFINITY,
        }
    }

    /// The tally of each limit, and the bound of its rule in tokens. The bound is NaN for limits that are not
    /// configured.
    #[must_use]
    pub fn tallies(&self) -> Vec<(String, Tally, f64)> {
        let catalog = Arc::clone(&self.catalog.read());
        let mut sums = self.sums(&catalog);
        for shard in &self.shards {
            for tally in shard.0.lock().tallied() {
                if let Some(sum) = sums.get_mut(usize::from(tally)) {
                    sum.keys += 1;
                }
            }
        }
        let bound = |name: &str| catalog.limits.find(name).map_or(f64::NAN, |l| self.bound(l.rule()));
        let names = catalog.tally_names();
        names.iter().zip(sums).map(|(name, sum)| (name.clone(), sum, bound(name))).collect()
    }

    /// The tally of each limit without [`Tally::keys`]. Its cost does not grow with the number of keys.
    #[must_use]
    pub fn counts(&self) -> Vec<(String, Tally)> {
        let catalog = Arc::clone(&self.catalog.read());
        let sums = self.sums(&catalog);
        catalog.tally_names().iter().cloned().zip(sums).collect()
    }

    fn sums(&self, catalog: &Catalog) -> Vec<Tally> {
        let mut sums = vec![Tally::default(); catalog.tally_names().len()];
        for shard in &self.shards {
            for (sum, tally) in sums.iter_mut().zip(shard.0.lock().tallies.all()) {
                sum.allowed += tally.allowed;
                sum.granted = sum.granted.saturating_add(tally.granted);
                sum.would_deny += tally.would_deny;
                sum.overshoot = sum.overshoot.max(tally.overshoot);
                for (sum, denied) in sum.denied.iter_mut().zip(tally.denied) {
                    *sum += denied;
                }
            }
        }
        sums
    }

    /// The `n` busiest keys at this node, each with the demand at its last request.
    #[must_use]
    pub fn top(&self, by: TopBy, n: usize) -> Vec<TopKey> {
        self.top_at(by, n, None)
    }

    /// The same, but with the demand at `now` if that is given.
    #[must_use]
    pub fn top_at(&self, by: TopBy, n: usize, now: Option<Nanos>) -> Vec<TopKey> {
        let mut top = Vec::new();
        for shard in &self.shards {
            shard.0.lock().top(by, n, now, &mut top);
        }
        top.sort_by(|a, b| match by {
            TopBy::Granted => b.granted.cmp(&a.granted),
            TopBy::Denied => b.denied.cmp(&a.denied),
            TopBy::Demand => b.demand.total_cmp(&a.demand),
        });
        top.truncate(n);
        top
    }

    /// The peers as this node sees them.
    #[must_use]
    pub fn peers(&self, now: Nanos) -> Vec<PeerView> {
        self.links.lock().views(now)
    }

    /// How long each report of grants took until all peers had confirmed it, since the last call.
    #[must_use]
    pub fn take_converged(&self) -> Vec<Nanos> {
        std::mem::take(&mut self.links.lock().converged)
    }
}
