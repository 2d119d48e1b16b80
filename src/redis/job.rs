//! Requests to Redis. Each runs in its own task, so that its reply counts even if the caller no longer waits for it.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use spillgate_core::store::{StoreQuery, StoreReply};
use spillgate_redis::{Call, replies};
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::connection::Connection;
use super::{Outcome, RedisError, Session};

/// Queries that one script carries out.
pub(super) struct Job {
    pub(super) session: Session,
    pub(super) call: Call,
    pub(super) queries: Vec<StoreQuery>,
}

pub(super) type Reply = Result<Vec<StoreReply>, RedisError>;

impl Job {
    /// Sends the requests. Redis gets them in this order, and before those of a later call.
    pub(super) fn start_all(jobs: Vec<Self>, connection: &Connection) -> Vec<Waiting> {
        let (waiting, work): (Vec<_>, Vec<_>) = jobs.into_iter().map(|job| job.prepare(connection.clone())).unzip();
        let mut work = Box::pin(join_all(work));
        // the first poll puts the requests into the connection's queue, and tasks may begin in any order
        if unconstrained(&mut work).now_or_never().is_none() {
            tokio::spawn(work);
        }
        waiting
    }

    fn prepare(self, connection: Connection) -> (Waiting, impl Future<Output = ()> + Send + 'static) {
        let (sender, receiver) = oneshot::channel();
        let work = async move {
            self.session.redis.under_way.fetch_add(self.queries.len(), Relaxed);
            let script = self.session.redis.scripts.of(&self.call);
            // requests that are sent again with the script's text would lose their order
            let reply = if script.is_stored.load(Relaxed) {
                connection.run(script, &self.call).await
            } else {
                connection.run_in_full(&self.call).await.inspect(|_| script.is_stored.store(true, Relaxed))
            };
            self.session.redis.under_way.fetch_sub(self.queries.len(), Relaxed);
            let reply = reply.and_then(|words| replies(&self.queries, &words).ok_or(RedisError::Reply));
            // the caller has another response already, or has disconnected
            if let Err((job, reply)) = sender.send((self, reply)) {
                job.come_late(reply);
            }
        };
        (Waiting(receiver), work)
    }

    /// Notes that Redis may not have received the request.
    pub(super) fn undo_query(&self) {
        self.queries.iter().for_each(|query| self.session.store().note_unanswered(query));
    }

    /// Handles a reply that nobody waits for. What Redis counted is set against what the node has done by itself
    /// meanwhile.
    fn come_late(self, reply: Reply) {
        let Ok(replies) = reply else {
            self.undo_query();
            return;
        };
        self.session.redis.outcomes.count(Outcome::Late);
        for (query, reply) in self.queries.iter().zip(&replies) {
            self.session.store().note_unapplied(query, reply, self.session.now());
        }
    }
}

/// A reply that has not come yet. If this is dropped, the reply counts as late.
pub(super) struct Waiting(pub(super) oneshot::Receiver<(Job, Reply)>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.close();
        if let Ok((job, reply)) = self.0.try_recv() {
            job.come_late(reply);
        }
    }
}
