//! Asks Redis to decide checks within the timeout, each by itself or all or none.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use spillgate_core::decision::Check;
use spillgate_core::node::Attempt;
use spillgate_core::store::{StoreQuery, StoreReply};
use tokio::time::{Instant, timeout_at};

use super::job::{Job, Waiting, refuses};
use super::{Central, Outcome, RedisError};
use crate::driver::{BatchError, StoreDecisions};

impl Central {
    /// Decides each check by itself. The result is `None` for a check that the node must decide.
    pub(super) async fn each(&self, checks: &[Check<'_>], attempts: &[Attempt]) -> StoreDecisions {
        let deadline = Instant::now() + self.0.target.timeout;
        let mut asked = Vec::with_capacity(checks.len());
        for (index, check) in checks.iter().enumerate() {
            asked.push(match self.query(check).map_err(|error| BatchError { index, error })? {
                Some(query) => self.start(self.job(&[*check], vec![query.clone()], false)).map(|reply| (query, reply)),
                None => None,
            });
        }
        let waiting = asked.into_iter().map(async |asked| {
            let (query, reply) = asked?;
            Some((query, self.wait(reply, deadline).await?))
        });
        let words = join_all(waiting).await;
        let mut decisions = Vec::with_capacity(checks.len());
        for (index, (check, heard)) in checks.iter().zip(words).enumerate() {
            decisions.push(match heard {
                Some((query, words)) => {
                    let taken = self.take(&[*check], &[query], &words, &attempts[index..], false, index);
                    // if the limit was removed meanwhile, the node reports that, and the other checks keep their
                    // decisions
                    taken.ok().and_then(|mut ruled| ruled.pop())
                }
                None => None,
            });
        }
        Ok(decisions.into_iter().map(Option::flatten).collect())
    }

    /// Decides all checks together, all or none. All results are `None` if the node must decide.
    pub(super) async fn all(&self, checks: &[Check<'_>], attempts: &[Attempt]) -> StoreDecisions {
        let deadline = Instant::now() + self.0.target.timeout;
        let nobody = || vec![None; checks.len()];
        let mut queries = Vec::with_capacity(checks.len());
        for (index, check) in checks.iter().enumerate() {
            match self.query(check).map_err(|error| BatchError { index, error })? {
                Some(query) => queries.push(query),
                None => {
                    queries.iter().for_each(|b| self.0.driver.node().limiter().undo_query(b));
                    return Ok(nobody());
                }
            }
        }
        let apart = self.connection().is_some_and(|c| c.is_cluster()) && checks.iter().any(|c| c.key != checks[0].key);
        let words = if apart {
            self.all_apart(checks, &mut queries, deadline).await
        } else {
            match self.start(self.job(checks, queries.clone(), true)) {
                Some(reply) => self.wait(reply, deadline).await,
                None => None,
            }
        };
        match words {
            Some(words) => self.take(checks, &queries, &words, attempts, true, 0),
            None => Ok(nobody()),
        }
    }

    /// Decides checks whose keys are in different slots of a Redis Cluster, which no script can read together. Asks for
    /// one key after another, and gives back what was granted if a later key is denied. Until then, other nodes see
    /// those tokens as spent.
    async fn all_apart(
        &self,
        checks: &[Check<'_>],
        queries: &mut [StoreQuery],
        deadline: Instant,
    ) -> Option<Vec<StoreReply>> {
        self.0.health.count(Outcome::Split);
        if !self.0.told_of_split.swap(true, Relaxed) {
            tracing::warn!(
                "a Redis Cluster decides checks of different keys one after another: a batch is decided at one moment \
                 only if all its checks have the same key"
            );
        }
        let mut words: Vec<Option<StoreReply>> = vec![None; checks.len()];
        while let Some(first) = words.iter().position(Option::is_none) {
            let group: Vec<usize> = (first..checks.len()).filter(|i| checks[*i].key == checks[first].key).collect();
            let own: Vec<Check<'_>> = group.iter().map(|i| checks[*i]).collect();
            let own_briefs: Vec<StoreQuery> = group.iter().map(|i| queries[*i].clone()).collect();
            let heard = match self.start(self.job(&own, own_briefs, true)) {
                Some(reply) => self.wait(reply, deadline).await,
                None => None,
            };
            let Some(heard) = heard else {
                // the job itself settles this group
                self.break_off(checks, queries, &words, &group);
                return None;
            };
            if group.iter().zip(&heard).any(|(i, word)| refuses(&queries[*i], word)) {
                self.break_off(checks, queries, &words, &group);
                // checks that were not sent count as granted: as far as the node knows, they are not the reason for the
                // denial
                let wall = self.0.driver.now().wall;
                let unasked = |query: &StoreQuery| StoreReply { granted: true, used: query.known, wall };
                let mut all: Vec<StoreReply> =
                    words.iter().zip(&*queries).map(|(w, b)| w.unwrap_or_else(|| unasked(b))).collect();
                group.into_iter().zip(heard).for_each(|(i, word)| all[i] = word);
                return Some(all);
            }
            group.into_iter().zip(heard).for_each(|(i, word)| words[i] = Some(word));
        }
        words.into_iter().collect()
    }

    /// Ends a batch that is not granted. Gives back what Redis has granted so far, and keeps what Redis has not heard
    /// to tell it later. Leaves out the checks at the indices `but`, whose replies are handled elsewhere.
    fn break_off(&self, checks: &[Check<'_>], queries: &mut [StoreQuery], words: &[Option<StoreReply>], but: &[usize]) {
        let node = self.0.driver.node();
        for (i, ((check, query), word)) in checks.iter().zip(queries).zip(words).enumerate() {
            if but.contains(&i) {
                continue;
            }
            match word {
                Some(word) if word.granted && check.cost > 0 => {
                    node.limiter().note_counted(query, check.cost);
                    self.settle(check.limit, check.key);
                }
                Some(_) => node.limiter().note_counted(query, 0),
                None => node.limiter().undo_query(query),
            }
            // the debt of this query is settled
            query.owed = 0;
        }
    }

    /// Adds the replies to this node's counters, and makes decisions of them. All results are `None` if Redis granted
    /// the checks but this node's share must allow them, too.
    fn take(
        &self,
        checks: &[Check<'_>],
        queries: &[StoreQuery],
        words: &[StoreReply],
        attempts: &[Attempt],
        all: bool,
        first: usize,
    ) -> StoreDecisions {
        let driver = &self.0.driver;
        let refused = queries.iter().zip(words).any(|(b, w)| refuses(b, w));
        self.0.health.count(if refused { Outcome::Denied } else { Outcome::Allowed });
        if self.0.shares.load(Relaxed) && !refused {
            for ((check, query), word) in checks.iter().zip(queries).zip(words) {
                driver.node().limiter().note_counted(query, if word.granted { check.cost } else { 0 });
            }
            return Ok(vec![None; checks.len()]);
        }
        let items: Vec<_> = checks.iter().zip(queries).zip(words).map(|((c, b), w)| (c, b, *w)).collect();
        let alone = self.0.alone.load(Relaxed);
        let attempt = |i: usize| attempts.get(i).copied().unwrap_or(Attempt::First);
        let decisions = driver.node().limiter().apply_replies(&items, driver.now(), attempt, all, alone);
        let decisions = decisions.map_err(|(index, error)| BatchError { index: first + index, error })?;
        Ok(decisions.into_iter().map(Some).collect())
    }

    /// Sends a request and returns its future reply. Returns `None` if Redis counts as down. If Redis can be reached,
    /// it is still told what this node has granted.
    fn start(&self, job: Job) -> Option<Waiting> {
        let connection = self.connection();
        let Some(connection) = connection.clone().filter(|_| self.0.health.is_up()) else {
            self.0.health.count(Outcome::Skipped);
            match connection.filter(|_| self.0.health.is_reachable()) {
                Some(connection) => job.tell(connection),
                None => job.undo_query(),
            }
            return None;
        };
        Some(job.start(connection))
    }

    /// Waits for the reply until `deadline`. Returns `None` if the reply is late or an error.
    async fn wait(&self, mut waiting: Waiting, deadline: Instant) -> Option<Vec<StoreReply>> {
        let timeout = self.0.target.timeout;
        let Ok(Ok((job, reply))) = timeout_at(deadline, &mut waiting.0).await else {
            self.0.health.count(Outcome::Timeout);
            self.0.health.failed(&RedisError::Timeout(timeout));
            return None;
        };
        match reply {
            Ok(words) => {
                self.0.health.request_well();
                Some(words)
            }
            Err(error) => {
                self.0.health.count(Outcome::Error);
                self.0.health.failed(&error);
                job.undo_query();
                None
            }
        }
    }
}
