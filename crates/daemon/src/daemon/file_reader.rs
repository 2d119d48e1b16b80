//! Reads files whose reading may never end: a pipe, or a file on a network that is gone.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

/// How long reading the configuration or the certificate may take.
const READ_MAX: Duration = Duration::from_secs(5);
/// The most threads that may hang while they read files. With this many, no file is read until one of them returns.
const HANGING_MAX: usize = 8;

/// Reads files on threads of their own. Each thread clones the `Arc`, which counts them.
#[derive(Default)]
pub(super) struct FileReader(Arc<()>);

impl FileReader {
    /// Runs `read` on a thread of its own, and waits for up to [`READ_MAX`]. After that, the thread stays behind, and
    /// its result is dropped.
    pub(super) fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        if Arc::strong_count(&self.0) > HANGING_MAX {
            return Err("earlier attempts to read it have not ended yet".to_owned());
        }

        let reading = self.0.clone();
        let (done, found) = mpsc::channel();
        let work = move || {
            let _reading = reading;
            // the caller may no longer wait
            let _ = done.send(read());
        };
        thread::Builder::new()
            .name("config".to_owned())
            .spawn(work)
            .map_err(|e| format!("cannot start a thread: {e}"))?;

        let late = |_| Err(format!("it could not be read to its end within {} s", READ_MAX.as_secs()));
        found.recv_timeout(READ_MAX).unwrap_or_else(late)
    }
}
