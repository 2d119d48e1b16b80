//! What the driver needs of a store that can decide in the node's place.

use std::pin::Pin;

use spillgate_core::decision::{Check, CheckError, Decision};
use spillgate_core::internals::store::{StoreOp, StoreResult};
use spillgate_core::node::Attempt;

use super::{BatchError, Driver};

/// The decisions on checks, in the same order. `None` means that the node must decide that check.
pub type StoreDecisions = Result<Vec<Option<Decision>>, BatchError>;

/// A response of the store that has yet to come.
pub type StoreFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A store that can decide in the node's place: Redis or Memcached.
pub trait CentralStore: Send + Sync {
    /// Decides `checks`, each by itself or, with `all`, all or none. Takes the tokens that it grants. `attempts` says
    /// for each check whether it was tried before.
    fn decide<'a>(
        &'a self,
        driver: &'a Driver,
        checks: &'a [Check<'a>],
        attempts: &'a [Attempt],
        all: bool,
    ) -> StoreFuture<'a, StoreDecisions>;

    /// Carries out a request other than a check, with the key and the cost of `check`. Makes the same change to the
    /// node's counts, unless it is a refund. `None` means that the node must carry the request out.
    fn carry_out<'a>(
        &'a self,
        _driver: &'a Driver,
        _check: &'a Check<'a>,
        _op: StoreOp,
    ) -> StoreFuture<'a, Result<Option<StoreResult>, CheckError>> {
        Box::pin(async { Ok(None) })
    }

    /// Notes that the node is about to decide `check` without asking the store. The node must report the grant later.
    fn note_skipped(&self, _driver: &Driver, _check: &Check<'_>) {}

    /// Whether it can serve more requests in time than it has already.
    fn has_room(&self) -> bool {
        true
    }

    /// Notes that requests of a connection can't begin until earlier ones have ended.
    fn note_held_up(&self) {}

    /// Whether the count of `check` may be in the store. A request for any other count waits in the node's queues.
    fn keeps(&self, _driver: &Driver, _check: &Check<'_>) -> bool {
        true
    }
}

impl Driver {
    /// Calls [`CentralStore::note_held_up`] if the store decides.
    pub fn note_held_up(&self) {
        if let Some(store) = self.active_store() {
            store.note_held_up();
        }
    }

    /// Calls [`CentralStore::decide`]. A node that [gives up](Self::give_up_store) decides the checks itself.
    pub(super) async fn ask_store(
        &self,
        store: &dyn CentralStore,
        checks: &[Check<'_>],
        attempts: &[Attempt],
        all: bool,
    ) -> StoreDecisions {
        self.unless_given_up(store.decide(self, checks, attempts, all)).await.unwrap_or_else(|| {
            checks.iter().for_each(|check| store.note_skipped(self, check));
            Ok(vec![None; checks.len()])
        })
    }

    /// Lets the node `decide` if it has just started and still awaits its store. Returns `None` otherwise.
    ///
    /// The store can't come up meanwhile. That would end the suspension of a node without a cluster, and the node would
    /// grant tokens that the store grants too.
    pub(super) fn decide_early<T>(&self, checks: &[Check<'_>], decide: impl FnOnce() -> T) -> Option<T> {
        let store = self.active_store()?;
        // spares a running node the lock
        if !self.store_status().is_awaited {
            return None;
        }

        let _early_checks = self.0.early_checks.lock();
        if !self.store_status().is_awaited {
            return None;
        }

        for check in checks {
            store.note_skipped(self, check);
        }
        Some(decide())
    }

    /// Runs `change`, which may end a starting node's wait for its store, while the node decides no early check.
    pub fn between_early_checks<T>(&self, change: impl FnOnce() -> T) -> T {
        let _early_checks = self.0.early_checks.lock();
        change()
    }
}
