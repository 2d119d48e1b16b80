//! What a decision tells the caller: the remaining tokens, when to retry, and when the limit is full again.

use super::Standing;
use crate::algorithm::TOKEN;
use crate::decision::{Decision, Reason};
use crate::entry::{Entry, Levels};
use crate::limit::Rule;
use crate::time::{Nanos, Now};

/// The decision of a rule that is blocked or unlimited.
pub(super) fn fixed(rule: &Rule, cost: u64) -> Decision {
    let (is_granted, enforced) = (rule.rate().is_unlimited(), rule.spec().enforce);
    Decision {
        allowed: is_granted || !enforced,
        reason: (!is_granted).then_some(Reason::OverLimit),
        cost,
        capacity: rule.capacity(),
        window: rule.window(),
        remaining: rule.capacity(),
        retry_after: if is_granted || !enforced { Nanos::ZERO } else { Nanos::MAX },
        reset_after: Nanos::ZERO,
        delay: Nanos::ZERO,
        confirm_wait: Nanos::ZERO,
    }
}

/// Makes the decision. `levels` are the tokens left after it.
#[inline(always)]
pub(super) fn decided(
    entry: &Entry,
    levels: Levels,
    cost: u64,
    reserved: u64,
    reason: Option<Reason>,
    now: Now,
    standing: Standing,
) -> Decision {
    let rule = &entry.rule;
    let enforced = rule.spec().enforce;
    // a refused request must not report tokens that a search has not found
    let search = reason.and(entry.shared.as_ref()).map(|shared| &shared.search).filter(|search| search.is_over(now.at));
    let held = search.map_or(i64::MAX, |search| search.held);
    let remaining = Levels { total: levels.total.min(held), ..levels }.whole();
    let retry_after = match reason {
        Some(reason) if enforced => retry_after(entry, cost, reserved, reason, now, standing),
        // a request of cost 0 learns when the next token is due
        None if cost == 0 && remaining == 0 => wait_for(entry, 1, 0, now, standing),
        _ => Nanos::ZERO,
    };
    Decision {
        allowed: reason.is_none() || !enforced,
        reason,
        cost,
        capacity: rule.capacity(),
        window: rule.window(),
        remaining,
        retry_after,
        reset_after: reset_after(entry, levels, remaining, now),
        delay: Nanos::ZERO,
        confirm_wait: if reason == Some(Reason::Unconfirmed) { rule.spec().confirm_wait } else { Nanos::ZERO },
    }
}

/// The time until all tokens are back.
#[inline(always)]
pub(super) fn reset_after(entry: &Entry, levels: Levels, remaining: u64, now: Now) -> Nanos {
    let (rule, whole) = (&entry.rule, entry.rule.whole());
    let known = entry.known().wait_for(rule, whole, now, whole);
    if !levels.is_lost && (known > Nanos::ZERO || remaining == rule.capacity()) {
        return known;
    }
    // lost tokens come back as the slices refill
    entry.own.wait_for(rule, entry.capacity(), now, entry.capacity()).max(known)
}

/// The time until a retry can succeed, never zero.
#[inline(never)]
fn retry_after(entry: &Entry, cost: u64, reserved: u64, reason: Reason, now: Now, standing: Standing) -> Nanos {
    match reason {
        Reason::TooLarge => Nanos::MAX,
        Reason::OverLimit | Reason::Partition => wait_for(entry, cost, reserved, now, standing).max(Nanos(1)),
        Reason::Unconfirmed => {
            // a peer that has been silent for some time is expected to stay silent for as long again
            let search = entry.shared.as_ref().map(|shared| &shared.search).filter(|search| search.open > 0);
            let waited = search.map_or(Nanos::ZERO, |search| now.at.since(search.began));
            Nanos::from_millis(standing.trip_ms.max(1).into()).max(waited)
        }
    }
}

/// The time until enough tokens are available: in this slice, or at all nodes together once they may be asked again.
/// The second takes a round trip longer, because tokens in transit are not refilled.
#[inline(never)]
fn wait_for(entry: &Entry, cost: u64, reserved: u64, now: Now, standing: Standing) -> Nanos {
    let need = cost.cast_signed() * TOKEN;
    let own = entry.own.wait_for(&entry.rule, entry.capacity(), now, entry.needed(need, reserved));
    let Some(shared) = &entry.shared else { return own };
    let all = (cost + reserved).cast_signed() * TOKEN;
    let together = entry.known().wait_for(&entry.rule, entry.rule.whole(), now, all);
    // some of these tokens may be in transit or lost in a crash
    let refill = |tokens| match entry.rule.algorithm().windowed() {
        true => entry.own.wait_for(&entry.rule, entry.capacity(), now, entry.capacity()),
        false => entry.rule.fill().time_for(entry.rule.whole(), tokens),
    };
    let together = shared.search.correct(together, all, now.at, refill);
    let trip = Nanos::from_millis(standing.trip_ms.max(1).into());
    // a peer that has been silent for some time is expected to stay silent for as long again
    let silent = now.at.since(standing.silent_since);
    // if this slice already holds enough, the request does not wait for its refill
    let own = if own == Nanos::ZERO { Nanos::MAX } else { own };
    own.min(together.plus(trip).max(shared.search.next.since(now.at)).max(silent))
}
