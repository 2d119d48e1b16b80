//! Decides requests, and finds the tokens that they lack.
//!
//! The [`Limiter`] decides from this node's slices alone. It locks only shards of the table, never the cluster.
//!
//! A *slice* is this node's part of a key's limit: a *share* of the limit, and the tokens in it. A key's *level* is the
//! tokens that are left of the whole limit, according to the grants that this node has heard of. When a slice runs
//! short, a *search* asks peers for *pieces* of their slices. A *recount* makes all slices anew when the members
//! change. A limit is *slow* if it takes a minute or more to refill. A *tally* is the statistics of one limit's
//! decisions. `docs/reference/glossary.md` has the other terms.
//!
//! | file | does |
//! | --- | --- |
//! | `check.rs`, `batch.rs`, `charge.rs` | one check, several checks together, and a charge |
//! | `decide.rs` | whether a request is granted |
//! | `metering.rs` | requests that are billed although no limit is enforced |
//! | `throttle.rs` | when a request for an empty bucket is denied without a search |
//! | `denial.rs` | whether a key's counts justify a denial |
//! | `early.rs` | when a bucket borrows although its slice has tokens |
//! | `response.rs`, `concurrency.rs` | what a decision tells the caller |
//! | `bans.rs`, `key_changes.rs` | turns a ban or the settings of a key into a record |
//! | `stores` | requests that a central store decides |
//! | `provisional` | requests that a node without a share decides |
//! | `queues`, `leases` | requests that wait; grants that the cluster remembers |
//! | `borrow.rs`, `lend.rs` | asking peers for tokens; giving and returning them |
//! | `refund.rs` | refunds and resets |
//! | `small_limits.rs` | which limits have fewer tokens than the cluster has nodes |
//!
//! The modules in the last four rows also use the peers, so the node calls them under the cluster's lock.

pub mod bans;
mod batch;
mod borrow;
mod charge;
mod check;
pub(crate) mod concurrency;
mod decide;
mod denial;
mod early;
pub mod key_changes;
pub(crate) mod leases;
pub(crate) mod lend;
mod metering;
pub mod pool;
pub(crate) mod provisional;
pub(crate) mod queues;
mod refund;
mod response;
mod small_limits;
mod stores;
#[cfg(test)]
pub(crate) mod tests;
mod throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

pub(crate) use self::borrow::Searcher;
pub use self::check::Attempt;
pub(crate) use self::check::{count, reserved};
pub(crate) use self::decide::needed;
pub(crate) use self::early::Spent;
pub(crate) use self::refund::{PendingRefund, Refunds};
pub(crate) use self::response::{banned, undecided};
pub(crate) use self::small_limits::SmallLimits;
pub use self::stores::memcached::SharedRequest;
pub use self::stores::redis::StoreResponse;
pub(crate) use self::stores::used_up::UsedUp;
use crate::cluster::summary::SharedSummary;
use crate::escrow::policy;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Accuracy, Rule};
use crate::model::time::{Instant, Nanos, Now};
use crate::table::{Entry, Table};

/// Decides requests from this node's slices.
#[derive(Debug)]
pub struct Limiter {
    table: Table,
    summary: SharedSummary,
    /// The keys for which a search at the peers has to begin.
    wanted: Mutex<Vec<KeyId>>,
    /// Whether `wanted` has keys. The caller reads this flag after each check, so it must be readable without a lock.
    has_wanted: AtomicBool,
    /// Whether the node has peers.
    clustered: bool,
    forget_after: Nanos,
    /// Whether requests are currently to be decided by a central store (Redis), instead of from this node's slices.
    store_decides: AtomicBool,
}

impl Limiter {
    pub(crate) fn new(table: Table, clustered: bool, forget_after: Nanos) -> Self {
        Self {
            table,
            summary: SharedSummary::new(clustered),
            wanted: Mutex::default(),
            has_wanted: AtomicBool::new(false),
            clustered,
            forget_after,
            store_decides: AtomicBool::new(false),
        }
    }

