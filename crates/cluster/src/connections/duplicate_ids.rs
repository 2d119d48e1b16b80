//! Remembers the processes that were refused because their node id is in use. Such a process stops, so its address then
//! only looks silent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const REMEMBERED_FOR: Duration = Duration::from_secs(3600);

/// By the advertised address. Only a process with the cluster's credentials gets an entry.
#[derive(Default)]
pub(crate) struct DuplicateIds(Mutex<BTreeMap<SocketAddr, (String, Instant)>>);

impl DuplicateIds {
    pub(super) fn note(&self, address: SocketAddr, node: &str) {
        let mut all = self.0.lock();
        all.retain(|_, (_, at)| at.elapsed() < REMEMBERED_FOR);
        all.insert(address, (node.to_owned(), Instant::now()));
    }

    /// Notes that a peer with this address has been accepted.
    pub(super) fn forget(&self, address: SocketAddr) {
        self.0.lock().remove(&address);
    }

    pub(crate) fn recent(&self) -> BTreeMap<SocketAddr, String> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, (_, at))| at.elapsed() < REMEMBERED_FOR);
        recent.map(|(address, (node, _))| (*address, node.clone())).collect()
    }
}
