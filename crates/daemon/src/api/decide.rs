//! Runs checks for all protocols: asks the driver, and reports errors.
//!
//! A single check begins in [`Api::begin_check`], which decides most checks at once. [`Api::finish_check`] awaits the
//! others.

use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::Arc;

use spillgate_core::decision::{Check, CheckError, Decision, LimitRef, Reason};
use spillgate_core::limit::{Limit, Limits, Origin};
use spillgate_core::time::Nanos;
use tokio::sync::OwnedSemaphorePermit;

use super::Api;
use super::gate::Operation;
use super::hold::Hold;
use super::limit_kind::LimitKind;
use super::problem::{Kind, Problem};
use super::request::{CheckRequest, Mode};
use super::server::cork::Eof;
use super::server::rights::{Need, Rights};
use super::unavailable::unavailable;
use crate::driver::{BatchError, Held, TIMEOUT_MIN, worth_holding};

/// The first result of a check.
#[derive(Debug)]
pub(super) enum FirstResult {
    /// The final decision.
    Decided(Decision),
    /// Redis decides, or this node's denial may become a grant while the response is held. A permit must be kept for
    /// that time. The decision is this node's own, if it has made one.
    Open(Option<OwnedSemaphorePermit>, Option<Decision>),
}

impl Api {
    /// One of the [`Api::hold_permits`], if any is free.
    pub(super) fn permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.hold_permits).try_acquire_owned().ok()
    }

    /// Decides a check at once, unless it has to wait for the store or for tokens. `hold` applies unless the check
    /// itself asks to wait.
    #[inline]
    pub(super) fn begin_check(&self, wanted: &CheckRequest<'_>, hold: Hold) -> Result<FirstResult, Problem> {
        let decides_alone = self.driver.decides_alone();
        if !decides_alone {
            // the driver bounds the requests that wait for tokens
            if wanted.wait > Nanos::ZERO {
                return Ok(FirstResult::Open(None, None));
            }
            // without a permit, the node decides in place of the store
            if let Some(permit) = self.permit() {
                return Ok(FirstResult::Open(Some(permit), None));
            }
        }

        let check = wanted.check();
        let mut decision = self.driver.check_locally(&check).map_err(|e| self.problem(&e))?;
        if decides_alone && worth_holding(&decision, wanted.wait) {
            if wanted.wait == Nanos::ZERO {
                self.obey_hold(hold, &check, &mut decision)?;
            }
            return Ok(FirstResult::Open(None, Some(decision)));
        }

        self.require_decision(self.driver.conclude(&check, decision)).map(FirstResult::Decided)
    }

    /// Returns the final decision on a check that has [begun](Self::begin_check) with the result `first`. Holds the
    /// response if more tokens may arrive in time. After `eof`, only the limit's own `confirm_wait` counts.
    pub(super) async fn finish_check(
        &self,
        wanted: &CheckRequest<'_>,
        first: FirstResult,
        eof: Option<&Eof>,
    ) -> Result<Decision, Problem> {
        let check = wanted.check();
        let wait = wanted.wait;
        let outcome = match first {
            FirstResult::Decided(decision) => return Ok(decision),
            FirstResult::Open(_permit, decided) if wait == Nanos::ZERO => {
                let deciding = pin!(self.driver.check_one(&check, wait, decided));
                let (outcome, has_timed_out) = self.watch_caller(deciding, reached(eof)).await;
                if has_timed_out && let Ok(decision) = &outcome {
                    self.driver.count_abandoned(&[check], &[*decision]);
                }
                outcome
            }
            FirstResult::Open(_permit, decided) => self.check_without_ban(check, wait, decided, eof).await,
        };
        self.require_decision(self.driver.conclude(&check, outcome.map_err(|e| self.problem(&e))?))
    }

    /// Awaits the decision for a caller that has not asked to wait. Also returns whether the caller has run into its
    /// timeout while the node asked its peers.
    async fn watch_caller<T>(
        &self,
        mut deciding: Pin<&mut impl Future<Output = T>>,
        eof: impl Future<Output = ()>,
    ) -> (T, bool) {
        let time_to_eof = async {
            let start = self.driver.now().at;
            eof.await;
            self.driver.now().at.since(start)
        };
        tokio::select! {
            biased;
            decided = &mut deciding => (decided, false),
            waited = time_to_eof, if self.driver.decides_alone() => (deciding.await, waited >= TIMEOUT_MIN),
        }
    }

    /// Decides a check, and holds the response like [`Self::finish_check`]. Counts no denial toward a ban. `decided` is
    /// this node's decision, if it has made one.
    pub(super) async fn check_without_ban(
        &self,
        check: Check<'_>,
        wait: Nanos,
        decided: Option<Decision>,
        eof: Option<&Eof>,
    ) -> Result<Decision, CheckError> {
        let mut held = [Held { check, wait, outcome: decided.map(Ok) }];
        self.decide_until_eof(&mut held, reached(eof)).await;
        let [Held { outcome, .. }] = held;
        outcome.unwrap_or_else(|| self.driver.check_locally(&check))
    }

    /// Decides several checks, and holds the response like [`Self::finish_check`]. `wait` returns how long the check
    /// at an index may wait. The caller has `waited` that long already.
    pub(super) async fn checks(
        &self,
        checks: &[Check<'_>],
        mode: Mode,
        wait: impl Fn(usize) -> Nanos,
        waited: Nanos,
        eof: Option<&Eof>,
    ) -> Result<Vec<Decision>, BatchError> {
        let longest_wait = (0..checks.len()).map(&wait).max().unwrap_or(Nanos::ZERO);
        let deciding = pin!(async move {
            match mode {
                Mode::All => self.all_or_none(checks, longest_wait, waited, eof).await,
                Mode::Each => self.each(checks, wait, waited, eof).await,
            }
        });
        let watched = if longest_wait == Nanos::ZERO { eof } else { None };
        let (decisions, has_timed_out) = self.watch_caller(deciding, reached(watched)).await;
        let decisions = decisions?;
        if has_timed_out {
            self.driver.count_abandoned(checks, &decisions);
        }

        // the dry runs of a denied batch have allowed nothing
        let is_denied = mode == Mode::All && decisions.iter().any(|decision| !decision.allowed);
        let conclude = |(check, decision): (_, Decision)| {
            if is_denied && decision.allowed { decision } else { self.driver.conclude(check, decision) }
        };
        Ok(checks.iter().zip(decisions).map(conclude).collect())
    }

    async fn each(
        &self,
        checks: &[Check<'_>],
        wait: impl Fn(usize) -> Nanos,
        waited: Nanos,
        eof: Option<&Eof>,
    ) -> Result<Vec<Decision>, BatchError> {
        let start = self.driver.now().at;
        let mut decisions = self.driver.check_each(checks, waited).await?;
        let waited = waited.plus(self.driver.now().at.since(start));

        if decisions.iter().enumerate().any(|(i, decision)| wait(i) > Nanos::ZERO && worth_holding(decision, wait(i))) {
            let held = checks.iter().zip(&decisions).enumerate();
            let held =
                held.map(|(i, (check, decision))| Held { check: *check, wait: wait(i), outcome: Some(Ok(*decision)) });
            let mut held: Vec<_> = held.collect();
            self.decide_until_eof(&mut held, reached(eof)).await;
            for (decision, held) in decisions.iter_mut().zip(held) {
                // if the limit has been deleted meanwhile, the first decision stays
                if let Some(Ok(last)) = held.outcome {
                    *decision = last;
                }
            }
        }

        self.driver.retry_unavailable(checks, &mut decisions, waited).await;
        Ok(decisions)
    }

    async fn all_or_none(
        &self,
        checks: &[Check<'_>],
        wait: Nanos,
        waited: Nanos,
        eof: Option<&Eof>,
    ) -> Result<Vec<Decision>, BatchError> {
        let mut decisions = tokio::select! {
            biased;
            decisions = self.driver.check_all(checks, wait, waited) => decisions?,
            () = reached(eof), if wait > Nanos::ZERO => self.driver.check_all(checks, Nanos::ZERO, waited).await?,
        };
        // checks that did not cause the denial can be repeated when the others can
        let denials = decisions.iter().filter(|d| !d.allowed);
        if let Some(retry_after) = denials.map(|d| d.retry_after).max() {
            let spared = decisions.iter_mut().filter(|d| !d.allowed && d.reason.is_none());
            spared.for_each(|d| d.retry_after = retry_after);
        }
        Ok(decisions)
    }

    /// Like [`Self::finish_check`], for several checks that are decided each by itself.
    pub(super) async fn finish_each(&self, held: &mut [Held<'_>], eof: impl Future<Output = ()>) {
        let mut has_timed_out = false;
        if held.iter().any(|held| held.wait > Nanos::ZERO) {
            self.decide_until_eof(held, eof).await;
        } else {
            ((), has_timed_out) = self.watch_caller(pin!(self.driver.decide_each(held)), eof).await;
        }
        for Held { check, outcome, .. } in held {
            let Some(Ok(decision)) = outcome else { continue };
            if has_timed_out {
                self.driver.count_abandoned(&[*check], &[*decision]);
            }
            *decision = self.driver.conclude(check, *decision);
        }
    }

    /// Lets the driver decide each check. At `eof` the client may have disconnected, or may still read. From then on,
    /// responses are held only as long as their limits require. The caller must conclude the decisions.
    async fn decide_until_eof(&self, held: &mut [Held<'_>], eof: impl Future<Output = ()>) {
        let for_client = held.iter().any(|held| held.wait > Nanos::ZERO);
        tokio::select! {
            biased;
            () = self.driver.decide_each(held) => return,
            () = eof, if for_client => {}
        }
        held.iter_mut().for_each(|held| held.wait = Nanos::ZERO);
        self.driver.decide_each(held).await;
    }

    /// The kind of a limit. All connections share the table of named limits, so don't call this for every response.
    pub(super) fn kind_of(&self, limit: LimitRef<'_>) -> LimitKind {
        self.kind_among(limit, &self.driver.limits())
    }

    /// Like [`Self::kind_of`], for a caller that has the named `limits`.
    pub(super) fn kind_among(&self, limit: LimitRef<'_>, limits: &Limits) -> LimitKind {
        if self.is_off(limit) { LimitKind::DryRun } else { LimitKind::of(limit, limits) }
    }

    /// Whether `limit` is switched off.
    pub(super) fn is_off(&self, limit: LimitRef<'_>) -> bool {
        self.driver.node().table().is_off(limit.name(), limit.origin())
    }

    /// Returns an error if the caller asked for more than the limit can ever grant.
    pub(super) fn reject_too_large(&self, limit: LimitRef<'_>, decision: &Decision) -> Result<(), Problem> {
        if decision.allowed || decision.reason != Some(Reason::TooLarge) {
            return Ok(());
        }

        let name = limit.name();
        let cost = decision.cost;
        let capacity = decision.capacity;
        // a cost within the capacity is too large only for a priority that must leave a reserve
        let less = if cost <= capacity { " less what it reserves from that priority" } else { "" };
        let setting = match decision.window {
            Nanos::ZERO => "concurrency",
            _ if self.kind_of(limit) == LimitKind::Window => "rate",
            _ => "burst",
        };

        Err(Problem::new(
            Kind::NeverGranted,
            format!(
                "cost {cost} is above the capacity {capacity} of limit {name:?}{less}: it can never be granted; \
                 ask for less, or raise the limit's {setting}"
            ),
        ))
    }

    /// Whether `limit` is a configured one for which `is_such` returns true.
    pub(super) fn configured(&self, limit: LimitRef<'_>, is_such: impl FnOnce(&Limit) -> bool) -> bool {
        limit.origin() == Origin::Configured && self.driver.limits().find(limit.name()).is_some_and(is_such)
    }

    /// Returns an error if a caller with these `rights` must not lower the usage under `limit`.
    pub(super) fn reject_if_protected(&self, limit: LimitRef<'_>, rights: Rights) -> Result<(), Problem> {
        if rights.allow(Need::Admin) || !self.configured(limit, Limit::protects_usage) {
            return Ok(());
        }
        let name = limit.name();
        let detail = format!(
            "limit {name:?} has protect_usage, so a reset or a refund needs an access token of admin_token_file"
        );
        Err(Problem::new(Kind::Forbidden, detail))
    }

    /// Returns an error unless there is a limit of that name.
    pub(super) fn reject_unknown(&self, limit: &str) -> Result<(), Problem> {
        let limits = self.driver.limits();
        limits.find(limit).map(|_| ()).ok_or_else(|| Problem::unknown_limit(limit, &limits))
    }

    /// Converts an error of the driver. An unknown limit is also noted for `spillgate doctor`.
    ///
    /// A node without a share can't tell a wrong name, because the cluster may have limits and plans that it lacks.
    pub(super) fn problem(&self, error: &CheckError) -> Problem {
        if let Err(unavailable) = self.admit(Operation::Check) {
            return unavailable;
        }
        if matches!(error, CheckError::UnknownLimit(_) | CheckError::UnknownPlan(_)) && self.driver.lacks_share() {
            return unavailable().untaken();
        }
        if let CheckError::UnknownLimit(name) = error {
            self.control.note_unknown_limit(name);
        }
        Problem::of_check(error, &self.driver.limits())
    }

    /// Converts an error of a request that operators type, such as a ban. Their typos are not noted.
    pub(super) fn operator_problem(&self, error: &CheckError) -> Problem {
        Problem::of_check(error, &self.driver.limits())
    }

    pub(super) fn problem_of_item(&self, e: &BatchError) -> Problem {
        self.problem(&e.error).at(e.index)
    }
}

/// Resolves at the end of the stream, or never if there is no `eof`.
pub(super) async fn reached(eof: Option<&Eof>) {
    match eof {
        Some(eof) => eof.reached().await,
        None => pending().await,
    }
}

/// How long to wait before asking again: after a denial, for the same request; after a peek that found nothing, for a
/// token. Zero means at once, and `None` never.
pub(super) fn retry_after(decision: &Decision) -> Option<Nanos> {
    match decision.retry_after {
        Nanos::MAX => None,
        _ if decision.allowed && decision.cost > 0 => Some(Nanos::ZERO),
        time if decision.allowed => Some(time),
        time => Some(time.max(Nanos(1))),
    }
}
