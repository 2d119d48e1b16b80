//! How long a denied request may wait, and when it is tried again.

use crate::escrow::policy::overdue_after;
use crate::model::decision::{Decision, Reason};
use crate::model::limit::CONFIRM_WAIT_DEFAULT;
use crate::model::time::{Instant, Nanos};

/// The longest pause between two attempts at a store. Nothing tells the node of a refund or a reset there.
pub const PAUSE_MAX: Nanos = Nanos::from_millis(250);

/// The shortest time for which a retry is scheduled. Tokens that arrive from a peer may cause an earlier one.
pub(crate) const SOONEST: Nanos = Nanos(100_000);
/// The shortest and the longest time until a request that waits for peers is retried.
///
/// Within these bounds, the time is the denial's `retry_after`. On a fast network, the retry comes earlier, as soon as
/// a peer's response is overdue. The node can then ask the next peer.
const LOOK_AGAIN: (Nanos, Nanos) = (Nanos::from_millis(20), Nanos::from_millis(200));

/// How long a denied request may wait in total, if its caller is willing to wait for `wait`.
#[must_use]
pub fn hold_time(decision: &Decision, wait: Nanos) -> Nanos {
    match decision.reason {
        Some(Reason::TooLarge | Reason::Banned | Reason::QueueFull) | None => Nanos::ZERO,
        // A dry run must report what an enforced limit would do, so it waits for peers' tokens too.
        Some(Reason::Unconfirmed | Reason::Unavailable) if decision.allowed => decision.confirm_wait,
        Some(Reason::Unconfirmed | Reason::Unavailable) => wait.max(decision.confirm_wait),
        Some(Reason::OverLimit | Reason::Partition) if decision.allowed => Nanos::ZERO,
        Some(Reason::OverLimit | Reason::Partition) => wait,
    }
}

/// Returns those of a request's `decisions` that keep it waiting.
///
/// If any check is denied, these are the denials. Otherwise they are the dry runs that peers may still have the tokens
/// for.
pub(crate) fn awaited(decisions: &[Decision]) -> impl Iterator<Item = &Decision> {
    let is_granted = decisions.iter().all(|d| d.allowed);
    decisions.iter().filter(move |d| if is_granted { d.awaits_peers() } else { !d.allowed && d.reason.is_some() })
}

/// When to retry after these denials. `None` if waiting any longer is useless.
#[must_use]
pub fn next(denied: &[Decision], start: Instant, wait: Nanos, now: Instant) -> Option<Instant> {
    // A batch needs all its checks granted, so it gives up when the first of them may wait no longer.
    let until = awaited(denied).map(|d| start.plus(hold_time(d, wait))).min()?;
    // `bounded` may use its overshoot then, even if the request can wait for longer
    let overdraft = start.plus(CONFIRM_WAIT_DEFAULT);
    let overdraft = if overdraft > now { overdraft } else { Instant::NEVER };
    let again = awaited(denied).map(|d| match d.reason {
        Some(Reason::OverLimit) => now.plus(d.retry_after.max(SOONEST)),
        // The retries below are only a fallback, because a response from a peer triggers a retry at once.
        Some(Reason::Partition) => now.plus(d.retry_after.clamp(LOOK_AGAIN.0, LOOK_AGAIN.1)),
        _ => now.plus(d.retry_after.clamp(LOOK_AGAIN.0, LOOK_AGAIN.1).min(overdue_after(d.retry_after))).min(overdraft),
    });
    let again = again.max();
    (until > now).then(|| again.map_or(until, |again| again.min(until)))
}
