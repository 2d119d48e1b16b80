//! Runs beside the requests: reports to Redis what the node has done without it, and the settlements of leases.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use spillgate_core::decision::Check;
use spillgate_core::limit::Rule;
use spillgate_core::requests::Backlog;
use spillgate_core::store::{Settlement, StoreOp, limit_of};
use tokio::time::{Instant, sleep};

use super::Central;
use super::job::Job;

/// How often the node looks whether it has something to report.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// After a search of the table, the node pauses for this many times the search's processor time.
const PAUSE_FACTOR: u32 = 20;
/// The most reports that wait for replies at once.
const UNDER_WAY_MAX: usize = 128;

impl Central {
    /// Notes that the node may owe Redis something for a key that gets no further request.
    pub(super) fn fall_behind(&self) {
        self.0.is_behind.store(true, Relaxed);
    }

    /// Reports what the node owes, whenever Redis can be reached.
    pub(super) async fn catch_up(&self) {
        let shared = &self.0;
        loop {
            let mut searched = Duration::ZERO;
            if self.limiter().take_merged() {
                self.fall_behind();
            }
            if shared.health.is_reachable() && shared.is_behind.swap(false, Relaxed) {
                if self.limiter().store_decides() {
                    searched = self.report_backlog().await;
                }
                shared.has_reported.store(true, Relaxed);
            }
            sleep(LOOK_EVERY.max(searched * PAUSE_FACTOR)).await;
        }
    }

    /// Searches the table for keys to report. Returns the processor time of the search.
    async fn report_backlog(&self) -> Duration {
        let lost = self.0.lost.lock().take();
        let (mut backlog, mut searched) = (Backlog::new(lost), Duration::ZERO);
        while self.0.health.is_reachable() {
            let start = Instant::now();
            let keys = self.limiter().search_backlog(&mut backlog, &self.episode(), self.0.driver.now());
            searched += start.elapsed();
            let Some(keys) = keys else { return searched };
            for some in keys.chunks(UNDER_WAY_MAX) {
                self.report(some).await;
            }
            tokio::task::consume_budget().await;
        }
        lost.into_iter().for_each(|since| self.note_lost(since));
        self.fall_behind();
        searched
    }

    /// Tells Redis what this node knows and owes of these keys.
    pub(super) async fn report(&self, keys: &[(Arc<Rule>, impl AsRef<str>)]) {
        let Some(connection) = self.connection() else { return self.fall_behind() };
        let mut reports = Vec::with_capacity(keys.len());
        for (rule, key) in keys {
            let check = Check { limit: limit_of(rule), key: key.as_ref(), cost: 0, priority: "normal" };
            let Ok(Some(query)) = self.query(&check, StoreOp::Read) else { continue };
            // at once, because a later query for the key relies on Redis having the tokens that this one reports
            let Some(mut waiting) = Job::start_all(vec![self.job([check.key], vec![query])], &connection).pop() else {
                continue;
            };
            reports.push(async move {
                // a server that was replaced may never reply
                let Ok(Ok((job, reply))) = tokio::time::timeout(self.0.target.patience(), &mut waiting.0).await else {
                    return;
                };
                let Some(reply) = reply.ok().and_then(|mut replies| replies.pop()) else { return job.undo_query() };
                // the limit may have been removed meanwhile
                let _ =
                    self.limiter().apply_change(self.answer(check.key, &job.queries[0], &reply), self.0.driver.now());
            });
        }
        join_all(reports).await;
    }

    /// Lets Redis count each settlement that this node has to book, and then books it.
    pub(super) async fn settle(&self) {
        let mut settling = FuturesUnordered::new();
        loop {
            settling.extend(self.0.driver.node().take_settlements().into_iter().map(|one| self.settle_one(one)));
            tokio::select! {
                () = self.0.has_settlements.notified() => {}
                Some(()) = settling.next() => {}
            }
        }
    }

    async fn settle_one(&self, settlement: Settlement) {
        let (driver, Settlement { rule, key, op, cost, .. }) = (&self.0.driver, &settlement);
        let check = Check { limit: limit_of(rule), key, cost: *cost, priority: "normal" };
        let decides = self.limiter().store_decides();
        let stored = if decides { self.change(&check, *op).await.ok().flatten() } else { None };
        let refunded = driver.book_settlement(&settlement, stored.as_ref());
        if decides && stored.is_none() {
            if !op.takes() {
                // if the limit has been removed meanwhile, nothing is owed
                let _ =
                    self.limiter().owe_settlement((check.limit, key), *cost, refunded, &self.episode(), driver.now());
            }
            self.fall_behind();
        }
    }

    /// Notes that the node has carried out a request by itself, although Redis is to decide.
    pub(super) fn note_missed(&self, check: &Check<'_>, op: StoreOp) {
        let (of, episode, now) = ((check.limit, check.key), self.episode(), self.0.driver.now());
        // if the limit has been removed meanwhile, nothing is owed
        let _ = match op {
            StoreOp::Refund if check.cost > 0 => self.limiter().owe_refund(of, check.cost, &episode, now),
            StoreOp::Reset => self.limiter().owe_reset(of, &episode, now),
            _ => Ok(()),
        };
        self.fall_behind();
    }
}
