//! Asks Redis within the timeout: one request, several checks each by itself, or a batch of all or none.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use spillgate_core::decision::{Check, CheckError, Decision};
use spillgate_core::internals::store::{
    REPORTED_WITHIN, StoreOp, StoreQuery, StoreReply, StoreResult, is_denied, queries_in_time,
};
use spillgate_core::node::{Attempt, Limiter};
use spillgate_core::time::Now;
use tokio::time::{Instant, sleep, timeout_at};

use super::job::Waiting;
use super::sending::are_several;
use super::{Outcome, Session};
use crate::driver::{BatchError, StoreDecisions};

/// The checks of a batch that Redis decides.
#[derive(Default)]
struct Batch<'a> {
    /// The index of each in the whole batch.
    indices: Vec<usize>,
    keys: Vec<&'a str>,
    queries: Vec<StoreQuery>,
}

impl Session {
    /// Carries out a request other than a check. Returns `None` if the node must handle it.
    pub(super) async fn change(&self, check: &Check<'_>, op: StoreOp) -> Result<Option<StoreResult>, CheckError> {
        let (query, waiting) = {
            let _sending = self.redis.sending.lock();
            let Some(query) = self.query(check, op)? else { return Ok(None) };
            if matches!(op, StoreOp::ChargeDenied(_)) && self.predict_denial(slice::from_ref(&query), 0).is_some() {
                return Ok(None);
            }
            (query.clone(), self.start(&[check.key], vec![query]))
        };
        let Some(replies) = self.wait(waiting, Instant::now() + self.redis.target.timeout).await else {
            return Ok(None);
        };
        self.redis.outcomes.count(Outcome::Allowed);
        let result = self.store().apply_change(check.key, &query, &replies[0], self.now())?;
        if result.doubt.is_some() {
            sleep(REPORTED_WITHIN.into()).await;
        }
        Ok(Some(self.store().resolve_doubt(result, self.now())))
    }

    /// Makes the query for `check` without sending it. The node then owes Redis what it grants, as after a failure.
    pub(super) fn skip(&self, check: &Check<'_>) {
        let _sending = self.redis.sending.lock();
        if let Ok(Some(query)) = self.query(check, StoreOp::Check) {
            self.redis.outcomes.count(Outcome::Skipped);
            self.store().note_unanswered(&query);
        }
    }

