//! Counts connections and commands of the Redis protocol, for metrics and `INFO`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The labels of the counted commands. A command without its own label counts as the last one.
pub const COMMANDS: [&str; 5] = ["cl.throttle", "throttle", "spillgate.check", "increx", "other"];

/// Counters of all connections since the start.
#[derive(Debug, Default)]
pub struct RespCounts {
    pub(super) open: AtomicU64,
    pub(super) accepted: AtomicU64,
    commands: [AtomicU64; COMMANDS.len()],
    errors: AtomicU64,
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

    /// The number of commands answered with an error, and of connections ended by a protocol error.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.errors.load(Relaxed)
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
