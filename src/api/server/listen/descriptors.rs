//! Divides the process's file descriptors between the connections of all listeners and the node's own files.

use std::io;
use std::sync::{Arc, LazyLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// The descriptors that regular connections never take, unless that is more than half of all.
const KEPT: u64 = 512;
/// Of those, one in this many is for spare connections. The rest is for the node's files, peers and Redis.
const SPARE_EVERY: u64 = 4;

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
            let files = file_limit().unwrap_or(u64::MAX);
            let kept = KEPT.min(files / 2);
            let permits = |n: u64| usize::try_from(n).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
            Descriptors::new(permits(files - kept), permits(kept / SPARE_EVERY))
        });
        SHARED.clone()
    }
}

/// The most files that this process may have open, or `None` if there is no limit.
pub(super) fn file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises this process's limit of open files to the highest value that the system allows, and returns that value.
///
/// # Errors
/// The error of the system call.
pub fn raise_file_limit() -> io::Result<u64> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    Ok(maximum.unwrap_or(u64::MAX))
}
