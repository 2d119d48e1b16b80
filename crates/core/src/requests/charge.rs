//! Charges take their tokens even if there are too few.

use super::Limiter;
use super::early::Spent;
use super::response::{Outcome, fixed};
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, LimitRef, Reason, validate_change};
use crate::model::time::Now;

use super::check::{Attempt, count};

impl Limiter {
    /// Takes `cost` tokens even if there are fewer. Returns the decision, and the whole tokens that are left, which are
    /// negative for a debt.
    ///
    /// If `limit` names no plan, the plan of the key's last check applies. If the charge leaves this node's slice in
    /// debt, a search at the peers may be requested.
    pub(crate) fn charge(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        cost: u64,
        now: Now,
    ) -> Result<(Decision, i64), CheckError> {
        self.spend_in_full(limit, key, cost, None, now)
    }

    /// Takes the cost of a check that was `denied`, as [`Self::charge`] does. Returns the denial, updated for the
    /// tokens that were taken.
    ///
    /// Takes nothing if the key is banned, or if a metered dry run has already taken the tokens.
    pub(crate) fn count_denied(&self, check: &Check<'_>, denied: &Decision, now: Now) -> Result<Decision, CheckError> {
        if denied.reason == Some(Reason::Banned) || self.summary.get().is_starting() {
            return Ok(*denied);
        }
        let (own, _) = self.spend_in_full(check.limit, check.key, check.cost, Some(denied), now)?;
        Ok(own.after_denial(denied, check.cost))
    }

    fn spend_in_full(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        cost: u64,
        denied: Option<&Decision>,
        now: Now,
    ) -> Result<(Decision, i64), CheckError> {
        validate_change(key, cost)?;
        let last_plan = self.table.last_plan(limit, key, true, now);
        let limit = limit.or_plan(last_plan.as_deref());
        let id = self.table.key_id(limit, key);
        let mut shard = self.table.lock(id);
        let rule = &shard.rule(id, limit, key, now)?.into_owned();
        rule.reject_without_lease(1)?;

        let is_charge = denied.is_none();
        if is_charge
            && cost > 0
            && let Some(counting) = rule.for_counting()
        {
            // The key's rate is 0, so its rule counts nothing. But work that ends after a customer was suspended must
            // still be billed, so the charge is counted under a dry run of that rule.
            let index = shard.locate_under(id, &counting, key, now)?;
            let levels = shard.at(index, now).levels(now);
            shard.grant(index, cost, Amount::tokens(cost), levels, self.summary.get(), now);
        }

        let is_taken_by_dry_run = denied.is_some_and(|denied| denied.allowed && rule.counts_all());
        if !rule.has_counts() || is_taken_by_dry_run {
            let decision = denied.copied().unwrap_or(Decision { allowed: true, reason: None, ..fixed(rule, cost) });
            return Ok((decision, decision.remaining.cast_signed()));
        }

        let index = self.locate(&mut shard, id, limit, key, now)?;
        let levels = shard.at(index, now).levels(now);
        shard.grant(index, cost, Amount::tokens(cost), levels, self.summary.get(), now);
        let entry = shard.at(index, now);
        let spent = Spent { cost, gap: entry.slice().demand.quiet_for(now.at) };
        if is_charge {
            entry.add_demand(now.at, cost);
        }
        self.cover_debt(entry, now);
        self.keep_refill(entry, spent, now);

        let levels = entry.levels(now);
        let outcome = Outcome { cost, reserved: 0, reason: denied.and_then(|d| d.reason), has_tokens: false };
        let summary = self.summary.for_rule(self.summary.at(now.at), entry.rule());
        let decision = self.decided(entry, levels, outcome, now, summary);
        let tally = entry.tally();
        let enforced = entry.rule().spec().enforce;
        if is_charge {
            count(&mut shard, tally, &decision, Attempt::First, enforced);
        }
        Ok((decision, levels.total.floor()))
    }
}
