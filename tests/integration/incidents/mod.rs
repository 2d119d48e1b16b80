//! What an operator asks and does during an incident.

mod ban_reach;
mod credential_forms;
mod credentials;
mod findings;
mod hasty_changes;
mod journal;
mod key_counts;
mod lifted_bans;
mod mistakes;
mod saved_journal;
mod steering;

use std::sync::Arc;

use serde_json::Value;
use spillgate_harness::daemon::{Daemon, Setup};
use tempfile::TempDir;

const API: &str = "[[limit]]\nname = 'api'\nrate = '3/100 years'\naccuracy = 'strict'\nconfirm_wait = '5s'\n";
const WEB: &str = "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['header:x-api-key', 'address'] }]\n";

/// A single node with these lines in `[node]`.
async fn start(node: &str, limits: &str) -> Daemon {
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup { node: node.to_owned(), ..Setup::single(limits) }).await
}

/// Sends a check five times, and returns how many were allowed.
async fn allowed_of_five(daemon: &Daemon, check: &Value) -> usize {
    let mut allowed = 0;
    for _ in 0..5 {
        allowed += usize::from(daemon.try_check(check.clone()).await["allowed"] == true);
    }
    allowed
}

async fn visit(daemon: &Daemon, address: &str) -> u16 {
    daemon.allowed("web", &[("x-forwarded-for", address)]).await
}
