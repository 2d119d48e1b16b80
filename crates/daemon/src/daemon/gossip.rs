//! Connects the driver and the cluster: passes messages in both directions, and calls the driver at regular intervals.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use spillgate_cluster::{Cluster, Inbox};
use spillgate_core::internals::wire::{DecodeError, Outdated};
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, sleep};

use super::early_records::EarlyRecords;
use super::traffic::Traffic;
use crate::driver::{Driver, Transport};
use crate::queries::Queries;
use crate::shutdown::wait_for_shutdown;
use crate::telemetry::history::{History, Report};

/// The interval for a node without a cluster, which only has to drop unused keys.
const ALONE_EVERY: Nanos = Nanos::from_millis(100);

/// Sends the node's messages through the cluster.
pub(super) struct Outbound {
    pub(super) cluster: Cluster,
    pub(super) traffic: Arc<Traffic>,
}

impl Transport for Outbound {
    fn send(&self, to: &ReplicaId, bytes: Vec<u8>) {
        self.traffic.sent.fetch_add(bytes.len() as u64, Relaxed);
        self.cluster.send(to, bytes);
    }

    fn send_records(&self, to: Option<&ReplicaId>, bytes: Vec<u8>) {
        self.cluster.send_records(to, bytes);
    }
}

/// Calls the driver once every `interval`, and at once if a request waits, until stopped.
pub(super) async fn run(driver: Driver, interval: Nanos, mut stopped: watch::Receiver<bool>) {
    // not aligned to the clock, so that the nodes send at different times
    let mut ticks = tokio::time::interval(interval.into());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let ticking = async {
        loop {
            ticks.tick().await;
            driver.tick();
            if driver.idle().await {
                ticks.reset();
            }
        }
    };
    tokio::select! {
        () = ticking => {}
        () = driver.run_urgent() => {}
        () = wait_for_shutdown(&mut stopped) => {}
    }
}

/// Calls the driver of a node without a cluster at regular intervals, until stopped.
pub(super) async fn run_alone(driver: Driver, stopped: watch::Receiver<bool>) {
    run(driver, ALONE_EVERY, stopped).await;
}

/// Waits until all peers that can be reached have this node's counts and know that it leaves, for up to `most`.
pub(super) async fn settle(driver: &Driver, most: Duration) {
    let until = Instant::now() + most;
    while !driver.node().has_left(driver.now().at) {
        if Instant::now() >= until {
            tracing::warn!("some peers have not confirmed this node's last counts");
            break;
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Passes what the cluster receives to the driver.
pub(super) struct Inbound {
    /// Weak, because the queries hold the cluster, which holds this.
    pub(super) queries: Weak<Queries>,
    pub(super) driver: Driver,
    pub(super) traffic: Arc<Traffic>,
    pub(super) history: Arc<History>,
    pub(super) records: EarlyRecords,
}

impl Inbound {
    /// Drops what is kept for a peer that is no longer up.
    fn forget(&self, peer: &ReplicaId) {
        self.history.forget_peer(&peer.node);
        self.records.discard(peer);
    }
}

impl Inbox for Inbound {
    fn peer_up(&self, peer: &ReplicaId, address: SocketAddr) {
        tracing::info!(%peer, %address, "peer is up");
        self.driver.peer_up(peer);
    }

    fn peer_dead(&self, peer: &ReplicaId) {
        tracing::warn!(%peer, "peer is dead or unreachable");
        self.forget(peer);
        self.driver.peer_dead(peer);
    }

    fn peer_left(&self, peer: &ReplicaId) {
        tracing::info!(%peer, "peer has left");
        self.forget(peer);
        self.driver.peer_ended(peer);
    }

    fn peer_lost(&self, peer: &ReplicaId) {
        tracing::info!(%peer, "peer is gone: another run of its node takes its place");
        self.forget(peer);
        self.driver.peer_ended(peer);
    }

    fn message(&self, peer: &ReplicaId, bytes: &[u8]) -> Result<(), Outdated> {
        self.traffic.received.fetch_add(bytes.len() as u64, Relaxed);
        match self.driver.receive(peer, bytes) {
            Ok(()) => {}
            Err(DecodeError::Outdated(outdated)) => return Err(outdated),
            Err(error) => self.traffic.reject(peer, &error),
        }
        self.records.release(peer);
        Ok(())
    }

    fn notice(&self, peer: &ReplicaId, text: &str) {
        if let Some(report) = Report::decode(text) {
            self.history.add_peer_report(&peer.node, &report);
        }
    }

    fn records(&self, peer: &ReplicaId, bytes: Vec<u8>) {
        self.records.add(peer, bytes);
    }

    fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        self.queries.upgrade()?.respond(query)
    }

    fn too_long(&self, _: &ReplicaId) {
        self.traffic.rejected.fetch_add(1, Relaxed);
    }
}