    /// Decides each check by itself. The result is `None` for a check that the node must decide.
    pub(super) async fn each(&self, checks: &[Check<'_>], attempts: &[Attempt]) -> StoreDecisions {
        let deadline = Instant::now() + self.redis.target.timeout;
        let apply = |index: usize, query: &StoreQuery, reply: &StoreReply| {
            self.store().apply_check(checks[index].key, query, reply, attempts[index], true, self.now()).ok()
        };

        let mut decisions = vec![None; checks.len()];
        let mut asked = Vec::with_capacity(checks.len());
        let mut waiting = Vec::new();
        for (index, check) in checks.iter().enumerate() {
            let _sending = self.redis.sending.lock();
            // the node reports the error if a limit has been removed meanwhile, and the other checks keep their decisions
            let Ok(Some(query)) = self.query(check, StoreOp::Check) else { continue };
            if let Some(replies) = self.predict_denial(slice::from_ref(&query), asked.len()) {
                decisions[index] = apply(index, &query, &replies[0]);
            } else {
                waiting.push(self.start(&[check.key], vec![query.clone()]));
                asked.push((index, query));
            }
        }

        let waiting = waiting.into_iter().map(|waiting| self.wait(waiting, deadline));
        for ((index, query), replies) in asked.iter().zip(join_all(waiting).await) {
            let Some(replies) = replies.filter(|replies| self.is_final(slice::from_ref(query), replies)) else {
                continue;
            };
            decisions[*index] = apply(*index, query, &replies[0]);
        }
        Ok(decisions)
    }

    /// Decides all checks together, all or none. All results are `None` if the node must decide.
    pub(super) async fn all(&self, checks: &[Check<'_>], attempts: &[Attempt]) -> StoreDecisions {
        let deadline = Instant::now() + self.redis.target.timeout;
        let (mut batch, is_apart, waiting) = {
            let _sending = self.redis.sending.lock();
            let batch = self.batch_of(checks)?;
            if let Some(replies) = self.predict_denial(&batch.queries, 0) {
                return self.decisions(checks, attempts, &batch, &replies);
            }

            let is_apart = self.is_apart(&batch);
            let is_one_job = !is_apart && !batch.queries.is_empty();
            let waiting = if is_one_job { self.start(&batch.keys, batch.queries.clone()) } else { None };
            (batch, is_apart, waiting)
        };

        let replies =
            if is_apart { self.all_apart(&mut batch, deadline).await } else { self.wait(waiting, deadline).await };
        match replies.filter(|replies| self.is_final(&batch.queries, replies)) {
            Some(replies) => self.decisions(checks, attempts, &batch, &replies),
            // Redis has rejected the script for its keys, and has run none of it
            None if !is_apart && self.is_apart(&batch) && Instant::now() < deadline => {
                Box::pin(self.all(checks, attempts)).await
            }
            None => Ok(vec![None; checks.len()]),
        }
    }

    /// Whether the keys of a batch may be in different slots.
    fn is_apart(&self, batch: &Batch<'_>) -> bool {
        self.redis.has_slots.load(Relaxed) && are_several(&batch.keys)
    }

    /// See [`spillgate_core::node::Store::predict_denial`]. The same request has just `sent` so many other queries.
    fn predict_denial(&self, queries: &[StoreQuery], sent: usize) -> Option<Vec<StoreReply>> {
        let replies = self.store().predict_denial(queries, self.load(sent), self.now())?;
        self.redis.outcomes.count(Outcome::Spared);
        self.redis.patience.note_own_flood();
        Some(replies)
    }

    /// The queries for a batch. Blocked, unlimited and banned keys need none. If one of these denies the batch, the
    /// queries take nothing.
    fn batch_of<'a>(&self, checks: &[Check<'a>]) -> Result<Batch<'a>, BatchError> {
        let mut batch = Batch::default();
        let mut has_denial = false;
        for (index, check) in checks.iter().enumerate() {
            match self.add_to_batch(&mut batch, index, check) {
                Ok(decision) => has_denial |= decision.is_some_and(|decision| !decision.allowed),
                Err(error) => {
                    batch.queries.iter().for_each(|query| self.limiter().undo_query(query));
                    return Err((index, error).into());
                }
            }
        }

