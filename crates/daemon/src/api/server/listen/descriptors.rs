//! Divides the process's file descriptors between the connections of all listeners and the node's own files.

use std::io;
use std::sync::{Arc, LazyLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// The descriptors that regular connections never take, unless that is more than half of all.
const KEPT: u64 = 512;
/// Of those, one in this many is for spare connections. The rest is for the node's files, peers and Redis.
const SPARE_EVERY: u64 = 4;
/// Stands for an infinite limit of open files. macOS reports one, but guarantees only this many (`OPEN_MAX`).
const FILES_IF_UNLIMITED: u64 = 10_240;

/// The permits for connections. Each connection takes one descriptor.
#[derive(Clone, Debug)]
pub(super) struct Descriptors {
    pub(super) regular: Arc<Semaphore>,
    /// For connections that are served for a moment while no regular one is free, so that probes are answered.
    pub(super) spare: Arc<Semaphore>,
}

impl Descriptors {
    fn new(regular: usize, spare: usize) -> Self {
        Self { regular: Arc::new(Semaphore::new(regular)), spare: Arc::new(Semaphore::new(spare)) }
    }

    /// The permits that all listeners share. They follow from the limit of open files at the first call.
    pub(super) fn of_process() -> Self {
        static SHARED: LazyLock<Descriptors> = LazyLock::new(|| {
            let files = file_limit();
            let kept = KEPT.min(files / 2);
            let permits = |n: u64| usize::try_from(n).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
            Descriptors::new(permits(files - kept), permits(kept / SPARE_EVERY))
        });
        SHARED.clone()
    }
}

/// The most files that this process may have open.
pub(super) fn file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(FILES_IF_UNLIMITED)
}

/// Raises this process's limit of open files to the highest value that the system allows, and returns that value.
///
/// # Errors
/// The error of the system call.
pub fn raise_file_limit() -> io::Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(highest_allowed(limit)), ..limit })?;
    Ok(file_limit())
}

fn highest_allowed(limit: Rlimit) -> u64 {
    limit.maximum.unwrap_or(FILES_IF_UNLIMITED).max(limit.current.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_infinite_file_limit_is_capped_and_a_finite_one_is_never_lowered() {
        for (current, maximum, expected) in [
            (Some(1024), Some(524_288), 524_288),
            (Some(256), None, 10_240),
            (None, None, 10_240),
            (Some(20_000), None, 20_000),
        ] {
            assert_eq!(highest_allowed(Rlimit { current, maximum }), expected);
        }
    }
}
