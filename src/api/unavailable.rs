//! Turns the decisions of a node that can't decide into status 503, and its like in the other protocols. A client then
//! applies its choice for outages, as if the node were down. A wait that is cut short stays a denial.

use spillgate_core::decision::Decision;

use super::Api;
use super::problem::{Kind, Problem};
use super::request::Mode;
use crate::driver::is_undecided;

pub(super) fn unavailable() -> Problem {
    let detail = "this node has no share of the limit at present, because it joins the cluster or can't reach its peers; \
                  try again, or ask another node";
    Problem::new(Kind::Unavailable, detail)
}

impl Api {
    /// Returns the decision, unless the node could not make one.
    #[inline]
    pub(super) fn require_decision(&self, decision: Decision) -> Result<Decision, Problem> {
        if is_undecided(&decision) { Err(self.undecided(&[decision])) } else { Ok(decision) }
    }

    /// Returns an error if the node could not decide a batch. One denial decides a batch of all or none, and the checks
    /// without a decision then count as not at fault.
    pub(super) fn require_decisions(&self, decisions: &mut [Decision], mode: Mode) -> Result<(), Problem> {
        let is_denial = |decision: &Decision| !decision.allowed && decision.reason.is_some() && !is_undecided(decision);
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
