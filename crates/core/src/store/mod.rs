//! What a node and a central store (Redis) exchange about a key while the store decides.
//!
//! The store decides either always, or only while the node is cut off from its cluster (fallback mode), see [`When`].
//!
//! The store counts for all nodes that use it. Every request that reads or changes a count is a [`StoreQuery`]. The
//! store carries it out first, and the node then makes the same change to its own counts. The node takes the tokens
//! that the store grants from its own slice. That may overdraw the slice, because the peers' slices keep their tokens.
//!
//! While the store is unreachable, the node decides by itself. It then owes the store those changes, and the next
//! query for the key carries them ([`StoreQuery::owed`], [`StoreQuery::reset`]). Each query also has the usage that the
//! node knows of, in case the store has missed or lost some ([`StoreQuery::known`], [`Compare`]). An [`Agreement`]
//! removes any difference that remains.
//!
//! # Terms
//!
//! | term | meaning |
//! | --- | --- |
//! | account | What a node owes the store for one key, and what the store last said about the key. |
//! | episode | The time for which the accounts are valid. See [`Episode::number`]. |
//! | server | A number that stands for the store between two possible losses of writes. See [`Episode::server`]. |
//! | receipt | A sum of one node's changes to a key that both sides keep, to detect lost writes. See [`Receipt`]. |
//! | import | An administrator's request that raises a metered key's usage to a given number. |
//! | handover | Refunds and resets that a stopping process still owes the store. See [`Handover`]. |
//!
//! [`crate::node::Store`] has the calls. `account` has the state of one key, and `connection` that of the whole node.
//!
//! Memcached needs none of this, but only a [`SharedCount`] for each key.

mod account;
mod connection;
mod load;
mod shared_usage;
mod usage;
mod value;
mod windows;

use std::sync::Arc;

pub(crate) use self::account::{Account, KeyCounts, Unreported, receipt_part};
pub use self::connection::{Changes, Decider, Heartbeat, Presences, StoreStatus, Switches, When};
pub(crate) use self::connection::{Connection, Scan, Surroundings};
pub use self::load::{Load, queries_in_time};
pub use self::usage::{PARTS, StoreLapse, StoreUsage};
pub use self::value::{SharedCount, ValueError};
pub use crate::cluster::stored::Handover;
use crate::crdt::Counted;
use crate::crdt::lease_state::LeaseId;
use crate::model::algorithm::Gauge;
use crate::model::decision::{Check, Decision, LimitRef, Reason};
use crate::model::key::KeyId;
use crate::model::limit::{Origin, Period, Rule};
use crate::model::time::{Instant, Nanos, Now};

/// The time between two heartbeats while the store is up.
pub const BEAT_EVERY: Nanos = Nanos::from_millis(250);
/// The time between two heartbeats while the store is not known to be up.
pub const PROBE_EVERY: Nanos = Nanos::from_millis(50);
/// The time between two calls of [`crate::node::Store::tick`].
pub const TICK_EVERY: Nanos = Nanos::from_millis(50);
/// A peer reports a refund or a reset within this time.
pub const REPORTED_WITHIN: Nanos = Nanos::from_millis(250);

/// What a request does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOp {
    /// Takes the cost if there are enough tokens.
    Check,
    /// Decides a check of a batch that is denied anyway, and takes nothing.
    Try,
    /// Takes the cost even if there are fewer tokens.
    Charge,
    /// Like [`Self::Charge`], for a check that was denied for this reason.
    ChargeDenied(Reason),
    /// Like [`Self::Charge`], for what a lease has cost beyond its estimate. The node counts it when it books the
    /// settlement.
    ChargeLease,
    /// Gives the cost back, at most the tokens that are used.
    Refund,
    /// Like [`Self::Refund`], for a lease. Nothing is refunded into a later window, or after a reset.
    RefundLease {
        /// The part of the window in which the lease was granted.
        part: u64,
        /// The wall clock at the grant, in milliseconds since the Unix epoch.
        granted: u64,
    },
    /// Gives the whole capacity back.
    Reset,
    /// Changes nothing, and does not count as a request.
    Read,
}

impl StoreOp {
    /// Whether the operation may take tokens.
    #[must_use]
    pub const fn takes(self) -> bool {
        matches!(self, Self::Check | Self::Charge | Self::ChargeDenied(_) | Self::ChargeLease)
    }

