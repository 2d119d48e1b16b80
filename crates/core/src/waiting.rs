//! How long a refused request may wait, and when it is tried again.

use crate::decision::{Decision, Reason};
use crate::slice::policy::overdue_after;
use crate::time::{Instant, Nanos};

/// The shortest time until a retry, unless tokens arrive.
pub(crate) const SOONEST: Nanos = Nanos(100_000);
/// A request that waits for peers is retried after a round trip, clamped to these bounds. If round trips are much
/// shorter, it is retried when a response is overdue, so that its search asks the next peer.
const LOOK_AGAIN: (Nanos, Nanos) = (Nanos::from_millis(20), Nanos::from_millis(200));

/// How long a refused request may wait in total, if its caller is willing to wait for `wait`.
#[must_use]
pub fn hold_time(decision: &Decision, wait: Nanos) -> Nanos {
    match decision.reason {
        Some(Reason::TooLarge | Reason::Banned | Reason::QueueFull) | None => Nanos::ZERO,
        // a dry run reports what an enforced limit would do, so it also waits for peers
        Some(Reason::Unconfirmed | Reason::Unavailable) if decision.allowed => decision.confirm_wait,
        Some(Reason::Unconfirmed | Reason::Unavailable) => wait.max(decision.confirm_wait),
        Some(Reason::OverLimit | Reason::Partition) if decision.allowed => Nanos::ZERO,
        Some(Reason::OverLimit | Reason::Partition) => wait,
    }
}

/// The decisions that a request waits for. A dry run refuses nothing. So the decision of a dry run is awaited only if
/// all checks are allowed, and only while peers may still have the tokens for it.
pub(crate) fn awaited(decisions: &[Decision]) -> impl Iterator<Item = &Decision> {
    let is_granted = decisions.iter().all(|d| d.allowed);
    decisions.iter().filter(move |d| match is_granted {
        true => d.awaits_peers(),
        false => !d.allowed && d.reason.is_some(),
    })
}

/// When to retry after these refusals. `None` if waiting any longer is useless.
#[must_use]
pub fn next(refused: &[Decision], start: Instant, wait: Nanos, now: Instant) -> Option<Instant> {
    // all checks must be granted, so the shortest wait counts
    let until = awaited(refused).map(|d| start.plus(hold_time(d, wait))).min()?;
    let again = awaited(refused).map(|d| match d.reason {
        Some(Reason::OverLimit) => now.plus(d.retry_after.max(SOONEST)),
        // a response from a peer triggers a retry at once
        Some(Reason::Partition) => now.plus(d.retry_after.clamp(LOOK_AGAIN.0, LOOK_AGAIN.1)),
        _ => now.plus(d.retry_after.clamp(LOOK_AGAIN.0, LOOK_AGAIN.1).min(overdue_after(d.retry_after))),
    });
    let again = again.max();
    (until > now).then(|| again.map_or(until, |again| again.min(until)))
}
