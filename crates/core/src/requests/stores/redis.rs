//! Requests that a central store (Redis) carries out: prepares the queries, and applies the responses.
//!
//! While the store decides, it carries out each request first, and the node then makes the same change to its own
//! counts. A key's *account* has what the node owes the store: the grants, refunds and resets that the store has not
//! heard of. The next query carries them. See [`crate::store`].

use std::sync::Arc;

use crate::cluster::summary::ClusterSummary;
use crate::escrow::Steps;
use crate::escrow::share::WHOLE;
use crate::model::algorithm::WindowSpan;
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, Reason, validate, validate_change};
use crate::model::key::KeyId;
use crate::model::limit::{Algorithm, Origin, Rule};
use crate::model::time::Now;
use crate::requests::Limiter;
use crate::requests::check::{Attempt, Request, WithoutEntry, count, reserved};
use crate::requests::response::Outcome;
use crate::store::{
    Account, Agreement, Doubt, Episode, StoreOp, StoreQuery, StoreReply, StoreResult, StoreUsage, limit_of,
};
use crate::table::{AtStore, Entry, EntryIndex, Flag, Shard};

/// A store's response, with the query that it belongs to.
#[derive(Clone, Copy, Debug)]
pub struct StoreResponse<'a> {
    /// The key's text.
    pub key: &'a str,
    /// The query.
    pub query: &'a StoreQuery,
    /// The response.
    pub reply: &'a StoreReply,
    /// Whether the store is the only source of information about the other nodes. The node then adopts its usage.
    pub is_alone: bool,
}