    /// Whether the operation may give tokens back.
    #[must_use]
    pub const fn lowers(self) -> bool {
        matches!(self, Self::Refund | Self::RefundLease { .. } | Self::Reset)
    }
}

/// What the store does with the usage that a node knows of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    /// The store ignores the usage, because it may include tokens that other nodes are about to sync.
    Never,
    /// The store adopts the usage if it has no state for the key.
    ///
    /// If the store finds that the key of a slow limit was deleted, it restores or raises its count instead.
    IfMissing,
    /// The store raises its count to the usage, if the count is lower.
    Raise,
    /// The store has lost its data, and the usage comes from the store's own last response to this node.
    ///
    /// Of the responses that the nodes send back, the store takes the newest. It adds what the nodes have synced
    /// since the loss. A response from after the loss only raises the count.
    Restore,
    /// The store replaces its count with the usage, even if that is lower. The nodes have decided by themselves for a
    /// time, and may have refunded tokens.
    ///
    /// If the key was used in the store within the last [`StoreQuery::age`], the store only raises its count.
    Replace,
}

/// Whether the store replaces its own count of a key with the cluster's.
///
/// This repairs any difference between the two, whatever its cause. It applies only to limits that take a minute or
/// more to refill, and only once the key has not changed for two seconds.
///
/// The store may have tokens that the cluster can't know of. They may come from an earlier cluster, from nodes outside
/// the cluster or cut off from it, or from a key that the nodes have evicted. So the store notes with each count which
/// cluster knows all its tokens, and lowers the count only for that cluster.
///
/// The store makes that note when it creates the count, or finds it no higher than the cluster's. It drops the note
/// when another cluster or a cut-off node raises the count, and when a node evicts keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Agreement {
    /// The store keeps its count. The cluster may never hear of the tokens that this query adds.
    #[default]
    Never,
    /// The store keeps its count for now, because some node may have yet to sync its changes.
    Later,
    /// The store takes the cluster's count.
    Now,
}

/// What a node knows about the store for all keys alike.
///
/// This includes the current episode, whether the store is catching up or has lost data, and when it last answered a
/// heartbeat. Each query carries a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Episode {
    /// Identifies the episode. When it changes, the node begins new accounts.
    ///
    /// What the old accounts owed then no longer matters, because the store gets the cluster's totals instead.
    pub number: u32,
    /// Identifies the round of comparisons. The store compares its count of each key with the node's once in each
    /// round.
    pub round: u32,
    /// Whether the store is just back, and the nodes are still syncing what they did without it.
    pub is_catching_up: bool,
    /// Whether the first comparison of a key is [`Compare::Replace`]. That is so in fallback mode, once the node has
    /// had its cluster's counts.
    pub replaces: bool,
    /// In fallback mode, whether a key's first query has only the cluster's total, and no owed tokens. The node hears
    /// all other users of the store, whose totals include those tokens. The sum would count them twice.
    pub sends_totals: bool,
    /// Whether the round has begun because the store has lost its data.
    pub restores: bool,
    /// A number that grows each time the store may have lost its last writes, for example in a failover. 0 until the
    /// store has responded.
    pub server: u32,
    /// The [`Self::server`] since which the store has kept its data. Receipts with a lower number are void.
    pub first_server: u32,
    /// The node knows all refunds and resets that its peers have made before this instant.
    pub heard: Option<Instant>,
    /// When the store last answered a heartbeat.
    pub heartbeat: Option<Instant>,
    /// The length of the stages in which the node forgets a reset. `None` for a node without peers.
    pub reset_stage: Option<Nanos>,
    /// Whether the store replaces its counts with the cluster's.
    pub agreement: Agreement,
    /// Identifies the node's cluster. It is the wall-clock time at which that began.
    pub cluster: u64,
    /// See [`Presences::evicted`].
    pub evicted: Nanos,
    /// When the store last responded to a heartbeat before its last outage, by its own clock.
    pub outage: Nanos,
}

impl Episode {
    /// Whether the reset with this mark was made so recently that the peers have not been able to report it.
    pub(crate) fn is_unreported_reset(&self, mark: u64, now: Now) -> bool {
        is_made_after(mark, self.heard, now)
    }

    /// Whether the store may have missed the reset with this mark.
    fn may_lack_reset(&self, mark: u64, now: Now) -> bool {
        is_made_after(mark, if self.replaces { self.heard } else { self.heartbeat }, now)
    }
}

