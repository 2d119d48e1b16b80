//! Runs beside the requests: reports to Redis what the node has done without it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use spillgate_core::limit::Rule;
use spillgate_core::node::Backlog;
use tokio::time::{Instant, sleep, timeout};

use super::Session;
use super::job::Waiting;

/// How often the node looks whether it has something to report.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// After a search of the table, the node pauses for this many times the search's CPU time.
const PAUSE_FACTOR: u32 = 20;
/// The most reports that wait for replies at once.
const UNDER_WAY_MAX: usize = 128;

impl Session {
    /// Reports what the node owes, whenever Redis can be reached.
    pub(super) async fn catch_up(&self) {
        loop {
            let returns = self.store().returns();
            let searched = match self.store().begin_sync() {
                Some(backlog) => self.report_backlog(backlog).await,
                None => Duration::ZERO,
            };
            let until = Instant::now() + searched * PAUSE_FACTOR;
            sleep(POLL_EVERY).await;
            // after an outage, the node asks Redis again within 2 s, whether or not it has reported
            while Instant::now() < until && self.store().returns() == returns {
                sleep(POLL_EVERY).await;
            }
        }
    }

    /// Searches the table for keys to report. Returns the CPU time of the search.
    async fn report_backlog(&self, mut backlog: Backlog) -> Duration {
        // a flood of denied counts causes reports all the time, and these must not delay the checks
        let beside_checks = (self.redis.target.queries_in_time() / 4).clamp(1, UNDER_WAY_MAX);
        let at_once = if backlog.restores() { UNDER_WAY_MAX } else { beside_checks };

        let mut searched = Duration::ZERO;
        loop {
            let start = Instant::now();
            let keys = self.store().next_to_sync(&mut backlog, self.now());
            searched += start.elapsed();
            let Some(keys) = keys else { return searched };
            for some in keys.chunks(at_once) {
                self.report(some).await;
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Tells Redis what this node knows and owes of these keys.
    pub(super) async fn report(&self, keys: &[(Arc<Rule>, impl AsRef<str>)]) {
        let mut reports = Vec::with_capacity(keys.len());
        for (rule, key) in keys {
            let key = key.as_ref();
            let Some(mut waiting) = self.start_report(rule, key) else { continue };
            reports.push(async move {
                // a server that was replaced may never reply
                let Ok(Ok((job, reply))) = timeout(self.redis.target.report_timeout(), &mut waiting.0).await else {
                    return;
                };
                let Some(reply) = reply.ok().and_then(|mut replies| replies.pop()) else { return job.undo_query() };
                // the limit may have been removed meanwhile
                let _ = self.store().apply_change(key, &job.queries[0], &reply, self.now());
            });
        }
        join_all(reports).await;
    }

    /// Sends the report on a key, even if Redis does not count as up yet.
    fn start_report(&self, rule: &Arc<Rule>, key: &str) -> Option<Waiting> {
        let _sending = self.redis.sending.lock();
        let query = self.store().sync_query(rule, key, self.now())?;
        let Some(connection) = self.connection() else {
            self.store().note_unanswered(&query);
            return None;
        };
        Some(self.send(&[key], vec![query], &connection))
    }
}
