//! Requests to Redis. Each runs in its own task, so that its reply counts even if the caller no longer waits for it.

use spillgate_core::store::{StoreQuery, StoreReply};
use tokio::sync::oneshot;

use super::connection::Connection;
use super::script::{self, Call};
use super::{Central, Outcome, RedisError};

/// Checks that one script decides.
pub(super) struct Job {
    pub(super) central: Central,
    pub(super) call: Call,
    pub(super) queries: Vec<StoreQuery>,
    pub(super) costs: Vec<u64>,
    pub(super) all: bool,
}

pub(super) type Reply = Result<Vec<StoreReply>, RedisError>;

impl Job {
    /// Sends the request.
    pub(super) fn start(self, connection: Connection) -> Waiting {
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let reply = self.run(&connection).await;
            // the caller has another answer already, or has disconnected
            if let Err((job, reply)) = sender.send((self, reply)) {
                job.come_late(reply);
            }
        });
        Waiting(receiver)
    }

    /// Tells Redis what this node has granted, without asking for tokens.
    pub(super) fn tell(mut self, connection: Connection) {
        self.call = self.call.of_nothing();
        tokio::spawn(async move {
            match self.run(&connection).await {
                Ok(_) => {
                    self.queries.iter().for_each(|query| self.central.0.driver.node().limiter().note_counted(query, 0))
                }
                Err(_) => self.undo_query(),
            }
        });
    }

    pub(super) async fn run(&self, connection: &Connection) -> Reply {
        let script = self.central.0.scripts.of(&self.queries);
        let reply = connection.run(script, &self.call).await?;
        script::words(&self.queries, reply).ok_or(RedisError::Reply)
    }

    /// Notes that Redis may not have received the request, so that the node tells it again what it has granted.
    ///
    /// If the script ran and only its reply was lost, those few tokens count twice in Redis until they are refilled. To
    /// avoid that, Redis would have to store for each key what every node told it last, and every check would have to
    /// read and write that.
    pub(super) fn undo_query(&self) {
        self.queries.iter().for_each(|query| self.central.0.driver.node().limiter().undo_query(query));
    }

    /// Handles a reply that nobody waits for. What Redis counted is set against what the node has granted by itself
    /// meanwhile.
    fn come_late(self, reply: Reply) {
        let Ok(words) = reply else {
            self.undo_query();
            return;
        };
        self.central.0.health.count(Outcome::Late);
        let charged = !self.all || !self.queries.iter().zip(&words).any(|(b, w)| refuses(b, w));
        for ((query, word), cost) in self.queries.iter().zip(&words).zip(&self.costs) {
            let counted = if word.granted && charged { *cost } else { 0 };
            self.central.0.driver.node().limiter().note_counted(query, counted);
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

/// Whether this reply makes Redis deny the whole batch. A limit that is not enforced never does.
pub(super) fn refuses(query: &StoreQuery, word: &StoreReply) -> bool {
    !word.granted && query.rule.spec().enforce
}
