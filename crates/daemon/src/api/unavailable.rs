//! What a node responds if it can't decide a check exactly. A wait that is cut short stays a denial.
//!
//! Most callers get status 503, or its like in the other protocols, and can ask another node. A caller that would let the
//! request pass gets a provisional decision.

use axum::http::Uri;
use spillgate_core::decision::{Check, Decision};
use spillgate_core::time::Nanos;

use super::Api;
use super::hold::Hold;
use super::problem::{Kind, Problem};
use super::request::{CheckRequest, Mode};
use super::server::cork::Eof;
use crate::driver::is_undecided;

/// What a caller wants from a node that can't decide exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// An error.
    Error,
    /// A provisional decision.
    Provisional,
}

impl Fallback {
    /// The choice of a request over HTTP.
    pub fn of(uri: &Uri) -> Self {
        if uri.query() == Some("gateway") { Self::Provisional } else { Self::Error }
    }
}

pub(super) fn unavailable() -> Problem {
    let detail = "this node has no share of the limit at present, because it joins the cluster or can't reach its peers; \
                  try again, or ask another node";
    Problem::new(Kind::Unavailable, detail)
}

const fn is_denial(decision: &Decision) -> bool {
    !decision.allowed && decision.reason.is_some() && !is_undecided(decision)
}

impl Api {
    /// Returns the decision, unless the node could not make one.
    #[inline]
    pub(super) fn require_decision(&self, decision: Decision) -> Result<Decision, Problem> {
        if is_undecided(&decision) { Err(self.undecided(&[decision])) } else { Ok(decision) }
    }

    /// Whether a request is about to be decided provisionally. It then waits neither for the node to join, which may take
    /// long, nor for tokens.
    pub(super) fn skips_wait(&self, fallback: Fallback) -> bool {
        fallback == Fallback::Provisional && self.driver.lacks_share()
    }

    /// Returns `hold`, unless the request [skips its wait](Self::skips_wait).
    pub(super) fn hold_for(&self, fallback: Fallback, hold: Hold) -> Hold {
        if self.skips_wait(fallback) { Hold::After(Nanos::MAX) } else { hold }
    }

    /// Returns the final decision on a check, or else what `fallback` asks for.
    pub(super) async fn check_or_fall_back(
        &self,
        wanted: &CheckRequest<'_>,
        hold: Hold,
        fallback: Fallback,
        eof: Option<&Eof>,
    ) -> Result<Decision, Problem> {
        let exact = match self.begin_check(wanted, self.hold_for(fallback, hold)) {
            Ok(first) => self.finish_check(wanted, first, eof).await,
            Err(problem) => Err(problem),
        };
        exact.or_else(|problem| self.fall_back(fallback, &wanted.check(), problem))
    }

    /// Decides `check` provisionally, if the `problem` is that the node is unavailable and the caller wants that.
    #[cold]
    pub(super) fn fall_back(
        &self,
        fallback: Fallback,
        check: &Check<'_>,
        problem: Problem,
    ) -> Result<Decision, Problem> {
        if fallback == Fallback::Error || problem.kind != Kind::Unavailable {
            return Err(problem);
        }
        self.driver.check_provisionally(check).map_err(|_| problem)
    }

    /// Replaces the decisions that the node could not make by provisional ones, if the caller wants that. One denial decides a
    /// batch of all or none.
    pub(super) fn fall_back_for_batch(
        &self,
        fallback: Fallback,
        checks: &[Check<'_>],
        decisions: &mut [Decision],
        mode: Mode,
    ) {
        if fallback == Fallback::Error {
            return;
        }

        if mode == Mode::Each {
            for (check, decision) in checks.iter().zip(decisions).filter(|(_, decision)| is_undecided(decision)) {
                *decision = self.driver.check_provisionally(check).unwrap_or(*decision);
            }
        } else if decisions.iter().any(is_undecided)
            && !decisions.iter().any(is_denial)
            && let Ok(provisional) = self.driver.check_all_provisionally(checks)
        {
            decisions.copy_from_slice(&provisional);
        }
    }

    /// Returns an error if the node could not decide a batch. One denial decides a batch of all or none, and the checks
    /// without a decision then count as not at fault.
    pub(super) fn require_decisions(&self, decisions: &mut [Decision], mode: Mode) -> Result<(), Problem> {
        let is_decided = mode == Mode::All && decisions.iter().any(is_denial);
        if !is_decided && decisions.iter().any(is_undecided) {
            return Err(self.undecided(decisions));
        }

        for undecided in decisions.iter_mut().filter(|decision| is_undecided(decision)) {
            undecided.reason = None;
        }
        Ok(())
    }

    /// The error for a request with these `decisions`, of which some are unavailable.
    #[cold]
    fn undecided(&self, decisions: &[Decision]) -> Problem {
        let has_grants = decisions.iter().any(|decision| decision.allowed && decision.cost > 0);
        if has_grants || self.driver.may_have_asked_store() { unavailable() } else { unavailable().untaken() }
    }
}
