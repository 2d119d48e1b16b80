//! What a decision tells the caller: the remaining tokens, when to retry, and when the limit is full again.

use super::Limiter;
use super::decide::{needed, needed_level};
use crate::cluster::summary::ClusterSummary;
use crate::model::amount::Amount;
use crate::model::decision::{Decision, Reason};
use crate::model::limit::{OnPartition, Rule};
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Levels};

/// A member that has been silent for a shorter time may only have stalled, or be restarting.
const STALL_MAX: Nanos = Nanos::from_secs(5);
/// After a longer silence, a dead member is expected to stay away for at least this long.
const OUTAGE_EXPECTED: Nanos = Nanos::from_secs(60);

/// What a request has asked for, and why it was denied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub cost: u64,
    /// The tokens that the request must leave for requests of a higher priority.
    pub reserved: u64,
    pub reason: Option<Reason>,
    /// See [`Decision::has_tokens`].
    pub has_tokens: bool,
}

/// The decision of a rule that is blocked or unlimited.
pub(super) fn fixed(rule: &Rule, cost: u64) -> Decision {
    let is_granted = rule.rate().is_unlimited();
    let enforced = rule.spec().enforce;
    Decision {
        allowed: is_granted || !enforced,
        reason: (!is_granted).then_some(Reason::OverLimit),
        cost,
        capacity: rule.capacity(),
        window: rule.window(),
        remaining: rule.capacity(),
        used: 0,
        retry_after: if is_granted || !enforced { Nanos::ZERO } else { Nanos::MAX },
        reset_after: Nanos::ZERO,
        delay: Nanos::ZERO,
        confirm_wait: Nanos::ZERO,
        has_tokens: false,
    }
}

/// The decision of a starting node. `rule` is only what the node has so far.
pub(crate) fn undecided(rule: &Rule, cost: u64, summary: ClusterSummary) -> Decision {
    let is_enforced = rule.spec().enforce;
    Decision {
        allowed: !is_enforced,
        reason: Some(Reason::Unavailable),
        retry_after: if is_enforced { summary.trip() } else { Nanos::ZERO },
        confirm_wait: rule.spec().base_wait(),
        ..fixed(rule, cost)
    }
}

/// The decision for a key that is banned until that millisecond since the Unix epoch.
pub(crate) fn banned(rule: &Rule, cost: u64, until: u64, now: Now) -> Decision {
    let left = Nanos::from_millis(until).since(Nanos(now.wall));
    let enforced = rule.spec().enforce;
    Decision {
        allowed: !enforced,
        reason: Some(Reason::Banned),
        window: if rule.is_concurrency() { Nanos::ZERO } else { rule.window_at(now.wall) },
        remaining: 0,
        retry_after: if enforced { left } else { Nanos::ZERO },
        reset_after: left,
        ..fixed(rule, cost)
    }
}

/// The time until the whole limit can supply `tokens`, for example to all requests in a queue.
///
/// For a bucket, `tokens` may exceed the capacity, because waiting requests take the refill as it comes. For a window,
/// the result is at most the time until the window is full.
pub(super) fn refilled_in(entry: &Entry, tokens: u64, now: Now) -> Nanos {
    let rule = entry.rule();
    let tokens = Amount::tokens(tokens);
    if rule.algorithm().windowed() {
        entry.known().wait_for(rule, rule.whole(), now, tokens.min(rule.whole()))
    } else {
        let wait = |tokens| rule.fill().time_for(rule.whole(), tokens - entry.levels(now).total);
        entry.lapse().map_or(wait(tokens), |lapse| lapse.shorten(wait(tokens), wait(tokens - lapse.tokens), now))
    }
}

impl Limiter {
    /// Makes the decision. `levels` are the tokens left after it.
    #[inline(always)]
    pub(super) fn decided(
        &self,
        entry: &Entry,
        levels: Levels,
        outcome: Outcome,
        now: Now,
        summary: ClusterSummary,
    ) -> Decision {
        let rule = entry.rule();
        let Outcome { cost, reason, .. } = outcome;
        if rule.rate().is_blocked_or_unlimited() {
            return fixed(rule, cost);
        }

        let enforced = rule.spec().enforce;
        // If a search has just failed, `remaining` must not promise more tokens than it has found at all nodes, even if
        // the level is higher.
        let has_search_failed = reason.is_some() && entry.search().is_over(now.at);
        let total = if has_search_failed { entry.search().outcome().held.min(levels.total) } else { levels.total };
        let remaining = Levels { total, ..levels }.remaining();

        let retry_after = match reason {
            Some(_) if enforced => self.retry_after(entry, outcome, now, summary),
            // a request of cost 0 learns when the next token is due
            None if cost == 0 && remaining == 0 => self.wait_for(entry, 1, 0, now, summary),
            _ => Nanos::ZERO,
        };

        let mut reset_after = entry.wait_for_level(rule.whole(), now);
        reset_after = reset_after.max(entry.level().span_left(now));
        if reset_after == Nanos::ZERO && remaining < rule.capacity() {
            reset_after = entry.wait_for(entry.capacity(), now);
        }

        Decision {
            allowed: reason.is_none() || !enforced,
            reason,
            cost,
            capacity: rule.capacity(),
            window: rule.window_at(now.wall),
            remaining,
            used: rule.capacity().saturating_sub_signed(levels.total.floor()),
            retry_after,
            reset_after,
            delay: Nanos::ZERO,
            has_tokens: outcome.has_tokens,
            confirm_wait: if reason.is_some_and(Reason::awaits_peers) {
                summary.confirm_wait(rule.spec(), outcome.has_tokens)
            } else {
                Nanos::ZERO
            },
        }
    }

