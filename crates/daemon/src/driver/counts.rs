//! The requests other than checks that read or change a count. While a store decides, they go there first.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use spillgate_core::decision::{Check, CheckError, Decision, LimitRef, Reason, Refunded};
use spillgate_core::internals::bans::Author;
use spillgate_core::internals::records::Record;
use spillgate_core::internals::store::{Settlement, StoreOp, StoreResult};
use spillgate_core::metering::{Import, UsageError};
use spillgate_core::node::{Addition, Node, RefundCall};
use spillgate_recording::Action;
use tokio::time::{Instant, sleep};

use super::Driver;

/// The most imported keys that wait for the store at once, so that checks still get their turn.
const IMPORTED_AT_ONCE: usize = 32;
/// How long an import waits for the peers' reports, and how often it looks. The reports of a crashed node never come.
const REPORTS_AWAITED: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Carries a request out at the node if its caller goes before the store has responded. Without a store, the request
/// would have been done by then.
struct Abandoned<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for Abandoned<F> {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|carry_out| carry_out());
    }
}

const fn request<'a>(limit: LimitRef<'a>, key: &'a str, cost: u64) -> Check<'a> {
    Check { limit, key, cost, priority: "normal" }
}

impl Driver {
    /// Charges a cost that is known only afterwards, in full. Returns the tokens that are left, which may be below zero.
    ///
    /// # Errors
    /// [`CheckError`]. Nothing was changed then.
    pub async fn charge(&self, limit: LimitRef<'_>, key: &str, cost: u64) -> Result<(Decision, i64), CheckError> {
        let plan = self.last_plan(limit, key, true);
        let limit = limit.or_plan(plan.as_deref());
        let check = &request(limit, key, cost);
        self.change(check, StoreOp::Charge, |stored| self.0.node.finish_charge(check, stored, self.now())).await
    }

    /// Takes the cost of a check that was `denied`, as [`Driver::charge`] does.
    ///
    /// # Errors
    /// [`CheckError`]. Nothing was changed then.
    pub async fn count_denied(&self, check: &Check<'_>, denied: &Decision) -> Result<Decision, CheckError> {
        let plan = self.last_plan(check.limit, check.key, true);
        let check = &Check { limit: check.limit.or_plan(plan.as_deref()), ..*check };
        let Some(reason) = denied.reason.filter(|reason| *reason != Reason::Banned) else {
            return self.0.node.count_denied(check, denied, self.now());
        };
        let finish = |stored| self.0.node.finish_denied(check, denied, stored, self.now());
        self.change(check, StoreOp::ChargeDenied(reason), finish).await
    }

    /// Gives tokens back.
    ///
    /// # Errors
    /// [`CheckError`].
    pub async fn refund(&self, limit: LimitRef<'_>, key: &str, cost: u64) -> Result<Refunded, CheckError> {
        self.refund_by(Node::refund, limit, key, cost).await
    }

