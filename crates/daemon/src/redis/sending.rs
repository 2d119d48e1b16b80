//! Sends jobs in their order. Those that come at the same moment share a call, which spares Redis half of its work.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use spillgate_core::internals::store::StoreQuery;
use spillgate_redis::Call;
use tokio::sync::oneshot;
use tokio::task::{unconstrained, yield_now};
use tokio::time::Instant;

use super::connection::Connection;
use super::job::{Job, ReplySender, Waiting};
use super::{RedisError, Session};

/// A call with this many queries gets no further job. Redis serves nobody else while it runs a script.
const QUERIES_PER_CALL: usize = 32;

/// A call, with the job for each of its batches.
pub(super) struct SharedCall {
    call: Call,
    jobs: Vec<(Job, ReplySender)>,
}

impl Session {
    /// Sends `queries`, which have these `keys`, as one job. Redis gets it before any later job.
    pub(super) fn send(&self, keys: &[&str], queries: Vec<StoreQuery>, connection: &Connection) -> Waiting {
        let call = self.redis.caller.call(keys.iter().copied(), &queries);
        let job = Job { session: self.clone(), queries, has_several_keys: are_several(keys) };
        let (sender, receiver) = oneshot::channel();
        let is_idle = self.redis.under_way.fetch_add(job.queries.len(), Relaxed) == 0;
        let may_share = connection.is_one_server() && !self.redis.has_slots.load(Relaxed);

        let mut unsent = self.redis.unsent.lock();
        let is_first = unsent.is_empty();
        match unsent.last_mut() {
            Some(last) if may_share && last.call.keys.len() < QUERIES_PER_CALL => {
                last.call.append(call);
                last.jobs.push((job, sender));
            }
            _ => unsent.push(SharedCall { call, jobs: vec![(job, sender)] }),
        }

        if is_idle || !may_share {
            self.start_calls(&mut unsent, connection);
        } else if is_first {
            tokio::spawn(self.clone().send_soon(connection.clone()));
        }
        Waiting(receiver)
    }

    /// Lets the requests that have arrived already add their jobs first. Waits for no reply and for no time.
    async fn send_soon(self, connection: Connection) {
        yield_now().await;
        self.start_calls(&mut self.redis.unsent.lock(), &connection);
    }

    fn start_calls(&self, unsent: &mut Vec<SharedCall>, connection: &Connection) {
        for call in unsent.drain(..) {
            let mut work = Box::pin(self.clone().run_call(call, connection.clone()));
            // the first poll puts the call into the connection's queue, and tasks may begin in any order
            if unconstrained(&mut work).now_or_never().is_none() {
                tokio::spawn(work);
            }
        }
    }

    async fn run_call(self, SharedCall { call, jobs }: SharedCall, connection: Connection) {
        let sent = Instant::now();
        let script = self.redis.scripts.of(&call);
        // calls that are sent again with the script's text would lose their order
        let reply = if script.is_stored.load(Relaxed) {
            connection.run(script, &call).await
        } else {
            connection.run_in_full(&call).await.inspect(|_| script.is_stored.store(true, Relaxed))
        };
        self.redis.under_way.fetch_sub(call.keys.len(), Relaxed);
        if reply.is_ok() {
            self.redis.patience.note_reply(sent);
        }

        let is_shared = jobs.len() > 1;
        let mut texts = reply.map(Vec::into_iter);
        for (mut job, sender) in jobs {
            job.has_several_keys |= is_shared;
            let text = match &mut texts {
                Ok(texts) => texts.next().ok_or(RedisError::Reply),
                Err(error) => Err(error.clone()),
            };
            job.finish(text, sender);
        }
    }
}

/// Whether `keys` are not all the same.
pub(super) fn are_several(keys: &[&str]) -> bool {
    keys.iter().any(|key| *key != keys[0])
}