    /// The time until a retry can succeed, never zero.
    #[inline(never)]
    fn retry_after(&self, entry: &Entry, outcome: Outcome, now: Now, summary: ClusterSummary) -> Nanos {
        let silent = now.at.since(self.summary.heard_all());
        match outcome.reason {
            Some(Reason::TooLarge) => Nanos::MAX,
            Some(Reason::Unconfirmed | Reason::Unavailable) => {
                // a peer that has been silent for some time is expected to stay silent for as long again
                let waited = entry.search().waited(now.at).unwrap_or_default();
                summary.trip().max(waited)
            }
            Some(Reason::Partition)
                if silent >= STALL_MAX && is_left_to_dead_member(entry, outcome.cost, now, summary) =>
            {
                self.at_most_until_forgotten(silent.max(OUTAGE_EXPECTED), outcome.reason, now)
            }
            reason => {
                let wait = self.wait_for(entry, outcome.cost, outcome.reserved, now, summary).max(Nanos(1));
                self.at_most_until_forgotten(wait, reason, now)
            }
        }
    }

    /// Caps the `wait` after a denial for `partition` at the time until the silent member is forgotten. The other
    /// members then take over its share, so its tokens come back.
    pub(crate) fn at_most_until_forgotten(&self, wait: Nanos, reason: Option<Reason>, now: Now) -> Nanos {
        if reason != Some(Reason::Partition) {
            return wait;
        }
        match self.summary.heard_all().plus(self.forget_after).since(now.at) {
            // The member is still there after `forget_after`, so other nodes reach it and only a link is broken. Nobody
            // knows for how long, so let the caller retry soon.
            Nanos::ZERO => wait.min(Nanos::SECOND),
            left => wait.min(left),
        }
    }

    /// The time until a request for `cost` tokens can be granted, either from this node's slice or with tokens from the
    /// peers, whichever is sooner.
    ///
    /// Tokens from the peers are only available once the next search may begin. They also take a round trip longer,
    /// because a piece is not refilled while it is in transit.
    #[inline(never)]
    fn wait_for(&self, entry: &Entry, cost: u64, reserved: u64, now: Now, summary: ClusterSummary) -> Nanos {
        let rule = entry.rule();
        let need = Amount::tokens(cost);
        let all = needed_level(rule, cost + reserved);
        let own = entry.wait_for(needed(entry, need, reserved), now);
        // a peer that has been silent for some time is expected to stay silent for as long again
        let silent = if summary.silent > 0 { now.at.since(self.summary.heard_all()) } else { Nanos::ZERO };
        if entry.capacity() == rule.whole() && own > Nanos::ZERO {
            // this node has the whole share, so the peers have no tokens to give
            return own.max(allowed_by_level_in(entry, need, now, summary));
        }

        let together = entry.wait_for_level(all, now);
        if entry.lapse().is_some() && together > Nanos::ZERO {
            // what the last search has found will not hold after the lapse
            return together;
        }

        // The level may include tokens that no slice holds, for example because they are in transit. So the wait is
        // corrected by what the last failed search has found.
        let outcome = entry.search().outcome();
        let corrected = || outcome.correct(together, all, now.at, |tokens| refill_time(entry, tokens, now));
        let together = if entry.search().is_over(now.at) { corrected() } else { together };

        let trip = summary.trip();
        // If this slice already holds enough, its refill is not what the request waits for. Only the estimate for the
        // whole limit applies then.
        let own = if own == Nanos::ZERO { Nanos::MAX } else { own.max(allowed_by_level_in(entry, need, now, summary)) };
        own.min(together.plus(trip).max(outcome.next.since(now.at)).max(silent))
    }
}

/// Whether no refill can help a request for `cost` tokens while a member is dead. The other members would hold too few
/// tokens even if they got back all that the key has used.
fn is_left_to_dead_member(entry: &Entry, cost: u64, now: Now, summary: ClusterSummary) -> bool {
    let within_reach = entry.capacity() + entry.search().outcome().held_by_peers + entry.missing(now);
    let lacks_share = entry.search().is_over(now.at) && within_reach < Amount::tokens(cost);

    summary.has_dead && (lacks_share || entry.rule().on_partition(summary.on_partition) == OnPartition::Deny)
}

/// The time until the key's level no longer denies a request for `need` tokens.
fn allowed_by_level_in(entry: &Entry, need: Amount, now: Now, summary: ClusterSummary) -> Nanos {
    let has_tokens_in = entry.used_up_for(need, now, summary);
    let has_room_in = entry.rule().spec().max_delay.map(|_| entry.wait_for_level(needed_level(entry.rule(), 0), now));
    has_tokens_in.max(has_room_in.unwrap_or_default())
}

/// The time in which a key regains `tokens`. For a window, that is the time until this node's slice is full.
fn refill_time(entry: &Entry, tokens: Amount, now: Now) -> Nanos {
    let rule = entry.rule();
    if rule.algorithm().windowed() {
        entry.wait_for(entry.capacity(), now)
    } else {
        rule.fill().time_for(rule.whole(), tokens)
    }
}