impl Limiter {
    /// The query that a central store needs to carry out `op` with the key and the cost of `check`. `None` if the
    /// result does not depend on a count that the store keeps; then the node handles the request.
    ///
    /// May create the key's entry. The query includes what this node owes the store for the key.
    ///
    /// Every query must be followed by [`Self::apply_check`], [`Self::apply_change`], [`Self::note_counted`] or
    /// [`Self::undo_query`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn store_query(
        &self,
        check: &Check<'_>,
        op: StoreOp,
        episode: Episode,
        now: Now,
    ) -> Result<Option<StoreQuery>, CheckError> {
        let Check { key, cost, .. } = *check;
        let is_check = matches!(op, StoreOp::Check | StoreOp::Try);
        if is_check {
            validate(key, cost)?;
        } else {
            validate_change(key, cost)?;
        }
        let belongs_to_check = is_check || matches!(op, StoreOp::ChargeDenied(_));
        if belongs_to_check && self.summary.get().is_starting() {
            return Ok(None);
        }

        let id = self.table.key_id(check.limit, key);
        let mut shard = self.table.lock(id);
        let rule = shard.rule(id, check.limit, key, now)?.into_owned();
        let reserved = if is_check { reserved(&rule, check.priority)? } else { 0 };
        // A metered dry run has already taken the tokens of the check that it would have denied, so they must not be
        // charged again.
        let is_counted = matches!(op, StoreOp::ChargeDenied(_)) && rule.counts_all();
        let is_banned = is_check && rule.banned_until().is_some();
        let has_stored_count = rule.has_counts() && !rule.is_concurrency();
        if !has_stored_count || is_banned || is_counted {
            return Ok(None);
        }

        // As without a store, peeks and requests that can never be granted get no entry, so that a flood of them can't
        // evict other keys.
        let needs_entry = match op {
            StoreOp::Check => {
                let may_be_counted = rule.counts_all() || !rule.can_never_grant(cost, reserved);
                cost > 0 && may_be_counted
            }
            // The entry keeps the receipt (the sum of this node's changes in the store), with which the node can repeat
            // the refund or reset if the store loses it.
            StoreOp::Refund | StoreOp::Reset => rule.is_slow() && !shard.is_full(),
            StoreOp::Try | StoreOp::Read => false,
            _ => true,
        };

        let agreement = if rule.is_slow() && !shard.has_evicted() { episode.agreement } else { Agreement::Never };
        let mut query =
            StoreQuery { cost, reserved, agreement, ..StoreQuery::of_unused_key(id, rule, op, episode, now) };

        if needs_entry && op == StoreOp::Refund && shard.index_of(id).is_none() {
            // Mark the new entry as not being the count of the key's last check. A refund that gives nothing back must
            // not change which plan the key is taken to have.
            shard.entry_for(id, &query.rule, now).set(Flag::Superseded, true);
        }
        if needs_entry || shard.index_of(id).is_some() {
            let (index, rule) = locate(&mut shard, id, key, &query.rule, false, now)?;
            query.rule = rule;
            AtStore(shard.at(index, now)).complete_query(&mut query, self.silent_since(), now);
        } else if let Some(resumed) = shard.preview_resumed(id, &query.rule, now) {
            query.known = StoreUsage::of(resumed.known(), &query.rule, now);
        }
        Ok(Some(query))
    }

    /// Undoes a query that the store may not have received. The next query carries its owed tokens again.
    pub fn undo_query(&self, query: &StoreQuery) {
        if let Some(entry) = self.table.lock(query.key).find_untouched(query.key) {
            entry.edit_account(|account, _| account.undo_query(query));
        }
    }

    /// Notes a response that the node does not apply, because it is about to handle the request by itself.
    ///
    /// The key's account remembers what the store has taken, so the next query corrects any difference between the
    /// store's result and the node's.
    pub fn note_counted(&self, query: &StoreQuery, reply: &StoreReply, now: Now) {
        let taken = self.note_late(query, reply, now);
        // The next query may have to give these tokens back, and the store accepts that only for the window that the
        // query names. So an expiring counter without a running window adopts the store's.
        if taken > 0
            && let StoreUsage::Window { number, .. } = reply.used
            && let Some(entry) = self.table.lock(query.key).find(query.key, now)
            && !entry.level().span().is_some_and(WindowSpan::is_running)
        {
            AtStore(entry).adopt_window(number, now);
        }
    }

    /// Like [`Self::note_counted`], for a response whose window may have ended since. Returns the tokens that the store
    /// has taken, unless a reset cancels them.
    pub(crate) fn note_late(&self, query: &StoreQuery, reply: &StoreReply, now: Now) -> i64 {
        let note = |account: &mut Account, granted| {
            let is_reset_since = account.is_reset_after(reply) && query.reset == 0;
            let is_void = query.op == StoreOp::Reset || is_reset_since;
            let taken = if is_void { 0 } else { reply.taken };
            account.note_counted(query, reply, taken, granted, now.at);
            if taken > 0 {
                account.note_unapplied_grant();
            }
            taken
        };
        self.table.lock(query.key).find_untouched(query.key).and_then(|entry| entry.edit_account(note)).unwrap_or(0)
    }

    /// Notes that this node does not make the grant in `reply`, so that its next query gives the tokens back. Changes
    /// `query` and `reply` as if the store had taken nothing.
    pub fn withdraw_grant(&self, query: &mut StoreQuery, reply: &mut StoreReply, now: Now) {
        self.note_counted(query, reply, now);
        query.account = None;
        query.owed = 0;
        reply.used = reply.used.less(reply.taken);
        reply.taken = 0;
    }

    /// Applies the store's response to a check, and returns the decision. `is_batch_granted` is false if the check is
    /// in a batch that is denied as a whole.
    ///
    /// For example, a batch checks a user and a tenant, and only the tenant is over its limit. The tenant's check is
    /// denied as `over_limit`. The user's is not allowed either, but it has no reason, takes no tokens, and counts in
    /// the statistics neither as allowed nor as denied.
    ///
    /// # Errors
    /// The limit has been removed meanwhile.
    pub fn apply_check(
        &self,
        response: StoreResponse<'_>,
        attempt: Attempt,
        is_batch_granted: bool,
        now: Now,
    ) -> Result<Decision, CheckError> {
        let StoreResponse { query, reply, .. } = response;

        // Turn the reply into a decision. The store does not say why it has denied a check.
        let exceeds_capacity = query.cost > 0 && query.rule.can_never_grant(query.cost, query.reserved);
        let is_too_large = exceeds_capacity && !query.rule.rate().is_blocked_or_unlimited();
        let denial = if is_too_large { Reason::TooLarge } else { Reason::OverLimit };
        let reason = if reply.granted { None } else { Some(denial) };
        let mut decision = self.result_of(query, reply, reason, now).decision;
        let is_denied_by_batch = !is_batch_granted && reason.is_none();
        decision.allowed &= !is_denied_by_batch;

        // Mirror the store's result in the key's local entry, if it has or needs one.
        let mut shard = self.table.lock(query.key);
        let index = self.apply(&mut shard, response, now)?;
        if let Some(index) = index.filter(|_| attempt == Attempt::First && !is_too_large) {
            shard.at_touched(index).add_demand(now.at, query.cost);
        }
        shard.note_decision(query.key, (&query.rule, response.key), &decision, attempt.reason(), now.at);

        // A peek (a check of cost 0) creates no entry, so the shard remembers it.
        if query.cost == 0 {
            match shard.index_of(query.key).filter(|index| shard.has_rule(*index, limit_of(&query.rule))) {
                Some(index) => shard.note_peek_at(index, now),
                None => shard.note_peek(query.key, &query.rule, now),
            }
        }

        // Update the limit's statistics. A retry replaces the denial of its previous attempt.
        let tally = shard.catalog().tally(&query.rule);
        let enforced = query.rule.spec().enforce;
        if is_denied_by_batch {
            shard.tallies().undo(tally, attempt.counted_reason(decision.cost), enforced);
        } else {
            count(&mut shard, tally, &decision, attempt, enforced);
        }
        Ok(decision)
    }

    /// Applies the store's response to a request other than a check. After a refund, the caller has to refund
    /// [`StoreResult::refunded`] at this node too.
    ///
    /// # Errors
    /// The limit has been removed meanwhile.
    pub fn apply_change(&self, response: StoreResponse<'_>, now: Now) -> Result<StoreResult, CheckError> {
        let query = response.query;
        let reason = if let StoreOp::ChargeDenied(reason) = query.op { Some(reason) } else { None };
        let mut result = self.result_of(query, response.reply, reason, now);
        let mut shard = self.table.lock(query.key);
        let index = self.apply(&mut shard, response, now)?;

        // The store never reduces a metered refund. Another one is only decided again if this node can wait for its peers'
        // refunds.
        let hears_peers = !response.is_alone || self.summary.get().silent == 0;
        let may_decide_again = query.rule.is_slow() && hears_peers;
        let knows_usage = query.rule.is_metered() || may_decide_again;
        let is_partial_refund = query.op == StoreOp::Refund && result.refunded < query.cost;
        if self.clustered && knows_usage && is_partial_refund {
            let doubt = |entry: &Entry| {
                let has_more = entry.missing(now).covers(Amount::tokens(result.refunded + 1));
                has_more.then(|| entry.doubt_refund(query.cost, now))
            };
            result.doubt = shard.read(query.key, &query.rule, response.key, now, doubt).flatten();
        }

        if query.op == StoreOp::Charge {
            if let Some(index) = index {
                shard.at_touched(index).add_demand(now.at, query.cost);
            }
            let tally = shard.catalog().tally(&query.rule);
            count(&mut shard, tally, &result.decision, Attempt::First, query.rule.spec().enforce);
        }
        Ok(result)
    }

    /// The store has refunded less than was asked. Returns how many tokens that refund gives back, now that the peers
    /// have had time to report.
    ///
    /// `then` is this node's view of the key at the store's response. The result is the tokens that were used then,
    /// less those that peers have refunded since. It is at most the refund's cost, and 0
    /// if the key has been reset since.
    pub(crate) fn refundable(&self, then: Doubt, now: Now) -> u64 {
        let since = self.table.lock(then.key).find(then.key, now).map(|entry| entry.doubt_refund(then.cost, now));
        match since {
            Some(since) if since.mark > then.mark => 0,
            Some(since) => then.used.saturating_sub(since.refunded.saturating_sub(then.refunded)).min(then.cost),
            // the entry is gone, because it has been merged into another count of the key
            None => then.used.min(then.cost),
        }
    }

    /// Decides a check for which [`Self::store_query`] has no query, and takes no tokens. Returns `None` if the check
    /// needs an entry.
    ///
    /// Pass `attempt` if the check's batch is denied. The decision is then final, and the limit's statistics are
    /// updated.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn decide_without_store(
        &self,
        check: &Check<'_>,
        attempt: Option<Attempt>,
        now: Now,
    ) -> Result<Option<Decision>, CheckError> {
        let id = self.table.key_id(check.limit, check.key);
        let mut shard = self.table.lock(id);
        let request =
            Request { check, id, now, attempt: Attempt::First, summary: self.summary.at(now.at), ahead: None };
        let Some(decided) = self.check_without_entry(&mut shard, &request)? else { return Ok(None) };
        let WithoutEntry { decision, tally, enforced, .. } = decided;
        match attempt {
            Some(attempt) if decision.reason.is_none() => {
                shard.tallies().undo(tally, attempt.counted_reason(decision.cost), enforced);
                return Ok(Some(Decision { allowed: false, ..decision }));
            }
            Some(attempt) => decided.count(&mut shard, id, check, attempt),
            None => {}
        }
        Ok(Some(decision))
    }

    /// Repeats in this node's counts what the store has done. Returns the index of the key's entry. Returns `None` if
    /// the key has no entry and needs none, or if its rule no longer counts tokens.
    ///
    /// Refunds and the settlements of leases are left out, because the caller applies those.
    fn apply(
        &self,
        shard: &mut Shard,
        response: StoreResponse<'_>,
        now: Now,
    ) -> Result<Option<EntryIndex>, CheckError> {
        let StoreResponse { key, query, reply, is_alone } = response;
        let id = query.key;
        if reply.is_predicted {
            return Ok(shard.index_of(id));
        }

        let limit = limit_of(&query.rule);
        let is_reset = query.op == StoreOp::Reset;
        if is_reset {
            shard.forget_periods(id);
        }

        // the peers have to hear of a change, even if this node did not know the key
        let is_reset_with_room = is_reset && !shard.is_full();
        let is_change = reply.taken != 0 || is_reset_with_room;
        let must_tell_peers = self.clustered && is_change;
        // the limit may have been removed or blocked meanwhile
        let has_no_counts = shard.rule(id, limit, key, now).map(|rule| !rule.has_counts());
        let uses_entry = shard.index_of(id).is_some() || reply.taken > 0 || must_tell_peers;
        if has_no_counts != Ok(false) || !uses_entry {
            if let Some(entry) = shard.find_untouched(id) {
                entry.edit_account(|account, _| account.undo_query(query));
            }
            return has_no_counts.map(|_| None);
        }

        let changes = match query.op {
            StoreOp::Check | StoreOp::Try | StoreOp::Read | StoreOp::Refund => reply.taken != 0,
            // the settlement of a lease must not switch the key back to the plan that the lease was granted under
            StoreOp::ChargeLease | StoreOp::RefundLease { .. } => false,
            _ => true,
        };
        let (index, _) = locate(shard, id, key, &query.rule, changes, now)?;
        shard.note_adopted_level(index);
        let entry = shard.at(index, now);
        let is_unreported = is_reset || !self.clustered || query.episode.is_unreported_reset(reply.mark, now);
        if is_unreported && reply.mark > entry.reset().mark() {
            // The store knows of a reset that this node has not applied yet. Apply it before the grant below, or the
            // reset would cancel that grant when a peer reports it.
            shard.reset(index, reply.mark, query.episode.reset_stage, now);
        }

        let entry = shard.at(index, now);
        let granted = u64::try_from(reply.taken).unwrap_or(0);
        // Keep the store's level as this node has it so far, in case this response turns out to be outdated. In a
        // cluster, the node's own level can't stand in for it, because that lacks the grants of silent peers.
        let adopted = if self.clustered { entry.stored() } else { Some(entry.known()) };
        let adopted = if is_alone { adopted.cloned() } else { None };
        let granted_before = entry.granted().cast_signed();
        let mut at_store = AtStore(entry);
        let account = at_store.open_account(&query.episode, self.silent_since(), now);
        let is_newest = account.note_counted(query, reply, granted.cast_signed(), granted_before, now.at);
        account.note_grant_of_store(query, granted);
        if let StoreUsage::Window { number, .. } = reply.used {
            at_store.adopt_window(number, now);
        }

        if granted > 0 && query.op != StoreOp::ChargeLease {
            let levels = entry.levels(now);
            shard.grant(index, granted, Amount::tokens(granted), levels, self.summary.get(), now);
        }

        if is_alone {
            let mut at_store = AtStore(shard.at(index, now));
            let refund = if is_reset { 0 } else { reply.taken.min(0) };
            // If responses have arrived out of order, the level from the newer one already includes this grant. So go
            // back to that level.
            let gauge = if is_newest {
                Some(at_store.gauge_of(reply.lasting().less(refund), reply.wall, now))
            } else {
                adopted
            };
            if let Some(gauge) = gauge {
                at_store.align(gauge, self.clustered, now);
            }
        }
        Ok(Some(index))
    }

    /// Builds the result for the caller from the usage in the store's reply, as a single node with that usage would.
    fn result_of(&self, query: &StoreQuery, reply: &StoreReply, reason: Option<Reason>, now: Now) -> StoreResult {
        let rule = &query.rule;
        let now = Now { wall: reply.wall, ..now };
        let mut entry = Entry::new(query.key, Arc::clone(rule), WHOLE, &Steps::new(WHOLE), now);
        entry.restore(reply.used.gauge(rule, now), now);
        if let Some(lapse) = reply.lapse {
            entry.restore_lapse(lapse.tokens, lapse.after, now);
        }

        let levels = entry.levels(now);
        let outcome = Outcome { cost: query.cost, reserved: query.reserved, reason, has_tokens: false };
        let summary = ClusterSummary { members: 1, ..ClusterSummary::default() };
        let mut decision = self.decided(&entry, levels, outcome, now, summary);
        let is_grant = query.op == StoreOp::Check && reply.taken > 0;
        if is_grant && rule.algorithm() == Algorithm::LeakyBucket && rule.spec().enforce {
            let queued = rule.whole() - levels.total - Amount::tokens(query.cost);
            decision.delay = rule.fill().time_for(rule.whole(), queued);
        }
        let refunded = reply.taken.min(0).unsigned_abs();
        let used = rule.capacity().saturating_sub_signed(levels.total.floor());
        StoreResult { decision, used, level: levels.total.as_f64(), refunded, doubt: None, wall: reply.wall }
    }
}

/// Finds or makes the entry for a request under `rule`. Returns its index, and the request's rule as it applies to that
/// entry, for example with the entry's top-up.
///
/// A request that names another plan switches the entry to that plan only if it `changes` the count.
pub(crate) fn locate(
    shard: &mut Shard,
    id: KeyId,
    key: &str,
    rule: &Arc<Rule>,
    changes: bool,
    now: Now,
) -> Result<(EntryIndex, Arc<Rule>), CheckError> {
    let limit = limit_of(rule);
    let may_differ = shard.index_of(id).is_some_and(|index| !shard.has_rule(index, limit));
    let must_keep_rule = !changes && rule.origin() == Origin::Configured;
    if may_differ
        && must_keep_rule
        && let Some((copy, index)) = shard.preview(id, rule, key, now).zip(shard.index_of(id))
    {
        return Ok((index, Arc::clone(copy.rule())));
    }
    let index = shard.locate(id, limit, key, now)?;
    Ok((index, Arc::clone(shard.at(index, now).rule())))
}
