//! Counts a check with an idempotency key once.

use std::hash::BuildHasher as _;
use std::time::{Duration, Instant};

use super::Local;
use crate::{Check, Decision, Mode};

/// For how long a check counts once, as at a node.
const REPEAT_TIME: Duration = Duration::from_secs(600);

impl Local<'_> {
    /// Decides checks. One that the process has allowed under the same idempotency key is allowed again, and takes nothing.
    pub fn decide_once(&mut self, checks: &[Check], mode: Mode, idempotency_key: &str) -> Vec<Decision> {
        if idempotency_key.is_empty() {
            return self.decide_all(checks, mode);
        }

        let turns = Vec::from_iter(checks.iter().enumerate().map(|(index, check)| {
            let id = self.state.hasher.hash_one((idempotency_key, index, self.key_id(check), check.cost));
            (check, id, self.state.grants.get(id).is_some_and(|at| at.elapsed() < REPEAT_TIME))
        }));
        let asked =
            turns.iter().map(|&(check, _, is_repeat)| check.clone().cost(if is_repeat { 0 } else { check.cost }));
        let mut decisions = self.decide_all(&Vec::from_iter(asked), mode);

        for ((check, id, is_repeat), decision) in turns.into_iter().zip(&mut decisions) {
            if is_repeat {
                let Decision { capacity, remaining, reset_after_ms, .. } = *decision;
                *decision = Decision { capacity, remaining, reset_after_ms, ..check.unanswered(true) };
            } else if decision.allowed {
                self.state.grants.insert(id, Instant::now());
            }
        }
        decisions
    }
}
