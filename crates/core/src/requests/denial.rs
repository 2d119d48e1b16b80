//! Tells the denials that a key's counts justify from those that are due to the cluster.

use super::Limiter;
use super::check::{Attempt, Draft, Request};
use super::decide::needed_level;
use super::response::{Outcome, refilled_in};
use super::throttle;
use crate::cluster::summary::ClusterSummary;
use crate::escrow::denial_class::{CentralLevel, DenialClass};
use crate::escrow::policy::overshoot_max;
use crate::escrow::share::WHOLE;
use crate::escrow::throttle::{POSTPONED_MAX, SPREAD_WITHIN};
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, Reason};
use crate::model::key::KeyId;
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Shard};

impl Limiter {
    /// Makes the decision for a request that its `draft` denies for that `reason`.
    #[inline(never)]
    pub(super) fn deny(&self, entry: &mut Entry, request: &Request<'_>, draft: Draft, mut reason: Reason) -> Decision {
        let Request { check, now, summary, .. } = *request;
        let cost = check.cost + draft.earlier;
        let before = draft.ahead.saturating_add(draft.claimed);
        let all = before.saturating_add(cost + draft.reserved);
        let is_shared = self.clustered && entry.rule().is_sliced();
        let has_tokens = self.has_tokens(entry, request, draft);
        if self.skips_wait(entry, request, draft) {
            reason = Reason::OverLimit;
        }

        let outcome = Outcome { cost, reserved: draft.reserved, reason: Some(reason), has_tokens };
        let mut decision = Decision { cost: check.cost, ..self.decided(entry, draft.levels, outcome, now, summary) };
        // A window forgets its debt. So a flood that waited would pass through the timeouts again in each window.
        let is_flooded_window =
            entry.rule().algorithm().windowed() && entry.search().central().is_some_and(|key| key.is_flooded(now.at));
        if is_flooded_window {
            decision.confirm_wait = decision.confirm_wait.min(entry.rule().spec().base_wait());
        }
        if reason != Reason::OverLimit {
            return decision;
        }

        decision.remaining = decision.remaining.saturating_sub(draft.claimed);
        if before > 0 && !decision.allowed {
            decision.retry_after = decision.retry_after.max(refilled_in(entry, all, now));
        }
        let meets_no_queue = draft.ahead == 0 && request.ahead.is_none();
        if meets_no_queue && check.cost > 0 {
            throttle::note_denial(entry, &mut decision, Amount::tokens(cost + draft.reserved), summary, now);
            if is_shared && !decision.allowed {
                decision.retry_after = decision.retry_after.plus(distance_margin(entry, summary, now));
            }
        }
        decision
    }

    /// Whether the cluster has the tokens for a request, and for those that wait before it.
    fn has_tokens(&self, entry: &Entry, request: &Request<'_>, draft: Draft) -> bool {
        let before = draft.ahead.saturating_add(draft.claimed);
        let all = before.saturating_add(request.check.cost + draft.earlier + draft.reserved);
        self.clustered && entry.rule().is_sliced() && draft.levels.total.covers(needed_level(entry.rule(), all))
    }

    /// Whether a request that lacks tokens is denied as over the limit, and does not wait for the peers.
    ///
    /// Near peers soon show whether the level is too low. But a flood that waited for far ones would run into its
    /// callers' timeouts, and pass.
    pub(super) fn skips_wait(&self, entry: &Entry, request: &Request<'_>, draft: Draft) -> bool {
        let would_wait = draft.result == Err(Reason::Unconfirmed) && request.attempt == Attempt::First;
        would_wait && request.summary.has_far_member() && !self.has_tokens(entry, request, draft)
    }

    /// Notes a final denial under the key `id`, and returns whether one central limiter would surely have denied the
    /// request too. If it would have allowed it, the limit's statistics count a wrong denial.
    pub(crate) fn classify_denial(
        &self,
        shard: &mut Shard,
        id: KeyId,
        check: &Check<'_>,
        denied: &Decision,
        now: Now,
    ) -> bool {
        if !self.clustered {
            return true;
        }
        // claims don't count, because a batch that has made one may yet be denied for another key
        let awaited = shard.queued().before(id, 0);
        let class = if let Some(entry) = shard.find(id, now)
            && entry.rule().is_sliced()
        {
            let summary = self.summary.for_rule(self.summary.at(now.at), entry.rule());
            classify(entry, check, denied, awaited, summary, now)
        } else if denied.has_tokens {
            DenialClass::Wrong
        } else {
            DenialClass::Justified
        };
        if class == DenialClass::Wrong
            && let Ok(tally) = tally_of(shard, id, check, now)
        {
            shard.tallies().note_wrong_denial(tally);
        }
        class == DenialClass::Justified
    }

