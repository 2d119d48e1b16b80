//! Carries requests to the daemon, as pipelined HTTP/1.1.
//!
//! A [`Pool`] has a task on each runtime that uses it. That task owns the queues and the connections. It also measures
//! the timeouts, because only the reader of a socket knows whether a response has arrived.

mod connection;
mod dispatcher;
mod endpoint;
mod exchange;
mod health;
mod idle;
mod job;
mod queues;
mod response;

use std::sync::{Arc, Mutex, PoisonError};

use http::{HeaderMap, Method};
use tokio::runtime::{self, Handle};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

pub(crate) use self::endpoint::Endpoint;
use self::job::Job;
pub(crate) use self::job::{Call, Failure, Lane, Timing};

/// The connections to one daemon. They close when this is dropped.
#[derive(Debug)]
pub(crate) struct Pool {
    endpoint: Arc<Endpoint>,
    /// Each runtime has its own task, so that one that is blocked or idle holds up no other.
    dispatchers: Mutex<Vec<(runtime::Id, UnboundedSender<Job>)>>,
}

impl Pool {
    pub fn new(endpoint: Endpoint) -> Self {
        Self { endpoint: Arc::new(endpoint), dispatchers: Mutex::default() }
    }

    /// Queues a request. `path` must be a valid request target.
    pub fn send(&self, method: &Method, path: &str, headers: &HeaderMap, json: &[u8], timing: Timing) -> Call {
        let (job, call) = Job::new(self.endpoint.request(method, path, headers, json), timing);
        // if the runtime is shutting down, the job is dropped, and the call reports that
        drop(self.dispatcher().send(job));
        call
    }

    fn dispatcher(&self) -> UnboundedSender<Job> {
        let runtime = Handle::current();
        let mut dispatchers = self.dispatchers.lock().unwrap_or_else(PoisonError::into_inner);
        dispatchers.retain(|(_, jobs)| !jobs.is_closed());
        if let Some((_, jobs)) = dispatchers.iter().find(|(id, _)| *id == runtime.id()) {
            return jobs.clone();
        }
        let (jobs, incoming) = unbounded_channel();
        runtime.spawn(dispatcher::run(self.endpoint.clone(), incoming));
        dispatchers.push((runtime.id(), jobs.clone()));
        jobs
    }
}
