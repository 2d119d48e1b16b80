//! What a decision under a concurrency limit tells the caller.

use crate::cluster::summary::ClusterSummary;
use crate::model::amount::Amount;
use crate::model::decision::{CheckError, Decision, Reason};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};
use crate::table::Shard;

/// The `retry_after` of a denied request. It is a fixed guess, because nobody knows when a holder will release its
/// lease.
const RETRY_AFTER: Nanos = Nanos::SECOND;

/// Makes the decision for a request. `held` is the number of tokens that leases hold after the request.
pub fn decision(rule: &Rule, cost: u64, held: Amount, reason: Option<Reason>) -> Decision {
    let enforced = rule.spec().enforce;
    let remaining = rule.capacity().saturating_sub(held.ceil());
    let allowed = reason.is_none() || !enforced;
    let retry_after = if !allowed {
        let is_hopeless = reason == Some(Reason::TooLarge) || rule.rate().is_blocked();
        if is_hopeless { Nanos::MAX } else { RETRY_AFTER }
    } else if cost == 0 && remaining == 0 {
        RETRY_AFTER
    } else {
        Nanos::ZERO
    };

    Decision {
        allowed,
        reason,
        cost,
        capacity: rule.capacity(),
        window: Nanos::ZERO,
        remaining,
        used: held.ceil(),
        retry_after,
        reset_after: Nanos::ZERO,
        delay: Nanos::ZERO,
        confirm_wait: if reason.is_some_and(Reason::awaits_peers) { rule.spec().base_wait() } else { Nanos::ZERO },
        has_tokens: reason == Some(Reason::Unconfirmed),
    }
}

/// Decides a check under a concurrency limit. Only a check of cost 0 is valid, because without a lease nothing would
/// give the tokens back.
pub(super) fn peek(
    shard: &Shard,
    id: KeyId,
    rule: &Rule,
    cost: u64,
    summary: ClusterSummary,
    now: Now,
) -> Result<Decision, CheckError> {
    rule.reject_without_lease(cost)?;
    let held = shard.entry(id.of_slots()).map_or(Amount::ZERO, |entry| entry.rule().whole() - entry.levels(now).total);
    let is_over = rule.rate().is_blocked() || held > rule.whole();
    let is_unknown = !summary.can_decide() && !rule.rate().is_unlimited();
    let reason = if is_over { Some(Reason::OverLimit) } else { is_unknown.then_some(Reason::Unavailable) };
    Ok(decision(rule, 0, held, reason))
}
