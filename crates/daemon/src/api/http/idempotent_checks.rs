//! Checks and batches with the field `idempotency_key`, which count once however often they are sent.
//!
//! The nodes remember each allowed check like a charge with such a key. A denied check has counted nothing, so its retry is
//! decided anew. The retry of an allowed check becomes a peek, and is allowed whatever that finds.

use serde_json::{Value, json};
use spillgate_core::decision::{Decision, LimitRef};
use spillgate_core::lease::{IdempotencyError, IdempotentRequest};
use spillgate_core::time::Nanos;

use super::idempotency::{checked_id, rejection};
use crate::api::Api;
use crate::api::gate::Operation;
use crate::api::problem::Problem;
use crate::api::request::{Batch, CheckRequest, Mode};
use crate::api::unavailable::Fallback;
use crate::events::Id;

/// Whether a body may have the field.
pub(super) fn may_have_key(body: &[u8]) -> bool {
    str::from_utf8(body).is_ok_and(|text| text.contains("idempotency_key"))
}

/// The name under which the nodes remember the checks of a request.
pub(super) struct Name {
    /// It differs from any header's, so that an application can give the check and the charge of one request the same id.
    pub id: String,
    /// Tells a batch from another one with the same id and some of the same checks.
    batch: Option<String>,
}

impl Name {
    pub fn of(id: &str, batch: Option<&Batch<'_>>) -> Result<Self, Problem> {
        let id = format!("{}\ncheck", checked_id("idempotency_key", id)?);
        Ok(Self { id, batch: batch.map(hash_of) })
    }

    /// Calls `call` with the request that stands for the check at `index`.
    fn with_request<T>(
        &self,
        index: usize,
        check: &CheckRequest<'_>,
        call: impl FnOnce(&IdempotentRequest<'_>) -> T,
    ) -> T {
        call(&IdempotentRequest {
            idempotency_key: &format!("{} {index}", self.id),
            limit: check.limit.as_ref(),
            key: &check.key,
            cost: check.cost,
            is_refund: false,
            batch: self.batch.as_deref(),
        })
    }
}

/// A hash of all that a batch counts. A retry may wait for another time.
fn hash_of(batch: &Batch<'_>) -> String {
    let counted = |check: &CheckRequest<'_>| {
        let limit = check.limit.as_ref();
        let plan = if let LimitRef::Plan(_, plan) = limit { plan } else { "" };
        json!([limit.name(), plan.to_ascii_lowercase(), check.key, check.cost])
    };
    let checks = Value::from_iter(batch.checks.iter().map(counted));
    Id::of(&checks.to_string(), &[(batch.mode == Mode::All).into()]).text()
}

/// What is to become of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// It is remembered if it takes tokens.
    First,
    /// It has taken this many tokens before.
    Replay(u64),
    /// It takes no tokens, or the node can't remember it.
    Forgotten,
}

/// A turn for each check of a request.
pub(super) struct Turns<'n> {
    name: &'n Name,
    all: Vec<Turn>,
}

impl<'n> Turns<'n> {
    /// Finds the `checks` that have been allowed before, and turns them into peeks.
    pub fn take(
        api: &Api,
        name: &'n Name,
        checks: &mut [CheckRequest<'_>],
        mode: Mode,
        fallback: Fallback,
    ) -> Result<Self, Problem> {
        match api.admit(Operation::Lease) {
            Err(_) if fallback == Fallback::Provisional => {
                return Ok(Self { name, all: vec![Turn::Forgotten; checks.len()] });
            }
            admitted => admitted?,
        }

        let room = api.driver.node().room_for_checks();
        let turn_of = |(index, check): (usize, &CheckRequest<'_>)| match name
            .with_request(index, check, |request| api.driver.node().find_done(request))
        {
            Ok(Some(_)) => Ok(Turn::Replay(check.cost)),
            Ok(None) if index < room && check.cost > 0 => Ok(Turn::First),
            Ok(None) | Err(IdempotencyError::TooMany(_)) => Ok(Turn::Forgotten),
            Err(IdempotencyError::Unavailable) if fallback == Fallback::Provisional => Ok(Turn::Forgotten),
            Err(error) => Err(rejection(api, error)),
        };
        let mut turns = Self { name, all: checks.iter().enumerate().map(turn_of).collect::<Result<_, _>>()? };

        // a peer may have told this node of only some checks so far
        let is_all_replayed = mode == Mode::All && turns.is_replay();
        for (turn, check) in turns.all.iter_mut().zip(checks) {
            if is_all_replayed || matches!(turn, Turn::Replay(_)) {
                *turn = Turn::Replay(std::mem::take(&mut check.cost));
                check.wait = Nanos::ZERO;
            }
        }
        Ok(turns)
    }

    pub fn is_replay(&self) -> bool {
        self.all.iter().any(|turn| matches!(turn, Turn::Replay(_)))
    }

    /// Remembers the checks that have taken tokens, and allows those that had taken them before.
    pub fn end(&self, api: &Api, checks: &[CheckRequest<'_>], decisions: &mut [Decision]) {
        for (index, (check, decision)) in checks.iter().zip(decisions).enumerate() {
            match self.all[index] {
                Turn::First if has_taken(api, check, decision) => {
                    self.name.with_request(index, check, |request| api.driver.note_check_done(request));
                }
                Turn::Replay(cost) => {
                    *decision = Decision { allowed: true, reason: None, cost, retry_after: Nanos::ZERO, ..*decision };
                }
                Turn::First | Turn::Forgotten => {}
            }
        }
    }
}

/// Whether a check has taken its cost. A dry run takes what it would have denied only if it is metered.
fn has_taken(api: &Api, check: &CheckRequest<'_>, decision: &Decision) -> bool {
    let is_metered = || api.configured(check.limit.as_ref(), |limit| limit.rule().is_metered());
    decision.allowed && (decision.reason.is_none() || is_metered())
}
