//! Sends signals to the processes that a test has started.

use std::process::Command;
use std::time::Instant;

use crate::daemon::DEADLINE;
use crate::processes::has_stopped;

/// Sends the signal with the given name, such as `TERM`.
///
/// After `STOP`, waits until all threads have stopped. A process may still respond to a request until then.
pub fn send(pid: u32, signal: &str) {
    // a small system has `kill` only in its shell
    let status = Command::new("sh").args(["-c", &format!("kill -s {signal} {pid}")]).status().unwrap();
    assert!(status.success(), "kill -s {signal} {pid}");
    let sent = Instant::now();
    while signal == "STOP" && !has_stopped(pid.cast_signed()) {
        assert!(sent.elapsed() < DEADLINE, "process {pid} does not stop");
        std::thread::yield_now();
    }
}
