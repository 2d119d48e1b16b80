//! Checks that a central store decides: prepares the queries, and applies the responses.

use std::sync::Arc;

use super::Limiter;
use super::check::{Attempt, count, reserved};
use super::response::Outcome;
use crate::amount::Amount;
use crate::decision::{Check, CheckError, Decision, Reason, validate};
use crate::limit::Algorithm;
use crate::slice::Steps;
use crate::slice::share::WHOLE;
use crate::store::{StoreQuery, StoreReply};
use crate::summary::ClusterSummary;
use crate::table::Entry;
use crate::time::{Nanos, Now};

impl Limiter {
    /// The query that a central store needs to decide `check`. `None` if the decision does not depend on usage; then
    /// the node decides. `episode` changes each time the store begins to decide.
    ///
    /// Every query must be followed by [`Self::apply_replies`], [`Self::note_counted`] or [`Self::undo_query`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn store_query(&self, check: &Check<'_>, now: Now, episode: u32) -> Result<Option<StoreQuery>, CheckError> {
        validate(check.key, check.cost)?;
        let id = self.table.key_id(check.limit, check.key);
        let mut shard = self.table.lock(id);
        let rule = shard.rule(id, check.limit, check.key, now)?.into_owned();
        let reserve = reserved(&rule, check.priority)?;
        let is_decided = rule.rate().is_fixed() || rule.banned_until().is_some() || rule.is_concurrency();
        if is_decided || rule.can_never_grant(check.cost, reserve) {
            return Ok(None);
        }
        if shard.index_of(id).is_none() && check.cost == 0 {
            return Ok(Some(StoreQuery::of_none(id, rule, reserve, now)));
        }
        let index = shard.locate(id, check.limit, check.key, now)?;
        Ok(Some(shard.at(index, now).query(now, reserve, episode, self.summary.heard_all())))
    }

    /// Undoes a query that the store may not have received. The next query reports its owed tokens again.
    pub fn undo_query(&self, query: &StoreQuery) {
        if let Some(entry) = self.table.lock(query.key).find_untouched(query.key) {
            entry.undo_query(query);
        }
    }

    /// Notes that the store has received `query` and has counted a grant of `cost` tokens. Unless this node grants the
    /// tokens too, it gives them back with the next query.
    pub fn note_counted(&self, query: &StoreQuery, cost: u64) {
        if let Some(entry) = self.table.lock(query.key).find_untouched(query.key) {
            entry.note_counted(query, cost);
        }
    }

    /// Applies a central store's responses to `checks` and returns the decisions. With `all`, the checks are granted
    /// together or not at all.
    ///
    /// `alone` says that the store is the only source of information about the peers. The node then adopts the usage
    /// that the store reports.
    ///
    /// # Errors
    /// The index of the first check whose limit has been removed meanwhile, and the error. The responses before it have
    /// been applied.
    pub fn apply_replies(
        &self,
        checks: &[(&Check<'_>, &StoreQuery, StoreReply)],
        now: Now,
        attempt: impl Fn(usize) -> Attempt,
        all: bool,
        alone: bool,
    ) -> Result<Vec<Decision>, (usize, CheckError)> {
        let refuses = |query: &StoreQuery, reply: &StoreReply| !reply.granted && query.rule.spec().enforce;
        let granted = !all || !checks.iter().any(|(_, query, reply)| refuses(query, reply));
        let take = |(i, (check, query, reply)): (usize, &(&Check<'_>, &StoreQuery, StoreReply))| {
            self.apply_reply(check, query, *reply, now, attempt(i), granted, alone).map_err(|e| (i, e))
        };
        checks.iter().enumerate().map(take).collect()
    }

    #[allow(clippy::too_many_arguments)] // one answer's whole context, private to the batch above
    fn apply_reply(
        &self,
        check: &Check<'_>,
        query: &StoreQuery,
        reply: StoreReply,
        now: Now,
        attempt: Attempt,
        all_granted: bool,
        alone: bool,
    ) -> Result<Decision, CheckError> {
        let id = query.key;
        let reason = (!reply.granted).then_some(Reason::OverLimit);
        let granted = if reply.granted && all_granted { check.cost } else { 0 };
        let mut shard = self.table.lock(id);
        let mut decision = self.decision_of_store(check, query, reply, now, granted);
        if !all_granted && reason.is_none() {
            (decision.allowed, decision.delay) = (false, Nanos::ZERO);
        }
        let enforced = query.rule.spec().enforce;
        // the limit may have been removed or blocked meanwhile
        let rule = shard.rule(id, check.limit, check.key, now).map(|rule| rule.rate().is_fixed());
        if let Some(entry) = shard.find_untouched(id) {
            entry.note_counted(query, granted);
        }
        if rule? || shard.index_of(id).is_none() && check.cost == 0 {
            let tally = shard.catalog().tally(&query.rule);
            count(&mut shard, tally, &decision, attempt, enforced);
            return Ok(decision);
        }
        let index = shard.locate(id, check.limit, check.key, now)?;
        shard.at(index, now).follow_store(now, reply.used);
        let levels = shard.at(index, now).levels(now);
        if granted > 0 {
            shard.grant(index, granted, Amount::tokens(granted), levels, now);
        }
        let entry = shard.at(index, now);
        if attempt == Attempt::First {
            entry.slice.demand.add(now.at, check.cost);
        }
        if alone {
            entry.align(now, reply.used);
        }
        entry.note_decision(&decision, attempt.reason(), now.at);
        let tally = entry.tally;
        if all_granted || reason.is_some() {
            count(&mut shard, tally, &decision, attempt, enforced);
        }
        Ok(decision)
    }

    /// The decision that follows from the store's state.
    fn decision_of_store(
        &self,
        check: &Check<'_>,
        query: &StoreQuery,
        reply: StoreReply,
        now: Now,
        granted: u64,
    ) -> Decision {
        let (rule, now) = (&query.rule, Now { wall: reply.wall, ..now });
        let mut entry = Entry::new(query.key, Arc::clone(rule), WHOLE, &Steps::new(WHOLE), now);
        entry.follow_store(now, reply.used);
        entry.align(now, reply.used);
        let (levels, reason) = (entry.levels(now), (!reply.granted).then_some(Reason::OverLimit));
        let outcome = Outcome { cost: check.cost, reserved: query.reserved, reason };
        let mut decision =
            self.decided(&entry, levels, outcome, now, ClusterSummary { members: 1, ..ClusterSummary::default() });
        if granted > 0 && rule.algorithm() == Algorithm::LeakyBucket {
            decision.delay = rule.fill().time_for(rule.whole(), rule.whole() - levels.total - Amount::tokens(granted));
        }
        decision
    }
}