    /// See [`crate::node::Node::count_abandoned`].
    pub(crate) fn count_abandoned(
        &self,
        checks: &[Check<'_>],
        decisions: &[Decision],
        now: Now,
    ) -> Result<(), CheckError> {
        if decisions.iter().any(Decision::is_unavailable) {
            return Ok(());
        }
        for (check, decision) in checks.iter().zip(decisions) {
            let is_countable = check.cost > 0 && decision.reason != Some(Reason::TooLarge);
            if !decision.allowed && is_countable {
                self.count_denied(check, decision, now)?;
            }
            let id = self.table.key_id(check.limit, check.key);
            let mut shard = self.table.lock(id);
            let tally = tally_of(&mut shard, id, check, now)?;
            shard.tallies().note_abandoned(tally);
            if let Some(entry) = shard.find(id, now)
                && let Some(mut central) = entry.search().central()
            {
                central.note_timeout();
                entry.search_mut().set_central(central);
            }
        }
        Ok(())
    }
}

/// The time that a retry waits in addition, if a bucket's requests come to nodes that are far apart.
///
/// The peers may have used their overshoot without this node knowing yet. And pieces that are in transit are not refilled.
fn distance_margin(entry: &Entry, summary: ClusterSummary, now: Now) -> Nanos {
    let rule = entry.rule();
    if !summary.has_far_member() || rule.algorithm().windowed() {
        return Nanos::ZERO;
    }
    let grantors = entry.counter().cells().filter(|cell| now.at.since(cell.changed_at()) < SPREAD_WITHIN).count();
    let is_spread = entry.slice().share() < WHOLE || grantors > 1;
    if !is_spread {
        return Nanos::ZERO;
    }
    let repaid_in = rule.fill().time_for(rule.whole(), overshoot_max(rule, summary.members));
    repaid_in.plus(summary.trip()).min(POSTPONED_MAX)
}

fn tally_of(shard: &mut Shard, id: KeyId, check: &Check<'_>, now: Now) -> Result<u16, CheckError> {
    let rule = shard.rule(id, check.limit, check.key, now)?.into_owned();
    Ok(shard.catalog().tally(&rule))
}

/// Adds a denied request to the key's [`CentralLevel`], and classifies it. Queued requests wait for `awaited` tokens.
fn classify(
    entry: &mut Entry,
    check: &Check<'_>,
    denied: &Decision,
    awaited: u64,
    summary: ClusterSummary,
    now: Now,
) -> DenialClass {
    let rule = entry.rule();
    let level = entry.levels(now).total;
    let needed = needed_level(rule, check.cost + rule.reserved(check.priority).unwrap_or(0));
    // a request is counted when its wait ends, and a central limiter would have refilled its tokens meanwhile
    let without_pauses = ClusterSummary { stale_after: 0, ..summary };
    let longest_wait =
        if summary.has_far_member() { without_pauses.confirm_wait(rule.spec(), true) } else { Nanos::ZERO };
    let slack = rule.fill().refilled(rule.whole(), longest_wait);
    let by_level = if denied.has_tokens {
        DenialClass::Wrong
    } else if slack > Amount::ZERO && (level + slack).covers(needed + Amount::tokens(awaited)) {
        DenialClass::Doubtful
    } else {
        DenialClass::Justified
    };
    // the level of a window does not drift
    let highest =
        if denied.has_tokens && rule.algorithm().windowed() { DenialClass::Doubtful } else { DenialClass::Justified };
    let mut central = CentralLevel::after(entry.search().central(), rule, level, entry.granted(), now.at);
    let class = central.spend(check.cost, needed, slack, by_level);
    entry.search_mut().set_central(central);
    class.min(highest)
}
