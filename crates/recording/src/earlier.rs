//! Finds what a key had used before its first recorded request. Without that, a used-up key would seem full.
//!
//! The usage is told as tokens that were taken at earlier times. That fits every algorithm, and any rate that is tried.

use spillgate_core::decision::{Check, Decision};
use spillgate_core::limit::{Algorithm, CAPACITY_MAX, Rule};
use spillgate_core::node::Node;
use spillgate_core::time::{Nanos, Now};

use super::action::Action;

/// A bucket's earlier usage begins at most this long ago.
const REFILLED_FOR_MAX: Nanos = Nanos::from_secs(86_400);

/// The wall-clock time, the action and the tokens of each step.
pub type Uses = Vec<(Nanos, Action, u64)>;

/// The uses that leave the key as the request has found it. The `decision` tells that also if a store has the counts.
pub(super) fn uses(node: &Node, rule: &Rule, action: Action, check: &Check<'_>, decision: &Decision, now: Now) -> Uses {
    let has_taken = match action {
        Action::Check => decision.reason.is_none() || rule.counts_all(),
        _ => action.takes_tokens(),
    };
    let used = decision.used.saturating_sub(if has_taken { decision.cost } else { 0 }).min(CAPACITY_MAX);
    if used == 0 {
        return Vec::new();
    }

    let time = Nanos(now.wall);
    let at = |time| vec![(time, Action::Earlier, used)];
    match rule.algorithm() {
        Algorithm::TokenBucket | Algorithm::LeakyBucket => of_bucket(used, rule, decision, time),
        Algorithm::ExpiringCounter => at(time.since(rule.window().since(decision.reset_after))),
        Algorithm::SlidingWindow => spread(used, node.table().older_uses(check.limit, check.key, now), time),
        Algorithm::FixedWindow | Algorithm::CalendarWindow | Algorithm::Concurrency => at(time),
    }
}

/// A bucket doesn't tell when its tokens were taken, but under a faster rate it would lack fewer. So the key takes twice
/// as many, early enough for half of them to come back. At twice the rate, it then begins full.
fn of_bucket(used: u64, rule: &Rule, decision: &Decision, time: Nanos) -> Uses {
    let token_nanos = 1e9 / rule.rate().per_second();
    let refilled = used.min((REFILLED_FOR_MAX.0 as f64 / token_nanos) as u64).min(CAPACITY_MAX - used);

    // `used` is rounded up, and `reset_after` is exact
    let fraction_nanos = (decision.used as f64 * token_nanos - decision.reset_after.0 as f64).clamp(0.0, token_nanos);
    let taken_at = time.since(Nanos((refilled as f64 * token_nanos + fraction_nanos).ceil() as u64));

    vec![(taken_at, Action::Earlier, used + refilled), (time, Action::Start, used.saturating_sub(rule.capacity()))]
}

/// Gives the `used` tokens the times of the `older` uses that this node knows. The others count as taken at `time`.
fn spread(mut used: u64, older: Vec<(Nanos, u64)>, time: Nanos) -> Uses {
    let mut uses = Vec::new();
    for (time, tokens) in older.into_iter().chain([(time, u64::MAX)]) {
        let tokens = tokens.min(used);
        used -= tokens;
        uses.extend((tokens > 0).then_some((time, Action::Earlier, tokens)));
    }
    uses
}
