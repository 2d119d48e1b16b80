//! Runs beside the requests: syncs to Redis what the node has done without it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use spillgate_core::limit::Rule;
use spillgate_core::node::Backlog;
use tokio::time::{Instant, sleep, timeout};

use super::Session;
use super::job::Waiting;

/// How often the node looks whether it has something to sync.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// After a search of the table, the node pauses for this many times the search's CPU time.
const PAUSE_FACTOR: u32 = 20;
/// The most syncs that wait for replies at once.
const UNDER_WAY_MAX: usize = 128;

impl Session {
    /// Syncs what the node owes, whenever Redis can be reached.
    pub(super) async fn catch_up(&self) {
        loop {
            let returns = self.store().returns();
            let searched = match self.store().begin_sync() {
                Some(backlog) => self.sync_backlog(backlog).await,
                None => Duration::ZERO,
            };
            let until = Instant::now() + searched * PAUSE_FACTOR;
            sleep(POLL_EVERY).await;
            // after an outage, the node asks Redis again within 2 s, whether or not it has synced
            while Instant::now() < until && self.store().returns() == returns {
                sleep(POLL_EVERY).await;
            }
        }
    }

    /// Searches the table for keys to sync. Returns the CPU time of the search.
    async fn sync_backlog(&self, mut backlog: Backlog) -> Duration {
        // a flood of denied counts causes syncs all the time, and these must not delay the checks
        let beside_checks = (self.redis.target.queries_in_time() / 4).clamp(1, UNDER_WAY_MAX);
        let at_once = if backlog.restores() { UNDER_WAY_MAX } else { beside_checks };

        let mut searched = Duration::ZERO;
        loop {
            let start = Instant::now();
            let keys = self.store().next_to_sync(&mut backlog, self.now());
            searched += start.elapsed();
            let Some(keys) = keys else { return searched };
            for some in keys.chunks(at_once) {
                self.sync(some).await;
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Tells Redis what this node knows and owes of these keys.
    pub(super) async fn sync(&self, keys: &[(Arc<Rule>, impl AsRef<str>)]) {
        let mut syncs = Vec::with_capacity(keys.len());
        for (rule, key) in keys {
            let key = key.as_ref();
            let Some(mut waiting) = self.start_sync(rule, key) else { continue };
            syncs.push(async move {
                // a server that was replaced may never reply
                let Ok(Ok((job, reply))) = timeout(self.redis.target.sync_timeout(), &mut waiting.0).await else {
                    return;
                };
                let Some(reply) = reply.ok().and_then(|mut replies| replies.pop()) else { return job.undo_query() };
                // the limit may have been removed meanwhile
                let _ = self.store().apply_change(key, &job.queries[0], &reply, self.now());
            });
        }
        join_all(syncs).await;
    }

    /// Sends the query that syncs a key, even if Redis does not count as up yet.
    fn start_sync(&self, rule: &Arc<Rule>, key: &str) -> Option<Waiting> {
        let _sending = self.redis.sending.lock();
        let query = self.store().sync_query(rule, key, self.now())?;
        let Some(connection) = self.connection() else {
            self.store().note_unanswered(&query);
            return None;
        };
        Some(self.send(&[key], vec![query], &connection))
    }
}
