//! Sends signals to the processes that a test has started.

use std::fs;
use std::process::Command;
use std::time::Instant;

use super::daemon::DEADLINE;

/// Sends the signal with the given name, such as `TERM`.
///
/// After `STOP`, waits until all threads have stopped. A process may still respond to a request until then.
pub fn send(pid: u32, signal: &str) {
    let status = Command::new("kill").args(["-s", signal, &pid.to_string()]).status().unwrap();
    assert!(status.success(), "kill -s {signal} {pid}");
    let sent = Instant::now();
    while signal == "STOP" && !has_stopped(pid) {
        assert!(sent.elapsed() < DEADLINE, "process {pid} does not stop");
        std::thread::yield_now();
    }
}

fn has_stopped(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    // `Z` is a process that has ended
    states.all(|state| state.contains(") T ") || state.contains(") Z "))
}
