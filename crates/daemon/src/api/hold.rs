//! The header `Spillgate-Hold`, which keeps a check that waits for peers from delaying the responses behind it.
//!
//! On a connection that carries many keys, a client sends `never`. If the check would wait, the node begins its search
//! and responds with an error. The client repeats the check on a connection of its own, with the time since its call.

use axum::http::{HeaderMap, HeaderName};
use spillgate_core::decision::{Check, Decision, Reason};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;

use super::Api;
use super::problem::{Kind, Problem};
use crate::driver::{shorten_wait, worth_holding};

pub const HOLD: HeaderName = HeaderName::from_static("spillgate-hold");

/// Whether the node may hold a response while it asks its peers for tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// It may not.
    Never,
    /// It may, and the caller has waited this long already.
    After(Nanos),
}

impl Default for Hold {
    fn default() -> Self {
        Self::After(Nanos::ZERO)
    }
}

impl Hold {
    /// Parses `never` or `waited=MILLISECONDS`. Any other value has no effect, so that later clients can have more.
    pub fn parse(value: &[u8]) -> Self {
        if value.eq_ignore_ascii_case(b"never") {
            return Self::Never;
        }
        let waited = value.strip_prefix(b"waited=").and_then(|digits| str::from_utf8(digits).ok()?.parse::<u32>().ok());
        Self::After(Nanos::from_millis(waited.unwrap_or(0).into()))
    }

    pub fn of(headers: &HeaderMap) -> Self {
        headers.get(HOLD).map(|value| Self::parse(value.as_bytes())).unwrap_or_default()
    }

    pub const fn waited(self) -> Nanos {
        match self {
            Self::Never => Nanos::ZERO,
            Self::After(waited) => waited,
        }
    }
}

impl Api {
    /// Applies `hold` to a `denial` whose response is about to be held. Returns an error if the check must not wait.
    pub(super) fn obey_hold(&self, hold: Hold, check: &Check<'_>, denial: &mut Decision) -> Result<(), Problem> {
        if hold == Hold::Never && waits_for_peers(denial) {
            self.driver.node().table().forget_attempt(check, denial, self.driver.now());
            return Err(would_wait());
        }

        shorten_wait(denial, hold.waited());
        Ok(())
    }

    /// Returns an error if any check of a batch would wait for peers. Takes no tokens.
    pub(super) fn reject_if_waiting(&self, checks: &[Check<'_>]) -> Result<(), Problem> {
        let node = self.driver.node();
        let summary = node.summary();
        let may_ask_peers = self.driver.decides_alone() && summary.members > 1 && summary.is_ready();
        if !may_ask_peers || node.limiter().validate(checks).is_err() {
            return Ok(());
        }

        let now = self.driver.now();
        let attempts: Vec<_> =
            checks.iter().filter(|check| check.cost > 0).map(|check| (*check, Attempt::First)).collect();
        let trial = node.limiter().check_part(&attempts, true, now).unwrap_or_default();
        for ((check, _), decision) in attempts.iter().zip(&trial) {
            node.table().forget_attempt(check, decision, now);
        }
        self.driver.wake_after_decision();

        if trial.iter().any(waits_for_peers) { Err(would_wait()) } else { Ok(()) }
    }
}

/// An unavailable node holds responses too, but does that for all keys alike.
fn waits_for_peers(decision: &Decision) -> bool {
    decision.reason == Some(Reason::Unconfirmed) && worth_holding(decision, Nanos::ZERO)
}

fn would_wait() -> Problem {
    Problem::new(
        Kind::WouldWait,
        "the node must ask its peers, and has counted nothing; repeat the request without Spillgate-Hold: never",
    )
}
