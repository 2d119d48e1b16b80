//! Runs `spillgate demo`, and reads its output while it runs.

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::command::command;
use crate::daemon::DEADLINE;

/// A demo that runs until it is stopped.
pub struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    pub fn start(args: &[&str]) -> Self {
        let mut child = command(&[&["demo"], args].concat()).stderr(Stdio::inherit()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// Reads lines up to one that contains `part`, and returns them all.
    pub async fn read_to(&mut self, part: &str) -> Vec<String> {
        let mut seen = Vec::new();
        loop {
            let line = timeout(DEADLINE, self.lines.next_line()).await.expect("it says no more").unwrap();
            seen.push(line.unwrap_or_else(|| panic!("it ended before {part:?}: {seen:?}")));
            if seen.last().is_some_and(|line| line.contains(part)) {
                return seen;
            }
        }
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.child.id().expect("it runs")).unwrap()
    }

    /// The processes that the demo has started.
    pub fn children(&self) -> Vec<i32> {
        crate::processes::children(self.pid())
    }

    /// Sends a signal and waits for the end. Returns the exit code, or `None` if the signal ended the process.
    pub async fn end(mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_raw(self.pid()).unwrap(), signal).unwrap();
        timeout(DEADLINE, self.child.wait()).await.expect("it does not end").unwrap().code()
    }
}
