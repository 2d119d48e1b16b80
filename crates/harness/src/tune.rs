//! Runs `spillgate tune` beside a test's requests.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Child;
use tokio::time::timeout;

use crate::command::command;
use crate::daemon::{DEADLINE, Daemon, until};

/// How long the analysis of a recording may take before it counts as hung. Without optimisation, a full one needs five
/// seconds of a processor that other tests share.
pub const ANALYSIS_DEADLINE: Duration = DEADLINE.saturating_mul(6);

/// A running `spillgate tune`. It is killed when dropped.
pub struct Tune {
    child: Child,
    directory: TempDir,
}

/// What `spillgate tune` has printed and written.
pub struct Tuned {
    pub text: String,
    pub results: Value,
    directory: TempDir,
}

impl Tune {
    /// Starts the command at `daemon`, and waits until it records. Single spaces separate the arguments.
    pub async fn start(daemon: &Daemon, arguments: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let line = format!("tune {arguments} --for 1h --out out --save saved.csv --addr {}", daemon.http);
        let mut command = command(&Vec::from_iter(line.split(' ')));
        let mut child = command.current_dir(directory.path()).spawn().unwrap();

        // the command makes its directory after the first poll
        let out = directory.path().join("out");
        until("it records", async || out.exists() || child.try_wait().unwrap().is_some()).await;
        Self { child, directory }
    }

    /// Ends the recording as Ctrl-C does.
    pub async fn interrupt(self) -> Tuned {
        if let Some(pid) = self.child.id() {
            crate::signals::send(pid, "INT");
        }

        let ended = timeout(ANALYSIS_DEADLINE, self.child.wait_with_output()).await.expect("it does not end").unwrap();
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
        let results = std::fs::read(self.directory.path().join("out/results.json")).unwrap();
        let text = String::from_utf8(ended.stdout).unwrap();
        Tuned { text, results: serde_json::from_slice(&results).unwrap(), directory: self.directory }
    }
}

impl Tuned {
    /// The results of the limit.
    pub fn limit(&self) -> &Value {
        &self.results["limits"][0]
    }

    /// The results of the plan with that name.
    pub fn plan(&self, name: &str) -> &Value {
        let mut plans = self.limit()["plans"].as_array().unwrap().iter();
        plans.find(|plan| plan["name"] == name).unwrap_or_else(|| panic!("no plan {name}: {}", self.text))
    }

    /// The path of `saved.csv`, or of a file in `out`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Checks that a note has this text.
    pub fn assert_notes(&self, part: &str) {
        assert!(self.results["notes"].to_string().contains(part), "{part:?} is not in {}", self.text);
    }
}
