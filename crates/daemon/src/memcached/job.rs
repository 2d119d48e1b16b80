//! Requests on their way to a server, and their results on the way back.

use spillgate_core::internals::requests::SharedRequest;
use spillgate_core::internals::store::{SharedCount, StoreResult};
use tokio::sync::{mpsc, oneshot};

/// Requests for one count, which are carried out all or none. Dropping a job lets the node decide them.
pub(super) struct Job {
    /// The hash under which the count is stored.
    pub name: u128,
    pub requests: Vec<SharedRequest>,
    /// Whether the requests are only decided, and change nothing.
    pub is_trial: bool,
    /// `None` for a job that undoes another.
    pub caller: Option<oneshot::Sender<Reply>>,
}

/// The results of a job. Unless they are [kept](Self::keep), the tokens that its checks have taken go back.
pub(super) struct Reply {
    pub results: Vec<(SharedRequest, StoreResult)>,
    /// The count before the job.
    pub before: SharedCount,
    /// If the job has changed the count: its name, and the queue of its server.
    pub changed: Option<(u128, mpsc::UnboundedSender<Job>)>,
}

impl Reply {
    pub fn keep(mut self) -> Vec<(SharedRequest, StoreResult)> {
        std::mem::take(&mut self.results)
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        let Some((name, queue)) = &self.changed else { return };
        let requests: Vec<_> = self.results.iter().filter_map(|(request, result)| request.undoing(result)).collect();
        if !requests.is_empty() {
            // the tokens stay used if the node is stopping
            let _ = queue.send(Job { name: *name, requests, is_trial: false, caller: None });
        }
    }
}
