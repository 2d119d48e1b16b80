//! The commands that run the scripts of [`spillgate_redis`].

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::Cmd;
use spillgate_redis::{Call, Script};

/// What this node knows of a script in Redis.
pub(super) struct StoredScript {
    /// The hash under which Redis stores it.
    hash: String,
    /// Whether Redis has run the script for a request since it was last down.
    pub(super) is_stored: AtomicBool,
}

impl StoredScript {
    /// The command that runs the script by its hash.
    pub(super) fn by_hash(&self, call: &Call, is_cluster: bool) -> Cmd {
        command("EVALSHA", &self.hash, call, is_cluster)
    }
}

/// The command that sends the whole script, which Redis then stores.
pub(super) fn in_full(call: &Call, is_cluster: bool) -> Cmd {
    command("EVAL", call.script.text(), call, is_cluster)
}

fn command(name: &str, script: &str, call: &Call, is_cluster: bool) -> Cmd {
    let optional = if is_cluster { &[] } else { &call.optional_keys[..] };
    let mut command = redis::cmd(name);
    command.arg(script).arg(call.keys.len() + optional.len()).arg(&call.keys).arg(optional).arg(&call.arguments);
    command
}

pub(super) struct Scripts([StoredScript; Script::ALL.len()]);

impl Scripts {
    pub(super) fn new() -> Self {
        let hash = |script: Script| redis::Script::new(script.text()).get_hash().to_owned();
        Self(Script::ALL.map(|script| StoredScript { hash: hash(script), is_stored: AtomicBool::new(false) }))
    }

    /// Notes that Redis may have lost the scripts.
    pub(super) fn forget_stored(&self) {
        for script in &self.0 {
            script.is_stored.store(false, Relaxed);
        }
    }

    pub(super) const fn of(&self, call: &Call) -> &StoredScript {
        &self.0[call.script as usize]
    }
}
