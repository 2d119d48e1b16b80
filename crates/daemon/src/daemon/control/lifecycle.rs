//! The node's readiness: joining, ready or draining.

use std::sync::atomic::Ordering::Relaxed;

use super::DaemonControl;
use crate::control::{Lifecycle, Readiness};

pub(super) const JOINING: u8 = 0;
const READY: u8 = 1;
const DRAINING: u8 = 2;

impl DaemonControl {
    /// Notes that the node has joined, or has waited long enough. A node that is draining stays so.
    pub(in crate::daemon) fn finish_start(&self) {
        for row in self.config.yield_at_start() {
            self.journal.changes.add(row, self.driver.now());
        }
        if let Some(disk) = self.records.disk.clone() {
            disk.complete_files();
        }

        let _ = self.readiness.compare_exchange(JOINING, READY, Relaxed, Relaxed);
    }

    /// Sets whether peers reject this node. While they do, it counts as joining.
    pub(in crate::daemon) fn set_refused(&self, refused: bool) {
        let (from, to) = if refused { (READY, JOINING) } else { (JOINING, READY) };
        let _ = self.readiness.compare_exchange(from, to, Relaxed, Relaxed);
    }

    /// Whether the node can get tokens now, from its cluster or from a central store.
    fn can_grant(&self) -> bool {
        self.driver.node().summary().is_ready() || !self.driver.decides_alone()
    }

    /// Notes that the node closes its connections, because it stops.
    pub(in crate::daemon) fn begin_draining(&self) {
        self.readiness.store(DRAINING, Relaxed);
        self.is_leaving.store(true, Relaxed);
    }
}

impl Lifecycle for DaemonControl {
    fn readiness(&self) -> Readiness {
        match self.readiness.load(Relaxed) {
            _ if self.is_drained.load(Relaxed) => Readiness::Draining,
            JOINING => Readiness::Joining,
            READY if !self.can_grant() || self.driver.store_status().is_awaited => Readiness::Joining,
            READY => Readiness::Ready,
            _ => Readiness::Draining,
        }
    }

    fn is_leaving(&self) -> bool {
        self.is_leaving.load(Relaxed) || self.is_drained.load(Relaxed)
    }

    fn drain(&self) {
        tracing::info!("draining: the node is not ready, and sends its clients away");
        self.is_drained.store(true, Relaxed);
    }

    fn end_drain(&self) {
        if self.is_drained.swap(false, Relaxed) {
            tracing::info!("the drain has ended");
        }
    }
}
