//! Holds the responses to requests that wait for tokens. The node keeps these requests and decides them again by
//! itself. A store is asked again at intervals.
//!
//! | call | decides |
//! | --- | --- |
//! | [`Driver::check_locally`] | one check, without waiting and without a central store |
//! | [`Driver::check_one`] | one check |
//! | [`Driver::check_all`] | several checks, all or none |
//! | [`Driver::check_each`], [`Driver::decide_each`] | several checks, each by itself. The second can be cancelled |
//!
//! All waiting happens in `hold`.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use spillgate_core::decision::{Check, CheckError, Decision};
use spillgate_core::internals::deadlines::{PAUSE_MAX, hold_time, next};
use spillgate_core::limit::CONFIRM_WAIT_MAX;
use spillgate_core::node::Attempt;
use spillgate_core::time::{Instant, Nanos};
use tokio::sync::oneshot;

use super::outcomes::OpenRequest;
use super::stopping::{cut_short, is_undecided};
use super::{BatchError, Driver};

/// A caller that leaves after this time has run into its timeout. The shortest usual timeout is Envoy's default of 20 ms.
/// A caller that closes its sending half sooner may still read the response.
pub const TIMEOUT_MIN: Nanos = Nanos::from_millis(15);

/// A request that has no decision yet, or may be decided again.
#[derive(Clone, Debug)]
pub struct Held<'a> {
    /// The request.
    pub check: Check<'a>,
    /// How long the response may be held. If the limit's `confirm_wait` is longer, that applies.
    pub wait: Nanos,
    /// The last decision, or `None` before the first.
    pub outcome: Option<Result<Decision, CheckError>>,
}

/// Whether a denied request may still be granted while its response is held.
#[must_use]
pub fn worth_holding(decision: &Decision, wait: Nanos) -> bool {
    decision.reason.is_some() && hold_time(decision, wait) > Nanos::ZERO
}

/// Keeps a request whose caller has `waited` already from taking longer in all than any request under its limit may.
pub fn shorten_wait(decision: &mut Decision, waited: Nanos) {
    let longest = decision.confirm_wait.max(CONFIRM_WAIT_MAX);
    decision.confirm_wait = decision.confirm_wait.min(longest.since(waited));
}

/// Removes a request from the node when its caller no longer waits.
struct Waiting<'a> {
    driver: &'a Driver,
    ticket: u64,
    checks: &'a [Check<'a>],
    /// If the caller leaves after this instant, the request is [counted](Driver::count_abandoned).
    counted_from: Instant,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.driver.0.waiting.lock().remove(&self.ticket).is_some() {
            let has_timed_out = self.driver.now().at >= self.counted_from && !self.driver.0.closing.load(Relaxed);
            if let Some(decisions) = self.driver.0.node.cancel(self.ticket)
                && has_timed_out
            {
                self.driver.count_abandoned(self.checks, &decisions);
            }
            self.driver.wake_if_urgent();
        }
    }
}

/// Whether a caller has asked to wait for any of its checks. If such a caller leaves, it no longer wants the tokens. Any
/// other caller leaves because of its timeout, and lets the request pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    Waits,
    TimesOut,
}

impl Caller {
    fn of(longest_wait: Nanos) -> Self {
        if longest_wait > Nanos::ZERO { Self::Waits } else { Self::TimesOut }
    }
}

/// How a denied request waits.
#[derive(Clone, Copy)]
struct Terms {
    /// When the request came.
    start: Instant,
    /// How long its caller has asked to wait.
    wait: Nanos,
    caller: Caller,
    /// Whether its checks are a batch that is granted as a whole. Otherwise it has one check.
    is_batch: bool,
}

