//! Counts connections and commands of the Redis protocol, for metrics, `INFO` and the doctor.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use crate::telemetry::recent::RecentErrors;

/// The labels of the counted commands. A command without its own label counts as the last one.
pub const COMMANDS: [&str; 5] = ["cl.throttle", "throttle", "spillgate.check", "increx", "other"];

/// Counters of all connections since the start.
#[derive(Debug, Default)]
pub struct RespCounts {
    pub(super) open: AtomicU64,
    pub(super) accepted: AtomicU64,
    commands: [AtomicU64; COMMANDS.len()],
    errors: AtomicU64,
    data_commands: RecentErrors,
}

impl RespCounts {
    /// The number of open connections.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.open.load(Relaxed)
    }

    /// The number of commands for each label.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, u64)> {
        COMMANDS.into_iter().zip(&self.commands).map(|(label, count)| (label, count.load(Relaxed)))
    }

    /// The number of commands that got an error reply, and of connections ended by a protocol error.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.errors.load(Relaxed)
    }

    /// The names of the commands for a general Redis that clients have sent lately.
    #[must_use]
    pub fn data_commands(&self) -> Vec<String> {
        self.data_commands.names(Instant::now())
    }

    /// Records a command for a general Redis, and logs it unless that was done lately.
    pub(super) fn note_data_command(&self, command: &'static str) {
        if self.data_commands.note(command, Instant::now()) {
            tracing::warn!(
                command,
                "a client has sent a command for a general Redis, which spillgate is not. If its library hides the \
                 error, it limits nothing: see docs/reference/redis-protocol.md#it-is-no-general-redis"
            );
        }
    }

    pub(super) fn add(&self, batch: &mut BatchCounts) {
        for (sum, count) in self.commands.iter().zip(batch.commands) {
            if count > 0 {
                sum.fetch_add(count, Relaxed);
            }
        }
        if batch.errors > 0 {
            self.errors.fetch_add(batch.errors, Relaxed);
        }
        *batch = BatchCounts::default();
    }
}

/// The counts of one batch. Shared counters are changed once for each batch, not for each command.
#[derive(Debug, Default)]
pub(super) struct BatchCounts {
    /// Indexed like [`COMMANDS`].
    pub commands: [u64; COMMANDS.len()],
    pub errors: u64,
}
