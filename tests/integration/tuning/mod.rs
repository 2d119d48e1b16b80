//! `spillgate tune`, and the advice for plans that it shares with `spillgate replay`.

mod accuracy;
mod coverage;
mod plans;
mod protocols;

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::command::{command, finish_within};
use spillgate_harness::daemon::{Daemon, Setup};
use spillgate_harness::tune::{ANALYSIS_DEADLINE, Tuned};
use tempfile::TempDir;

/// No token comes back during a test.
const API: &str = "[[limit]]\nname = 'api'\nrate = '1/d'\nburst = 5\n";

async fn start(config: &str) -> Daemon {
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(config)).await
}

/// Sends that many checks of the limit `api`.
async fn check(daemon: &Daemon, key: &str, times: usize) {
    for _ in 0..times {
        daemon.check(key, 1).await;
    }
}

/// The requests and the denials in the results of a limit or a plan.
fn counts(results: &Value) -> Value {
    json!([results["requests"], results["denied"]])
}

/// The results of `spillgate replay` for the saved recording.
async fn replay(tuned: &Tuned, flags: &[&str]) -> Value {
    let saved = tuned.path("saved.csv");
    let arguments = [&["replay", "--json", saved.to_str().unwrap()], flags].concat();
    serde_json::from_str(&finish_within(ANALYSIS_DEADLINE, command(&arguments)).await.good()).unwrap()
}