impl Driver {
    /// See [`spillgate_core::node::Node::count_abandoned`].
    pub fn count_abandoned(&self, checks: &[Check<'_>], decisions: &[Decision]) {
        // a limit that has been removed meanwhile has no count
        let _ = self.0.node.count_abandoned(checks, decisions, self.now());
        self.wake_after_decision();
    }

    /// Decides a check, and holds the response for up to the limit's `confirm_wait`, or up to `wait` if that is longer.
    /// `decided` is this node's own decision, if it has just made one.
    ///
    /// # Errors
    /// [`CheckError`]. Nothing was changed then.
    pub async fn check_one(
        &self,
        check: &Check<'_>,
        wait: Nanos,
        decided: Option<Decision>,
    ) -> Result<Decision, CheckError> {
        let start = self.now().at;
        let decision = match decided {
            Some(decision) => decision,
            None => self.decide(check, Attempt::First).await?,
        };
        self.await_final(check, decision, Terms { start, wait, caller: Caller::of(wait), is_batch: false }).await
    }

    /// Returns the final decision for a check that has got a `first` one.
    async fn await_final(&self, check: &Check<'_>, first: Decision, terms: Terms) -> Result<Decision, CheckError> {
        if !worth_holding(&first, terms.wait) {
            return Ok(first);
        }

        let decisions = self.hold(std::slice::from_ref(check), vec![first], terms).await.map_err(|e| e.error)?;
        Ok(decisions.first().copied().unwrap_or(first))
    }

    /// Holds the response to a request that has just been denied, until it is granted or its time is up.
    async fn hold(
        &self,
        checks: &[Check<'_>],
        mut decisions: Vec<Decision>,
        terms: Terms,
    ) -> Result<Vec<Decision>, BatchError> {
        let _hidden = (terms.wait > Nanos::ZERO).then(|| self.0.node.table().hide_denials(checks, &decisions));
        let lacking = checks.iter().zip(&decisions).filter(|(_, decision)| decision.reason.is_some());
        let seat = self.seat(lacking.map(|(check, _)| check), terms.wait);

        if seat.may_wait() && self.is_left_to_node(checks) {
            decisions = self.queue_in_node(checks, decisions, seat.wait, terms.caller).await;
        } else {
            let open = OpenRequest::new(self, checks, &decisions);
            while let Some(pause) = self.pause(&decisions, seat.wait, terms.start)
                && seat.may_wait()
                && self.sleep_unless_stopping(pause).await
            {
                if terms.is_batch {
                    decisions = self.decide_all(checks, &decisions).await?;
                } else {
                    let outcome = self.decide(&checks[0], Attempt::Again(decisions[0].reason)).await;
                    decisions[0] = outcome.map_err(|error| BatchError { index: 0, error })?;
                }
                open.note_attempt(checks, &decisions);
            }
        }

        if self.cuts_short(&decisions, terms.start, seat.wait) {
            self.cut_denials_short(checks, &mut decisions);
        }
        Ok(decisions.into_iter().map(|decision| seat.explain(decision)).collect())
    }

    /// Takes the denials out of the statistics too, because the node that gets the request next counts it.
    fn cut_denials_short(&self, checks: &[Check<'_>], decisions: &mut [Decision]) {
        for (check, decision) in checks.iter().zip(decisions) {
            if !decision.allowed && decision.reason.is_some() {
                self.0.node.table().forget_attempt(check, decision, self.now());
                *decision = cut_short(*decision);
            }
        }
    }

    fn is_left_to_node(&self, checks: &[Check<'_>]) -> bool {
        self.active_store().is_none_or(|store| !checks.iter().any(|check| store.keeps(self, check)))
    }

    /// How long to wait before the next attempt, or `None` if the time is up.
    fn pause(&self, denied: &[Decision], wait: Nanos, start: Instant) -> Option<Nanos> {
        let now = self.now().at;
        let next_attempt = next(denied, start, wait, now)?;
        Some(next_attempt.since(now).min(PAUSE_MAX))
    }

    /// Lets the node keep a request until it is granted or its time is up.
    async fn queue_in_node(
        &self,
        checks: &[Check<'_>],
        denied: Vec<Decision>,
        wait: Nanos,
        caller: Caller,
    ) -> Vec<Decision> {
        if self.0.closing.load(Relaxed) {
            return denied;
        }
        let ticket = self.0.tickets.fetch_add(1, Relaxed);
        let (sender, response) = oneshot::channel();
        self.0.waiting.lock().insert(ticket, sender);
        let now = self.now();
        let counted_from = if caller == Caller::TimesOut { now.at.plus(TIMEOUT_MIN) } else { Instant::NEVER };
        let _waiting = Waiting { driver: self, ticket, checks, counted_from };
        if !self.0.node.wait(ticket, checks, &denied, wait, now) {
            return denied;
        }
        self.wake_after_decision();
        self.respond_if_stopping();
        response.await.unwrap_or(denied)
    }

    /// Decides once, through the store if it is active and can decide, and through the node otherwise.
    async fn decide(&self, check: &Check<'_>, attempt: Attempt) -> Result<Decision, CheckError> {
        if let Some(outcome) = self.decide_early(std::slice::from_ref(check), || self.attempt(check, attempt)) {
            return outcome;
        }

        if let Some(store) = self.active_store() {
            let ruled =
                self.ask_store(&**store, std::slice::from_ref(check), &[attempt], false).await.map_err(|e| e.error)?;
            if let Some(Some(decision)) = ruled.into_iter().next() {
                return Ok(decision);
            }
        }
        self.attempt(check, attempt)
    }

    /// Decides each check by itself, and holds its response while the node asks its peers. Validates all checks before
    /// it takes any tokens. See [`shorten_wait`] for `waited`.
    ///
    /// # Errors
    /// [`BatchError`].
    pub async fn check_each(&self, checks: &[Check<'_>], waited: Nanos) -> Result<Vec<Decision>, BatchError> {
        self.0.node.limiter().validate(checks)?;
        let mut held: Vec<_> =
            checks.iter().map(|check| Held { check: *check, wait: Nanos::ZERO, outcome: None }).collect();
        self.decide_new(&mut held).await;
        for decision in held.iter_mut().filter_map(|held| held.outcome.as_mut()?.as_mut().ok()) {
            shorten_wait(decision, waited);
        }

        self.decide_each(&mut held).await;
        let outcomes = held.into_iter().enumerate();
        outcomes.filter_map(|(index, held)| Some(held.outcome?.map_err(|error| BatchError { index, error }))).collect()
    }

    /// Decides the unavailable checks of a batch once more if another check was granted. A starting node can become
    /// available in the middle of a batch. One unavailable check would fail the batch, and waste the granted tokens.
    ///
    /// A refund of those tokens would not be safe. After a refill, a reset or a new plan, it cancels other grants.
    pub async fn retry_unavailable(&self, checks: &[Check<'_>], decisions: &mut [Decision], waited: Nanos) {
        let has_grant = decisions.iter().any(|decision| decision.allowed && decision.reason.is_none());
        let undecided: Vec<usize> = (0..checks.len()).filter(|i| is_undecided(&decisions[*i])).collect();
        if !has_grant || undecided.is_empty() {
            return;
        }

        let retries: Vec<Check<'_>> = undecided.iter().map(|i| checks[*i]).collect();
        // if a limit has been deleted meanwhile, the first decisions stay
        let retried = self.check_each(&retries, waited).await.unwrap_or_default();
        for (i, decision) in undecided.into_iter().zip(retried) {
            decisions[i] = decision;
        }
    }

    /// Decides the requests that have no decision yet, and holds the denied ones that may still be granted, each for as
    /// long as its limit and its `wait` allow. Every `outcome` is valid at any time, so the caller may drop the future
    /// and send the responses as they are.
    pub async fn decide_each(&self, held: &mut [Held<'_>]) {
        let start = self.now().at;
        self.decide_new(held).await;
        let caller = Caller::of(held.iter().map(|held| held.wait).max().unwrap_or_default());

        join_all(held.iter_mut().map(|held| async move {
            let Some(Ok(first)) = held.outcome else { return };
            let terms = Terms { start, wait: held.wait, caller, is_batch: false };
            held.outcome = Some(self.await_final(&held.check, first, terms).await);
        }))
        .await;
    }

    /// Decides the requests that have no decision yet, through the store if it is active, and through the node
    /// otherwise.
    async fn decide_new(&self, held: &mut [Held<'_>]) {
        if self.store_status().is_awaited {
            for held in held.iter_mut().filter(|held| held.outcome.is_none()) {
                held.outcome = self.decide_early(&[held.check], || self.attempt(&held.check, Attempt::First));
            }
        }

        let mut new: Vec<usize> = (0..held.len()).filter(|i| held[*i].outcome.is_none()).collect();
        if let Some(store) = self.active_store() {
            // the node reports invalid requests itself, so that they don't fail the others
            let asked: Vec<usize> =
                new.iter().copied().filter(|i| self.0.node.limiter().validate(&[held[*i].check]).is_ok()).collect();
            let checks: Vec<Check<'_>> = asked.iter().map(|i| held[*i].check).collect();
            let attempts = vec![Attempt::First; checks.len()];
            let ruled = if asked.is_empty() {
                Ok(Vec::new())
            } else {
                self.ask_store(&**store, &checks, &attempts, false).await
            };
            // if the limits have changed meanwhile, the node reports that
            for (i, decision) in asked.into_iter().zip(ruled.unwrap_or_default()) {
                held[i].outcome = decision.map(Ok);
            }
            new.retain(|i| held[*i].outcome.is_none());
        }
        for i in new {
            held[i].outcome = Some(self.attempt(&held[i].check, Attempt::First));
        }
    }

    /// Decides all checks together, all or none, and holds the response as [`Driver::check_one`] does. If one check is
    /// denied, nothing is taken. The checks that were not at fault have `allowed: false` and no reason.
    ///
    /// # Errors
    /// [`BatchError`].
    pub async fn check_all(
        &self,
        checks: &[Check<'_>],
        wait: Nanos,
        waited: Nanos,
    ) -> Result<Vec<Decision>, BatchError> {
        let start = self.now().at;
        let mut decisions = self.decide_all(checks, &[]).await?;
        decisions.iter_mut().for_each(|decision| shorten_wait(decision, waited));
        if self.pause(&decisions, wait, start).is_none() {
            return Ok(decisions);
        }

        self.hold(checks, decisions, Terms { start, wait, caller: Caller::of(wait), is_batch: true }).await
    }

    async fn decide_all(&self, checks: &[Check<'_>], before: &[Decision]) -> Result<Vec<Decision>, BatchError> {
        // the store would charge a granted batch again, while the node only decides its open dry runs
        let is_granted = !before.is_empty() && before.iter().all(|decision| decision.allowed);
        if let Some(store) = self.active_store()
            && !is_granted
        {
            self.0.node.limiter().validate(checks)?;
            if let Some(outcome) = self.decide_early(checks, || self.attempt_all(checks, before)) {
                return outcome;
            }

            let attempt = |i: usize| before.get(i).map_or(Attempt::First, |d| Attempt::Again(d.reason));
            let attempts: Vec<Attempt> = (0..checks.len()).map(attempt).collect();
            let ruled = self.ask_store(&**store, checks, &attempts, true).await?;
            if let Some(mut decisions) = ruled.into_iter().collect::<Option<Vec<_>>>() {
                if decisions.iter().any(|decision| !decision.allowed) {
                    self.0.node.limiter().rule_out(checks, &mut decisions);
                }
                return Ok(decisions);
            }
        }

        self.attempt_all(checks, before)
    }

    fn attempt_all(&self, checks: &[Check<'_>], before: &[Decision]) -> Result<Vec<Decision>, BatchError> {
        let now = self.now();
        let decided = self.0.node.check_all(checks, now, before)?;
        self.0.durations.add(self.now().at.since(now.at), checks.len());
        self.wake_after_decision();
        Ok(decided)
    }
}
