//! The calls that decide requests, and that let them wait. [`crate::requests`] and `queues` do the work.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::cluster::Cluster;
use super::{Attempt, Node, Outbox};
use crate::gossip::replication::reset_stage;
use crate::model::decision::{Check, CheckError, Decision, LimitRef, Refunded, validate};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::queues::Queues;
use crate::requests::{PendingRefund, Searcher};

impl Node {
    /// Decides a request, and takes its tokens if it is granted.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    #[inline]
    pub fn check(&self, check: &Check<'_>, now: Now, attempt: Attempt) -> Result<Decision, CheckError> {
        self.limiter.check(check, now, attempt)
    }

    /// Takes `cost` tokens even if there are fewer, and returns what is left. A negative result means that the key is
    /// in debt. Then all its checks are denied, even those of cost 0, until refunds or refill have paid the debt.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn charge(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<(Decision, i64), CheckError> {
        self.limiter.charge(limit, key, cost, now)
    }

    /// Takes the cost of a check that was `denied`, as [`Self::charge`] does. Returns the denial, updated for the
    /// tokens that were taken.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn count_denied(&self, check: &Check<'_>, denied: &Decision, now: Now) -> Result<Decision, CheckError> {
        self.limiter.count_denied(check, denied, now)
    }

    /// Decides several requests, each by itself.
    ///
    /// # Errors
    /// Those of [`super::Limiter::validate`]. Nothing was changed then, unless the limits were replaced at that moment.
    pub fn check_each(&self, checks: &[Check<'_>], now: Now) -> Result<Vec<Decision>, (usize, CheckError)> {
        self.limiter.check_each(checks, now)
    }

    /// Decides several requests together: if one is denied, none takes tokens.
    ///
    /// `before` has the decisions of the last attempt. It is empty for a new batch. If that attempt was granted, only
    /// its dry runs that waited for peers are decided again.
    ///
    /// # Errors
    /// As for [`Node::check_each`].
    pub fn check_all(
        &self,
        checks: &[Check<'_>],
        now: Now,
        before: &[Decision],
    ) -> Result<Vec<Decision>, (usize, CheckError)> {
        self.limiter.check_all(checks, now, before)
    }

    /// Returns tokens to a key, at most up to its capacity. [`Self::flush`] should follow.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn refund(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<Refunded, CheckError> {
        self.refund_with(limit, key, cost, std::convert::identity, now)
    }

    /// Like [`Self::refund`], but refunds only tokens that this node knows to be used.
    ///
    /// An ordinary refund passes the rest on to peers, which may know of further grants. Here the result is the whole
    /// effect of the refund, which [`Self::note_done`] needs.
    ///
    /// # Errors
    /// [`CheckError`].
    #[doc(hidden)]
    pub fn refund_known(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<Refunded, CheckError> {
        self.refund_with(limit, key, cost, PendingRefund::without_uncounted, now)
    }

    /// Makes a refund. The part that this node can't complete goes through the function `rest`, and then to the peers.
    fn refund_with(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        cost: u64,
        rest: fn(PendingRefund) -> PendingRefund,
        now: Now,
    ) -> Result<Refunded, CheckError> {
        let mut cluster = self.limiter.is_clustered().then(|| self.lock());
        let (refunded, pending) =
            self.limiter.refund(limit, key, cost, cluster.as_ref().map(|cluster| &cluster.peers), now)?;
        if let Some(cluster) = cluster.as_deref_mut()
            && let Some(pending) = pending
        {
            cluster.refunds.add(rest(pending), &mut cluster.peers);
        }
        drop(cluster);

        // only the keys with settings, or with earlier ones, have parts
        if refunded.refunded > 0
            && self.records.counts().records > 0
            && let Some((_, rule)) = self.metered_count(limit, key, now)
        {
            self.note_drop_of_usage(&rule, key, Some(refunded.refunded), now);
        }
        Ok(refunded)
    }

    /// Fills a key to its whole capacity. The peers follow when they hear of it. Under a concurrency limit, that
    /// releases the key's leases. [`Self::flush`] should follow.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn reset(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<Refunded, CheckError> {
        validate(key, 0)?;
        let rule = self.table().catalog().rule(limit, key, now)?.into_owned();
        if rule.is_concurrency() {
            let slots = self.key_id(limit, key).of_slots();
            return Ok(self.lock().with_leases(&self.limiter, |leases, cx| leases.release_all(cx, slots, &rule, now)));
        }
        let refunded = self.limiter.reset(limit, key, self.reset_stage(), now)?;
        self.note_reset(limit, key, now);
        Ok(refunded)
    }

    /// Notes in the leases and the parts of a metered key that it has just been reset. [`Self::reset`] does that itself, but
    /// this call must follow a reset that a central store has made.
    pub(super) fn note_reset(&self, limit: LimitRef<'_>, key: &str, now: Now) {
        if let Some((count, rule)) = self.metered_count(limit, key, now) {
            self.lock().with_leases(&self.limiter, |leases, cx| leases.note_reset(cx, rule.limit(), key, count, now));
            self.note_drop_of_usage(&rule, key, None, now);
        }
    }

    /// The count and the rule that a refund or a reset of `key` is about. `None` unless it is metered.
    fn metered_count(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Option<(KeyId, Arc<Rule>)> {
        let last_plan = self.table().last_plan(limit, key, true, now);
        let limit = limit.or_plan(last_plan.as_deref());
        let rule = self.table().catalog().rule(limit, key, now).ok()?.into_owned();
        rule.is_metered().then(|| (self.key_id(limit, key), rule))
    }

    /// The length of the stages in which the node forgets a reset. `None` for a node without peers, which need not
    /// remember resets.
    ///
    /// A node remembers a reset for some time, so that it can ignore older grants that arrive late. The module `reset`
    /// explains the stages.
    #[must_use]
    #[doc(hidden)]
    pub fn reset_stage(&self) -> Option<Nanos> {
        self.limiter.is_clustered().then(|| reset_stage(&self.lock().peers))
    }

    /// Whether a request lacks tokens that peers may have. The caller must then call [`Self::ask_peers`] at once.
    #[must_use]
    #[inline]
    pub fn needs_peers(&self) -> bool {
        self.limiter.needs_peers()
    }

    /// Asks peers for the tokens that requests here lack.
    pub fn ask_peers(&self, now: Now, outbox: &mut impl Outbox) {
        let mut guard = self.lock();
        let cluster = &mut *guard;
        let mut searcher = Searcher::new(&mut cluster.peers, &cluster.replication);
        let without_peer = searcher.begin_all(&self.limiter, &mut cluster.small_limits, now);
        // without a peer to ask, the requests can be decided now
        cluster.queues.wake(without_peer);
        let outcomes = cluster.serve(&self.limiter, now);
        cluster.send(true, now, outbox);
        self.unlock(guard, outcomes, outbox);
    }

    /// Lets a request that was just `denied` wait until it is granted. Requests for a key are served in order of
    /// arrival.
    ///
    /// The request waits for at most `wait` or the `confirm_wait` of its limits. Then [`Outbox::answer`] receives the
    /// decisions with `ticket`. Each `ticket` must be greater than those before.
    ///
    /// Returns false if waiting is useless. `denied` is then the final result.
    pub fn wait(&self, ticket: u64, checks: &[Check<'_>], denied: &[Decision], wait: Nanos, now: Now) -> bool {
        let mut cluster = self.lock();
        let is_added =
            cluster.with_queues(&self.limiter, |queues, _, cx| queues.add(cx, ticket, checks, denied, wait, now));
        self.note_next_due(&cluster);
        is_added
    }

    /// Removes a request whose caller has gone. Returns its last decisions, unless it has been answered.
    pub fn cancel(&self, ticket: u64) -> Option<Vec<Decision>> {
        let mut cluster = self.lock();
        let decisions = cluster.queues.cancel(self.table(), ticket);
        self.note_next_due(&cluster);
        decisions
    }

    /// Counts a request whose caller gave up while the node asked its peers, and so has not seen the `decisions`.
    ///
    /// Gateways and clients let such a request pass. So its tokens are taken even if it was denied, unless the node was
    /// unavailable.
    ///
    /// # Errors
    /// [`CheckError`], if a limit has been removed meanwhile.
    #[doc(hidden)]
    pub fn count_abandoned(&self, checks: &[Check<'_>], decisions: &[Decision], now: Now) -> Result<(), CheckError> {
        self.limiter.count_abandoned(checks, decisions, now)
    }

    /// When [`Self::retry_due`] is to be called next. Any call but a check may change that time.
    #[must_use]
    pub fn next_due(&self) -> Option<Instant> {
        let due = Instant::after_start(Nanos(self.next_due.load(Relaxed)));
        (due < Instant::NEVER).then_some(due)
    }

    pub(super) fn note_next_due(&self, cluster: &Cluster) {
        self.next_due.store(cluster.queues.next_due().unwrap_or(Instant::NEVER).since_start().0, Relaxed);
    }

    /// Sets by how much the caller's timer for [`Self::next_due`] may be late without wasting refill. The default is
    /// zero.
    ///
    /// If the timer is late by no more than `slack`, a request that waits for a bucket is decided as if it had been on
    /// time.
    #[doc(hidden)]
    pub fn set_timer_slack(&self, slack: Nanos) {
        self.lock().queues.set_timer_slack(slack);
    }

    /// Retries the requests that are due.
    pub fn retry_due(&self, now: Now, outbox: &mut impl Outbox) {
        if self.next_due().is_some_and(|due| due <= now.at) {
            self.retry(now, outbox, |queues| queues.wake_due(now.at));
        }
    }

    /// Retries all waiting requests.
    #[doc(hidden)]
    pub fn retry_all(&self, now: Now, outbox: &mut impl Outbox) {
        self.retry(now, outbox, Queues::wake_all);
    }

    /// Retries the requests that wait for a key, after a refund or a reset.
    #[doc(hidden)]
    pub fn retry_key(&self, limit: LimitRef<'_>, key: &str, now: Now, outbox: &mut impl Outbox) {
        self.retry(now, outbox, |queues| queues.wake([self.key_id(limit, key)]));
    }

    fn retry(&self, now: Now, outbox: &mut impl Outbox, wake: impl FnOnce(&mut Queues)) {
        let mut cluster = self.lock();
        wake(&mut cluster.queues);
        let had_queues = cluster.queues.has_queues();
        let outcomes = cluster.serve(&self.limiter, now);
        // Only queues and leases produce messages here. Retrying a request that is in no queue produces none.
        let may_have_messages = had_queues || cluster.queues.has_queues() || cluster.leases.has_batch();
        if may_have_messages {
            cluster.send(true, now, outbox);
        }
        self.unlock(cluster, outcomes, outbox);
    }

    /// Responds to all waiting requests with their last decisions.
    pub fn answer_all(&self, outbox: &mut impl Outbox) {
        let mut cluster = self.lock();
        let answers = cluster.queues.cancel_all(self.table());
        self.note_next_due(&cluster);
        drop(cluster);
        for (ticket, decisions) in answers {
            outbox.answer(ticket, decisions);
        }
    }
}
