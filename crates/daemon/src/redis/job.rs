//! A request to Redis. Its reply counts even if the caller no longer waits for it.

use std::collections::BTreeSet;

use spillgate_core::internals::store::{StoreQuery, StoreReply};
use spillgate_redis::{FOREIGN, replies};
use tokio::sync::oneshot;

use super::{Outcome, RedisError, Session};

/// Queries that Redis carries out together or not at all.
pub(super) struct Job {
    pub(super) session: Session,
    pub(super) queries: Vec<StoreQuery>,
    /// Whether the job's call has keys that may be in different slots.
    pub(super) has_several_keys: bool,
}

pub(super) type Reply = Result<Vec<StoreReply>, RedisError>;
/// Passes a reply to its [`Waiting`].
pub(super) type ReplySender = oneshot::Sender<(Job, Reply)>;

impl Job {
    /// Passes on the job's `text` from the reply of its script.
    pub(super) fn finish(self, text: Result<String, RedisError>, sender: ReplySender) {
        let reply = text.and_then(|text| {
            if text.ends_with(FOREIGN) {
                return Err(RedisError::Foreign(format!("it is a count of limit {}", self.limits())));
            }
            replies(&self.queries, &[text]).ok_or(RedisError::Reply)
        });

        // the caller has another response already, or has disconnected
        if let Err((job, reply)) = sender.send((self, reply)) {
            job.come_late(reply);
        }
    }

    fn limits(&self) -> String {
        Vec::from_iter(BTreeSet::from_iter(self.queries.iter().map(|query| query.rule.limit()))).join(" or ")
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
