//! A caller that keeps one node busy, and notes what that node has counted.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, until};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The least time between a response and the next request.
pub const PAUSE: Duration = Duration::from_millis(10);

/// A check, or a refund if `tokens` is negative.
#[derive(Clone, Copy, Debug)]
pub struct Use {
    pub limit: &'static str,
    pub key: &'static str,
    pub tokens: i64,
}

/// Sends one request after another, until one fails. It ends when dropped.
pub struct Caller {
    node: String,
    counted: Arc<Mutex<Vec<Use>>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), String>>,
}

impl Caller {
    /// Repeats these requests. All of them must be within their limits.
    pub fn start(daemon: &Daemon, uses: Vec<Use>) -> Self {
        let (client, counted) = (daemon.client(), Arc::new(Mutex::new(Vec::new())));
        let (notes, (stop, mut stopped)) = (counted.clone(), oneshot::channel());
        let task = tokio::spawn(async move {
            for next in uses.into_iter().cycle() {
                let mut body = json!({"limit": next.limit, "key": next.key, "cost": next.tokens.abs()});
                let is_check = next.tokens > 0;
                if is_check {
                    // A node that has just started may have to borrow the tokens.
                    body["wait_ms"] = json!(20_000);
                }
                let path = if is_check { "/v1/check" } else { "/v1/refund" };
                let response = client.post(path, &body, Duration::from_secs(20)).await;
                let response = response.map_err(|error| format!("{next:?}: {error}"))?;
                if is_check && response["allowed"] != true {
                    return Err(format!("{next:?}: {response}"));
                }
                notes.lock().unwrap().push(next);
                if timeout(PAUSE, &mut stopped).await.is_ok() {
                    break;
                }
            }
            Ok(())
        });
        Self { node: daemon.name.clone(), counted, stop, task }
    }

    /// Waits until the node has counted this many requests, or one has failed.
    pub async fn until_counted(&self, requests: usize) {
        let is_done = async || self.counted.lock().unwrap().len() >= requests || self.task.is_finished();
        until("the node has counted the requests", is_done).await;
    }

    /// Returns what the node has counted. No request may have failed.
    pub async fn finish(self) -> Vec<Use> {
        let _ = self.stop.send(());
        self.task.await.unwrap().unwrap_or_else(|failure| panic!("a request to {} failed: {failure}", self.node));
        self.counted.lock().unwrap().clone()
    }

    /// Runs `end`, which ends the node while the requests go on. Returns what the node has confirmed.
    pub async fn outlast(self, end: impl Future<Output = ()>) -> Vec<Use> {
        assert!(!self.task.is_finished(), "a request to {} failed: {:?}", self.node, self.task.await);
        end.await;
        let _ = self.stop.send(());
        let _failure = self.task.await.unwrap();
        self.counted.lock().unwrap().clone()
    }
}
