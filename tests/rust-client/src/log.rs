//! Collects what the clients of a test's process log.

use std::io::Write;
use std::sync::{Mutex, Once};

static TEXT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// The log of the process.
pub struct Log;

impl Log {
    /// Begins to collect, unless another test has.
    pub fn collect() {
        static STARTED: Once = Once::new();
        STARTED.call_once(|| tracing_subscriber::fmt().with_writer(|| Self).init());
    }

    /// The lines that have `text`.
    pub fn lines(text: &str) -> Vec<String> {
        let all = TEXT.lock().unwrap();
        String::from_utf8_lossy(&all).lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        TEXT.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