/// Whether the reset with this mark was made after that instant.
fn is_made_after(mark: u64, instant: Option<Instant>, now: Now) -> bool {
    instant.is_some_and(|instant| Nanos::from_millis(mark) > Nanos(now.wall).since(now.at.since(instant)))
}

/// The sum of all changes that one node has made to a key in the store.
///
/// The node and the store each keep this sum. After a failover, the difference between the two shows what the new
/// server has missed, or has counted without a response. The store then corrects its count by that difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// Identifies the receipt. A node begins a new one in each period, after it has dropped the key's entry, and when
    /// the store's copy has expired.
    pub id: u64,
    /// The [`Episode::server`] that the query is meant for.
    pub server: u32,
    /// The sum in the store's last response. `None` if the store must repeat nothing, as after a loss of all data.
    pub sum: Option<i64>,
}

/// What a central store needs to carry out a request.
#[derive(Clone, Debug)]
pub struct StoreQuery {
    /// Hash of limit and key.
    pub key: KeyId,
    /// The key's rule.
    pub rule: Arc<Rule>,
    /// What to do.
    pub op: StoreOp,
    /// The tokens to take or to give back.
    pub cost: u64,
    /// The tokens that must remain after a grant.
    pub reserved: u64,
    /// The usage that this node knows of, without [`Self::owed`] and without the imports in [`Self::least`].
    pub known: StoreUsage,
    /// What to do with [`Self::known`].
    pub compare: Compare,
    /// Whether the store takes [`Self::known`] in place of its own count.
    pub agreement: Agreement,
    /// The age of [`Self::known`], if it comes from the peers. The store ignores a usage that is older than the key's
    /// last refund or reset.
    pub age: Option<Nanos>,
    /// If [`Self::known`] comes from the store itself, the [`StoreReply::wall`] of that response. Otherwise 0.
    /// It is also 0 if the store had nothing of the key.
    pub answered: u64,
    /// Tokens granted here that the store has not counted. Negative if more were refunded.
    pub owed: i64,
    /// Like [`Self::owed`], but with the tokens that earlier queries carry, and that have no response yet.
    pub(crate) uncounted: i64,
    /// The mark of a reset that the store may have missed, or 0.
    ///
    /// A *mark* identifies a reset. It is about the wall-clock time of the reset, in milliseconds since the Unix epoch.
    pub reset: u64,
    /// The usage to which the store has to raise its count because of an import. 0 if the store has heard of all
    /// imports.
    ///
    /// It is the imported usage plus what this node has counted since, and includes [`Self::owed`].
    pub least: u64,
    /// The most tokens that the store adds to reach [`Self::least`], if there is such a bound.
    pub most_added: Option<u64>,
    /// The account's imported usage when the query was made. If that is unchanged when the response arrives, the store
    /// has all imports.
    pub(crate) imported: Option<u64>,
    /// The [`Rule::count_tag`] of each count that the node has merged into this one. The store deletes these counts.
    pub merged: Vec<u64>,
    /// The key's periods whose usage this node lists apart from the running period, after a change of the key's
    /// calendar.
    ///
    /// The store must not carry the usage of these periods over into the running period.
    pub resting: Vec<Period>,
    /// For [`StoreOp::Reset`], the lowest mark that the reset may get. Otherwise the mark in the store's last response.
    pub mark: u64,
    /// `None` if the store keeps no receipt for the key.
    pub receipt: Option<Receipt>,
    /// If the receipt is that of an earlier process of this node, what that process has left to sync.
    pub inherited: Option<Handover>,
    /// The id of the account that the query belongs to. `None` if the key has no entry.
    pub(crate) account: Option<u64>,
    /// The episode in which the query was made.
    pub episode: Episode,
}

impl StoreQuery {
    /// A query of no cost, about a key of which the node knows no usage.
    pub(crate) fn of_unused_key(key: KeyId, rule: Arc<Rule>, op: StoreOp, episode: Episode, now: Now) -> Self {
        Self {
            key,
            known: StoreUsage::of(&Gauge::full(&rule, rule.whole(), now), &rule, now),
            rule,
            op,
            cost: 0,
            reserved: 0,
            compare: if episode.replaces && !episode.is_catching_up { Compare::Replace } else { Compare::Never },
            agreement: Agreement::Never,
            age: episode.heard.map(|heard| now.at.since(heard)),
            answered: 0,
            owed: 0,
            uncounted: 0,
            reset: 0,
            least: 0,
            most_added: None,
            imported: None,
            merged: Vec::new(),
            resting: Vec::new(),
            mark: if op == StoreOp::Reset { now.wall_millis() + 1 } else { 0 },
            receipt: None,
            inherited: None,
            account: None,
            episode,
        }
    }
}