        if has_denial {
            batch.queries.iter_mut().for_each(|query| query.op = StoreOp::Try);
        }
        Ok(batch)
    }

    /// Adds the query for `check` to `batch`. If the check needs none, returns the node's own decision.
    fn add_to_batch<'a>(
        &self,
        batch: &mut Batch<'a>,
        index: usize,
        check: &Check<'a>,
    ) -> Result<Option<Decision>, CheckError> {
        let Some(query) = self.query(check, StoreOp::Check)? else {
            return self.limiter().decide_without_store(check, None, self.now());
        };
        batch.indices.push(index);
        batch.keys.push(check.key);
        batch.queries.push(query);
        Ok(None)
    }

    /// Applies the replies to a batch, and decides its checks that had no query.
    fn decisions(
        &self,
        checks: &[Check<'_>],
        attempts: &[Attempt],
        batch: &Batch<'_>,
        replies: &[StoreReply],
    ) -> StoreDecisions {
        let now = self.now();
        let is_granted = !is_denied(&batch.queries, replies);

        // every reply is applied, also after an error
        let mut decisions = Vec::with_capacity(checks.len());
        for (index, (check, attempt)) in checks.iter().zip(attempts).enumerate() {
            let decision = match batch.indices.binary_search(&index) {
                Ok(i) => self.store().apply_check(check.key, &batch.queries[i], &replies[i], *attempt, is_granted, now),
                Err(_) if is_granted => self.driver.node().check(check, now, *attempt),
                Err(_) => self.decide_in_denied_batch(check, *attempt, now),
            };
            decisions.push(decision.map(Some).map_err(|error| BatchError { index, error }));
        }
        decisions.into_iter().collect()
    }

    /// Decides a check that had no query, in a batch that is denied. Takes no tokens.
    fn decide_in_denied_batch(&self, check: &Check<'_>, attempt: Attempt, now: Now) -> Result<Decision, CheckError> {
        if let Some(decision) = self.limiter().decide_without_store(check, Some(attempt), now)? {
            return Ok(decision);
        }

        // the key's rule has just changed
        let peek = self.driver.node().check(&Check { cost: 0, ..*check }, now, attempt)?;
        Ok(Decision { allowed: false, ..peek })
    }

    /// Decides checks whose keys are in different slots, which no script can read together. Asks for
    /// one key after another, and gives back what was granted if a later key is denied. Until then, other nodes see
    /// those tokens as spent.
    async fn all_apart(&self, batch: &mut Batch<'_>, deadline: Instant) -> Option<Vec<StoreReply>> {
        self.redis.outcomes.count(Outcome::Split);
        if !self.redis.told_of_split.swap(true, Relaxed) {
            tracing::warn!(
                "a sharded Redis decides checks of different keys one after another: a batch is decided at one moment \
                 only if all its checks have the same key"
            );
        }

        let mut replies: Vec<Option<StoreReply>> = vec![None; batch.keys.len()];
        while let Some(first) = replies.iter().position(Option::is_none) {
            let group: Vec<usize> = (first..replies.len()).filter(|i| batch.keys[*i] == batch.keys[first]).collect();
            let queries: Vec<StoreQuery> = group.iter().map(|i| batch.queries[*i].clone()).collect();
            let waiting = self.start(&vec![batch.keys[first]; group.len()], queries.clone());
            let Some(group_replies) = self.wait(waiting, deadline).await else {
                // the job itself settles this group
                for (i, (query, reply)) in batch.queries.iter().zip(&replies).enumerate() {
                    match reply {
                        Some(reply) => self.limiter().note_counted(query, reply, self.now()),
                        None if !group.contains(&i) => self.limiter().undo_query(query),
                        None => {}
                    }
                }
                return None;
            };

            if is_denied(&queries, &group_replies) {
                batch.queries.iter_mut().for_each(|query| query.op = StoreOp::Try);
            }
            group.into_iter().zip(group_replies).for_each(|(i, reply)| replies[i] = Some(reply));
        }

        let mut replies: Vec<StoreReply> = replies.into_iter().flatten().collect();
        if is_denied(&batch.queries, &replies) {
            let mut granted = Vec::new();
            for ((key, query), reply) in batch.keys.iter().zip(&mut batch.queries).zip(&mut replies) {
                if reply.taken > 0 {
                    self.limiter().withdraw_grant(query, reply, self.now());
                    granted.push((Arc::clone(&query.rule), *key));
                }
            }
            // the reply counts even if it comes later
            let _ = timeout_at(deadline, self.sync(&granted)).await;
        }
        Some(replies)
    }

    /// Counts the outcome of checks. Returns false if Redis has granted them, but this node's share must allow them too.
    fn is_final(&self, queries: &[StoreQuery], replies: &[StoreReply]) -> bool {
        let denied = is_denied(queries, replies);
        self.redis.outcomes.count(if denied { Outcome::Denied } else { Outcome::Allowed });
        self.store().handle_replies(queries, replies, self.now())
    }

    fn limiter(&self) -> &Limiter {
        self.driver.node().limiter()
    }

    fn query(&self, check: &Check<'_>, op: StoreOp) -> Result<Option<StoreQuery>, CheckError> {
        self.store().query(check, op, self.now())
    }

    /// Sends `queries`, which have these `keys`. Returns `None` if Redis counts as down.
    fn start(&self, keys: &[&str], queries: Vec<StoreQuery>) -> Option<Waiting> {
        if let Some(connection) = self.connection()
            && self.store().status().is_up
        {
            return Some(self.send(keys, queries, &connection));
        }

        self.redis.outcomes.count(Outcome::Skipped);
        queries.iter().for_each(|query| self.store().note_unanswered(query));
        None
    }

    /// Waits for the reply until `deadline`, or longer in a flood. Returns `None` if nothing was sent, or if the reply is
    /// late or an error.
    async fn wait(&self, waiting: Option<Waiting>, deadline: Instant) -> Option<Vec<StoreReply>> {
        let mut waiting = waiting?;
        let sent = Instant::now();
        let Some(Ok((job, reply))) = self.redis.patience.wait(deadline, &mut waiting.0).await else {
            self.note_timeout(sent);
            return None;
        };

        match reply {
            Ok(replies) => {
                self.store().note_response();
                // a distant Redis has a backlog too, but one that is too short to explain its delay
                let backlog_min = queries_in_time(sent.elapsed().into()).max(self.redis.target.queries_in_time());
                if self.redis.under_way.load(Relaxed) >= backlog_min {
                    self.redis.patience.note_own_flood();
                }
                Some(replies)
            }
            Err(error) => {
                self.note_error(&error, job.has_several_keys);
                job.undo_query();
                None
            }
        }
    }
}
