//! Checks that a central store decides: prepares the queries, and applies the responses.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::check::{count, reserved, validate};
use super::response::decided;
use super::{Attempt, Node};
use crate::account::{StoreQuery, StoreReply};
use crate::algorithm::TOKEN;
use crate::decision::{Check, CheckError, Decision, Reason};
use crate::entry::{Entry, Levels};
use crate::time::{Nanos, Now};

impl Node {
    /// The query that a central store needs to decide `check`. `None` if the decision does not depend on usage; then
    /// [`Node::check`] decides. `episode` changes each time the store begins to decide.
    ///
    /// Every query must be followed by [`Node::apply_replies`], [`Node::note_counted`] or [`Node::undo_query`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn store_query(&self, check: &Check<'_>, now: Now, episode: u32) -> Result<Option<StoreQuery>, CheckError> {
        validate(check.key, check.cost)?;
        let id = self.key_id(check.limit, check.key);
        let mut shard = self.shard(id).lock();
        let rule = Arc::clone(shard.catalog.rule(check.limit, check.key)?);
        let reserve = reserved(&rule, check.priority)?;
        if rule.rate().is_fixed() || rule.can_never_grant(check.cost, reserve) {
            return Ok(None);
        }
        if shard.place(id).is_none() && check.cost == 0 {
            return Ok(Some(StoreQuery::of_none(id, rule, reserve, now)));
        }
        let known = shard.place(id);
        let place = shard.locate(known, id, check.limit, check.key, now)?;
        let heard = Nanos(self.heard_all.load(Relaxed));
        Ok(Some(shard.at(place).query(now, reserve, episode, heard)))
    }

    /// The store may not have received `query`, so its tokens are owed again.
    pub fn undo_query(&self, query: &StoreQuery) {
        if let Some(entry) = self.shard(query.key).lock().find(query.key) {
            entry.undo_query(query);
        }
    }

    /// The store has received `query` and has counted a grant of `cost` tokens. Unless this node grants them too, it
    /// gives them back with the next query.
    pub fn note_counted(&self, query: &StoreQuery, cost: u64) {
        if let Some(entry) = self.shard(query.key).lock().find(query.key) {
            entry.note_counted(query, cost);
        }
    }

    /// Applies a central store's responses to `checks` and returns the decisions. With `all`, the checks are granted
    /// together or not at all.
    ///
    /// `alone` says that the store is the only source of information about the peers, so that the node adopts its
    /// usage.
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
        let mut shard = self.shard(id).lock();
        let mut decision = answer(check, query, reply, now, granted, self.standing());
        if !all_granted && reason.is_none() {
            (decision.allowed, decision.delay) = (false, Nanos::ZERO);
        }
        let enforced = query.rule.spec().enforce;
        if shard.place(id).is_none() && check.cost == 0 {
            let tally = shard.catalog.tally(&query.rule);
            count(&mut shard, tally, &decision, attempt, enforced);
            return Ok(decision);
        }
        let known = shard.place(id);
        let place = match shard.locate(known, id, check.limit, check.key, now) {
            Ok(place) => place,
            Err(error) => {
                if let Some(entry) = shard.find(id) {
                    entry.note_counted(query, granted);
                }
                return Err(error);
            }
        };
        let entry = shard.at(place);
        if attempt == Attempt::First {
            entry.demand.add(now.at, check.cost);
        }
        entry.note_counted(query, granted);
        let level = entry.levels(now).own;
        entry.spend(now, level, granted.cast_signed() * TOKEN);
        if alone {
            entry.align(now, reply.used);
        }
        let recounted = u32::from(enforced && matches!(attempt, Attempt::Again(Some(_))));
        entry.denied = entry.denied.saturating_sub(recounted).saturating_add(u32::from(!decision.allowed));
        if !decision.allowed {
            entry.note_denied(decision.reason, now.at);
        }
        let tally = entry.tally;
        shard.note_grant(place, granted);
        if all_granted || reason.is_some() {
            count(&mut shard, tally, &decision, attempt, enforced);
        }
        Ok(decision)
    }
}

/// The decision that follows from the store's state.
fn answer(
    check: &Check<'_>,
    query: &StoreQuery,
    reply: StoreReply,
    now: Now,
    granted: u64,
    standing: super::Standing,
) -> Decision {
    let now = Now { wall: reply.wall, ..now };
    let rule = &query.rule;
    let whole = crate::untouched::Untouched::full(crate::share::WHOLE);
    let mut entry = Entry::new(query.key, Arc::clone(rule), crate::share::WHOLE, &whole, now);
    let own = reply.used.level(rule);
    entry.own.set(rule, rule.whole(), now, own);
    let reason = (!reply.granted).then_some(Reason::OverLimit);
    let levels = Levels { own, total: own, is_lost: false };
    let mut decision = decided(&entry, levels, check.cost, query.reserved, reason, now, standing);
    if granted > 0 && rule.algorithm() == crate::limit::Algorithm::LeakyBucket {
        let before = rule.whole() - own - granted.cast_signed() * TOKEN;
        decision.delay = rule.fill().time_for(rule.whole(), before.max(0));
    }
    decision
}
