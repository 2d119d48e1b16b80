//! A thread apart from those that serve requests.

use std::future::Future;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A runtime with one thread, which ends when this is dropped.
///
/// Gossip consists of many small tasks that wake each other. On one thread, they are not passed between threads, and
/// the other threads are free to serve requests. That saves about a tenth (ten nodes, 10,000 keys in use).
pub(super) struct RuntimeThread {
    handle: Handle,
    _until: oneshot::Sender<()>,
}

impl RuntimeThread {
    /// Starts a thread with this name.
    ///
    /// # Errors
    /// The system provides no thread, or no descriptor for polling.
    pub(super) fn start(name: &str) -> std::io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (until, dropped) = oneshot::channel::<()>();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            // this returns an error when the sender is dropped, which ends the thread
            let _ = runtime.block_on(dropped);
        })?;
        Ok(Self { handle, _until: until })
    }

    pub(super) const fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(super) fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.handle.spawn(future)
    }
}
