//! Keeps the node's records on disk, and passes its peers' messages about them to the core, which drives the exchange.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Map, Value};
use spillgate_core::view::ReplicaId;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::limits::LiveLimits;
use super::traffic::Traffic;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;
use crate::storage::records::RecordLog;

/// The most messages that wait to be handled. A comparison finds the changes in further ones.
pub(super) const MESSAGES_MAX: usize = 256;
/// How often a write that has failed is repeated.
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// The records of this node, with the limits that they put in force and their file.
pub(super) struct LiveRecords {
    pub(super) limits: Arc<LiveLimits>,
    driver: Driver,
    /// Whether the last write has failed. Its repetitions are not logged.
    is_failing: AtomicBool,
    log: Option<Mutex<RecordLog>>,
    traffic: Arc<Traffic>,
}

impl LiveRecords {
    /// Gives `driver` the records in the data directory, and puts their limits in force.
    pub(super) fn open(config: &Config, driver: Driver, cluster: Option<Cluster>, traffic: Arc<Traffic>) -> Self {
        let name = config.cluster.as_ref().map(|cluster| cluster.name.as_str());
        let open = |directory: &Path| Mutex::new(RecordLog::open(directory, name, driver.node(), driver.now()));
        let log = config.node.data_dir.as_deref().map(open);
        let limits = Arc::new(LiveLimits::new(driver.clone(), cluster, config.limits.clone()));
        limits.mark_secret(&config.gateways.secret_limits);
        let set: Vec<String> = limits.changes().into_keys().collect();
        if !set.is_empty() {
            tracing::info!(
                limits = set.join(", "),
                "callers have set these limits, which replace those of the configuration"
            );
        }
        let records = Self { limits, driver, log, traffic, is_failing: AtomicBool::new(false) };
        records.save();
        records
    }

    /// Sets a limit at all nodes, or deletes it if there are no `members`. Returns whether the change is on disk, or `None`
    /// if there was no limit to delete.
    pub(super) fn change_limit(
        &self,
        name: &str,
        members: Option<&Map<String, Value>>,
        by: Option<&str>,
    ) -> Result<Option<bool>, String> {
        Ok(self.limits.change(name, members, by)?.then(|| self.save()))
    }

    /// Writes all changes so far to disk, also those whose write has failed. Returns whether they are there.
    pub(super) fn save(&self) -> bool {
        // first, so that a caller whose change another thread has taken waits for that thread's write
        let log = self.log.as_ref().map(Mutex::lock);
        let changes = self.driver.take_unsaved();
        let Some(mut log) = log else { return false };
        let written = log.append(&changes, self.driver.node().records());
        let was_failing = self.is_failing.swap(written.is_err(), Relaxed);
        if let Err(error) = &written
            && (!was_failing || !changes.is_empty())
        {
            tracing::error!(%error, "limits, settings or bans can't be written to data_dir; they apply all the same");
        }
        written.is_ok()
    }

    fn receive(&self, peer: &ReplicaId, message: &[u8]) {
        let (has_limits, result) = self.driver.receive_records(peer, message);
        if let Err(error) = result {
            self.traffic.refuse(peer, &error);
        }
        let changed = if has_limits { self.limits.follow_records() } else { Vec::new() };
        if !changed.is_empty() {
            tracing::info!(%peer, limits = changed.join(", "), "took over limits that callers have changed");
            self.limits.orphans.look();
        }
    }

    /// Handles messages and saves changes, until stopped.
    pub(super) async fn run(
        self: Arc<Self>,
        mut messages: mpsc::Receiver<(ReplicaId, Vec<u8>)>,
        mut stopped: watch::Receiver<bool>,
    ) {
        let mut retry = tokio::time::interval(RETRY_EVERY);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                Some(message) = messages.recv() => Some(message),
                () = self.driver.ban_added() => None,
                _ = retry.tick() => None,
                () = wait_for_shutdown(&mut stopped) => return,
            };
            let records = Arc::clone(&self);
            let work = move || {
                message.into_iter().for_each(|(peer, message)| records.receive(&peer, &message));
                records.save();
                records.limits.orphans.look_if_due();
            };
            if let Err(error) = tokio::task::spawn_blocking(work).await {
                tracing::error!(%error, "work on limits, settings or bans failed");
            }
        }
    }
}