/// A central store's response to one request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StoreReply {
    /// For a check, whether there are enough tokens. Otherwise true.
    pub granted: bool,
    /// The tokens that the request has taken. Negative if it has given tokens back.
    pub taken: i64,
    /// The usage after the request.
    pub used: StoreUsage,
    /// For a bucket that a lower rate has left in debt, the part of the usage that will lapse.
    pub lapse: Option<StoreLapse>,
    /// The mark of the key's last reset, or 0.
    pub mark: u64,
    /// See [`Receipt::sum`].
    pub receipt: i64,
    /// For how long the store keeps the receipt.
    pub receipt_life: Nanos,
    /// The store's wall clock, in nanoseconds since the Unix epoch. The store numbers its windows by this clock.
    pub wall: u64,
    /// Whether the node has made this response itself, see [`crate::node::Store::predict_denial`].
    pub is_predicted: bool,
}

impl StoreReply {
    /// The usage without the tokens that will lapse. A node must not bring those back when the store has dropped them.
    pub(crate) fn lasting(&self) -> StoreUsage {
        match (self.used, self.lapse) {
            (StoreUsage::Bucket(used), Some(lapse)) => StoreUsage::Bucket((used - lapse.tokens.as_f64()).max(0.0)),
            (used, _) => used,
        }
    }
}

/// The state of a key in the store, after a request other than a check.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StoreResult {
    /// The state in the form of a decision.
    pub decision: Decision,
    /// The tokens that are left. Negative if the key has used more than its capacity.
    pub level: f64,
    /// The tokens that are used. For an unlimited key, the other fields don't show this.
    pub used: u64,
    /// The tokens that the request has given back.
    pub refunded: u64,
    /// Set if a refund may be incomplete. The caller then waits for [`REPORTED_WITHIN`], and calls
    /// [`crate::node::Store::resolve_doubt`].
    pub doubt: Option<Doubt>,
    /// The store's wall clock, see [`StoreReply::wall`].
    pub wall: u64,
}

/// A refund for which the store has given back less than was asked, although the node knows of more used tokens.
///
/// Either the store lacks those tokens, or a peer has just refunded them. The peers' next reports show which is the
/// case. The fields describe the key at this node at the time of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub(crate) key: KeyId,
    pub(crate) cost: u64,
    pub(crate) used: u64,
    /// The sum of all refunds that the node knows of.
    pub(crate) refunded: u64,
    /// The mark of the last reset.
    pub(crate) mark: u64,
}

/// The difference between a lease's cost and its estimate. The store has to count it before the node books it.
#[derive(Clone, Debug)]
pub struct Settlement {
    /// The lease.
    pub lease: LeaseId,
    /// The key's rule.
    pub rule: Arc<Rule>,
    /// The key's text.
    pub key: Arc<str>,
    /// [`StoreOp::ChargeLease`] or [`StoreOp::RefundLease`].
    pub op: StoreOp,
    /// The tokens to charge or to refund.
    pub cost: u64,
    /// The amount that will be booked in the lease's state.
    pub(crate) unbooked: Counted,
}

/// The limit that a request has to name to get `rule`.
#[must_use]
pub fn limit_of(rule: &Arc<Rule>) -> LimitRef<'_> {
    match rule.origin() {
        Origin::Inline => LimitRef::Inline(rule),
        _ => LimitRef::Named(rule.limit()).or_plan(rule.asked_plan().map(|plan| &**plan)),
    }
}

impl Settlement {
    /// The key and the cost with which the store carries out [`Self::op`].
    #[must_use]
    pub fn check(&self) -> Check<'_> {
        Check { limit: limit_of(&self.rule), key: &self.key, cost: self.cost, priority: "normal" }
    }
}

/// Whether a check or a batch with these replies is denied. A limit that is not enforced denies nothing.
#[must_use]
pub fn is_denied(queries: &[StoreQuery], replies: &[StoreReply]) -> bool {
    queries.iter().zip(replies).any(|(query, reply)| {
        let is_denied = !reply.granted && query.rule.spec().enforce;
        is_denied || query.op == StoreOp::Try
    })
}