    /// Like [`Driver::refund`], for a request with an idempotency key. See [`Node::refund_known`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub async fn refund_known(&self, limit: LimitRef<'_>, key: &str, cost: u64) -> Result<Refunded, CheckError> {
        self.refund_by(Node::refund_known, limit, key, cost).await
    }

    async fn refund_by(
        &self,
        call: RefundCall,
        limit: LimitRef<'_>,
        key: &str,
        cost: u64,
    ) -> Result<Refunded, CheckError> {
        let plan = self.last_plan(limit, key, true);
        let limit = limit.or_plan(plan.as_deref());
        let check = &request(limit, key, cost);
        let finish = |stored| {
            let refunded = self.0.node.finish_refund(call, check, stored, self.now())?;
            self.add_to_recordings(Action::Refund, check, None);
            self.pass_on(limit, key);
            Ok(refunded)
        };
        self.change(check, StoreOp::Refund, finish).await
    }

    /// Gives the key its whole capacity back, and [lifts its ban](Self::lift_ban): at this node at once, and at the peers
    /// as soon as they hear of it.
    ///
    /// # Errors
    /// [`CheckError`].
    pub async fn reset(&self, limit: LimitRef<'_>, key: &str, by: Author) -> Result<Refunded, CheckError> {
        let plan = self.last_plan(limit, key, true);
        let limit = limit.or_plan(plan.as_deref());
        let check = request(limit, key, 0);
        let finish = |stored| {
            let refunded = self.0.node.finish_reset(&check, stored, self.now())?;
            self.add_to_recordings(Action::Reset, &check, None);
            self.lift_ban(limit, key, by);
            self.pass_on(limit, key);
            Ok(refunded)
        };
        self.change(&check, StoreOp::Reset, finish).await
    }

    /// The state of a key in the store. `None` if the node's own counts apply.
    ///
    /// # Errors
    /// [`CheckError`].
    pub async fn stored_state(&self, limit: LimitRef<'_>, key: &str) -> Result<Option<StoreResult>, CheckError> {
        let plan = self.last_plan(limit, key, false);
        let limit = limit.or_plan(plan.as_deref());
        let Some(store) = self.active_store() else { return Ok(None) };
        if !self.0.node.store_has_all_counts() {
            return Ok(None);
        }
        store.carry_out(self, &request(limit, key, 0), StoreOp::Read).await
    }

    /// See [`spillgate_core::node::Metering::add`].
    ///
    /// # Errors
    /// [`UsageError`], with the index of its key.
    pub fn add_usage(&self, addition: &Addition<'_>) -> Result<(usize, Record), (Option<usize>, UsageError)> {
        let added = self.0.node.metering().add(addition, self.now(), &mut &*self.0);
        self.wake_after_decision();
        added
    }

    /// Whether the node shares its metered counts only through Redis, and has no peers.
    #[must_use]
    pub fn shares_only_store(&self) -> bool {
        self.0.node.store().is_some() && self.0.node.limiter().store_decides() && self.0.node.reset_stage().is_none()
    }

    /// Must precede an import of usage. A node without peers gets the keys' counts from the store. A node with
    /// peers waits until they have reported what the store has counted.
    ///
    /// An import adds what the node's count lacks. So a grant that the node heard of only afterwards would come on top of
    /// the import, although the store has it below.
    pub async fn before_import(&self, limit: &str, keys: &[Import<'_>]) {
        let stored = self.for_imports(limit, keys, StoreOp::ChargeLease, |_| {}).await;
        if self.0.node.summary().members <= 1 {
            return;
        }

        let compare = |(import, stored): &(&Import<'_>, u64)| {
            let own = self.0.node.metering().running(limit, import.key, import.plan, self.now());
            own.map_or(Ordering::Equal, |own| own.used.min(import.used).cmp(stored.min(&import.used)))
        };
        let mut apart: Vec<_> = stored.iter().map(|one| (one, compare(one))).filter(|(_, side)| side.is_ne()).collect();
        let deadline = Instant::now() + REPORTS_AWAITED;
        while !apart.is_empty() && Instant::now() < deadline {
            sleep(POLL_EVERY).await;
            // under traffic, the node's count passes the stored one without ever being equal to it
            apart.retain(|(one, side)| compare(one) == *side);
        }
    }

    /// Must follow an import of usage. Raises the counts in the store too.
    pub async fn after_import(&self, limit: &str, keys: &[Import<'_>]) {
        let Some(store) = self.0.node.store() else { return };
        self.for_imports(limit, keys, StoreOp::Read, |check| store.note_import(check, self.now())).await;
    }

    /// Passes each key with its imported usage to `first`, and then lets the store carry out `op` at no cost.
    /// Returns the keys for which the store has responded, each with its usage there.
    async fn for_imports<'a>(
        &self,
        limit: &str,
        keys: &'a [Import<'a>],
        op: StoreOp,
        first: impl Fn(&Check<'_>) + Copy,
    ) -> Vec<(&'a Import<'a>, u64)> {
        let mut stored = Vec::new();
        let Some(store) = self.active_store() else { return stored };

        for some in keys.chunks(IMPORTED_AT_ONCE) {
            let mut asked = Vec::new();
            for import in some.iter().filter(|import| import.used > 0) {
                asked.push(async move {
                    let limit = LimitRef::Named(limit).or_plan(import.plan.filter(|plan| !plan.is_empty()));
                    let last_plan = self.last_plan(limit, import.key, false);
                    let plan = if import.plan.is_none() { last_plan } else { None };
                    let check = request(limit.or_plan(plan.as_deref()), import.key, import.used);
                    first(&check);

                    // the import itself reports an invalid key, and the store hears later of what it misses now
                    let result = store.carry_out(self, &Check { cost: 0, ..check }, op).await.ok()??;
                    Some((import, result.used))
                });
            }
            stored.extend(join_all(asked).await.into_iter().flatten());
        }
        stored
    }

    /// The plan of the key's last check, if the store needs it.
    fn last_plan(&self, limit: LimitRef<'_>, key: &str, changes: bool) -> Option<Arc<str>> {
        self.active_store()?;
        self.0.node.limiter().last_plan(limit, key, changes, self.now())
    }

    /// Lets the store count each settlement that this node has to book, until dropped.
    pub async fn run_settlements(&self) {
        let mut settling = FuturesUnordered::new();
        loop {
            settling.extend(self.0.node.take_settlements().into_iter().map(|one| self.settle(one)));
            tokio::select! {
                () = self.0.has_settlements.notified() => {}
                Some(()) = settling.next() => {}
            }
        }
    }

    async fn settle(&self, settlement: Settlement) {
        let stored = match self.active_store() {
            Some(store) => store.carry_out(self, &settlement.check(), settlement.op).await.ok().flatten(),
            None => None,
        };
        self.0.node.finish_settlement(&settlement, stored, self.now(), &mut &*self.0);
        self.wake_after_decision();
    }

    /// Lets the store carry out a request, and passes its result to `finish`. The result is `None` if there is no
    /// store, or if it fails.
    async fn change<T>(
        &self,
        check: &Check<'_>,
        op: StoreOp,
        finish: impl Fn(Option<StoreResult>) -> Result<T, CheckError>,
    ) -> Result<T, CheckError> {
        let finish = |stored| {
            let done = finish(stored);
            self.wake_after_decision();
            done
        };
        let Some(store) = self.active_store() else { return finish(None) };
        let mut abandoned = Abandoned(Some(|| _ = finish(None)));
        let stored = self.unless_given_up(store.carry_out(self, check, op)).await.unwrap_or(Ok(None));
        abandoned.0 = None;
        finish(stored?)
    }

    /// Tells the peers and the waiting requests that a key has got tokens back.
    fn pass_on(&self, limit: LimitRef<'_>, key: &str) {
        self.send_changes();
        self.0.node.retry_key(limit, key, self.now(), &mut &*self.0);
        self.wake_after_decision();
    }
}