    #[inline(always)]
    pub(crate) const fn table(&self) -> &Table {
        &self.table
    }

    #[inline(always)]
    pub(crate) const fn summary(&self) -> &SharedSummary {
        &self.summary
    }

    /// Whether the node has peers.
    #[must_use]
    pub const fn is_clustered(&self) -> bool {
        self.clustered
    }

    /// The most tokens that all nodes together may grant beyond a limit. The bound is infinite under `gossip`.
    #[must_use]
    pub fn bound(&self, rule: &Rule) -> f64 {
        if !self.clustered || rule.rate().is_blocked_or_unlimited() {
            return 0.0;
        }
        match rule.spec().accuracy {
            Accuracy::Gossip => f64::INFINITY,
            _ => policy::overshoot_max(rule, self.summary.get().members).as_f64(),
        }
    }

    /// Whether a search at the peers has to begin.
    #[inline]
    pub(crate) fn needs_peers(&self) -> bool {
        self.has_wanted.load(Relaxed)
    }

    /// Takes the keys for which a search has to begin.
    fn take_wanted(&self) -> Vec<KeyId> {
        self.has_wanted.store(false, Relaxed);
        std::mem::take(&mut *self.wanted.lock())
    }

    /// If a bucket's level is clearly in debt, makes this node deny what the level can't cover, even if its slice
    /// holds tokens. `Entry::note_debt` has the threshold. Does nothing at a node without peers.
    pub(crate) fn note_debt(&self, entry: &mut Entry, now: Now) {
        if self.clustered {
            entry.note_debt(self.summary.get().members, now);
        }
    }

    /// Asks the peers for tokens if this node's slice is in debt, for example after a charge. Also notes a debt of the
    /// whole limit, see `note_debt`.
    ///
    /// No search is requested under a concurrency limit, while a search is running, or during the pause after one.
    pub(crate) fn cover_debt(&self, entry: &mut Entry, now: Now) {
        let is_in_debt = entry.rule().is_sliced() && !entry.slice().level(entry.rule(), now).covers(Amount::ZERO);
        // The level of a slow limit may only seem to be in debt, because peers' grants were applied late. So its debt
        // is only believed if the slice is in debt too.
        if is_in_debt || !entry.rule().is_slow() {
            self.note_debt(entry, now);
        }
        // a slice of a concurrency limit needs no search, because its debt ends when its leases end
        let needs_search = is_in_debt && !entry.rule().is_concurrency() && self.clustered;
        if needs_search && entry.search().may_begin(now.at) {
            self.request_search(entry, Amount::ZERO, now.at);
        }
    }

    /// Returns whether the key loses refill after a charge has `spent` tokens. If so, asks the peers for share, unless a
    /// search is running or has just ended.
    pub(crate) fn keep_refill(&self, entry: &mut Entry, spent: Spent, now: Now) -> bool {
        let summary = self.summary.of(entry.rule());
        let has_lenders = summary.members > 1 && !summary.is_closed && entry.rule().is_sliced();
        let levels = entry.levels(now);
        let is_losing = has_lenders && early::should_borrow(entry, levels, spent, summary, now.at);

        if is_losing && entry.search().may_begin(now.at) {
            self.request_search(entry, Amount::ZERO, now.at);
        }
        is_losing
    }

    /// Requests a search for `need` tokens at the peers. [`Searcher::begin_all`] begins it.
    ///
    /// If a search is running, the request joins it. Nothing is requested during the pause after a search that has left
    /// a request without tokens. If that search ended during a recount, its pause ends with the recount.
    fn request_search(&self, entry: &mut Entry, need: Amount, now: Instant) {
        let key = entry.key();
        let rule = Arc::clone(entry.rule());
        let search = entry.search_mut();
        if search.outcome().is_incomplete && !self.summary.of(&rule).is_recounting {
            search.forget_results();
        }
        if search.is_over(now) {
            return;
        }
        if search.request(need, rule, now) {
            self.wanted.lock().push(key);
            self.has_wanted.store(true, Relaxed);
        }
    }
}
