//! Carries the settings and bans of keys to the peers and to the disk. The core's `records::exchange` has the protocol.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::IteratorRandom as _;
use spillgate_core::records::exchange::Message;
use spillgate_core::records::{Record, decode, encode};
use spillgate_core::view::ReplicaId;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::traffic::Traffic;
use crate::cluster::{Cluster, MemberState};
use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;
use crate::storage::records::RecordLog;

/// The most messages that wait to be handled. A comparison finds the changes in further ones.
pub(super) const MESSAGES_MAX: usize = 256;
/// How often a node compares its records with those of a random peer.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
/// How long a pull waits for a response.
const PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// The most peers that wait to be pulled from.
const QUEUED_MAX: usize = 4;
/// The most bans in one message.
const BANS_PER_MESSAGE: usize = 500;

/// The records of this node, with their ways to the peers and to the disk.
pub(super) struct LiveRecords {
    driver: Driver,
    cluster: Option<Cluster>,
    log: Option<Mutex<RecordLog>>,
    traffic: Arc<Traffic>,
    pulls: Mutex<Pulls>,
    peer_came: Notify,
}

/// From which peers the node pulls.
#[derive(Default)]
struct Pulls {
    queue: VecDeque<ReplicaId>,
    /// The peer that owes a response, and since when.
    open: Option<(ReplicaId, Instant)>,
    /// Whether the node grants nothing until these pulls have ended. `None` before the first peer has come up.
    holds_node: Option<bool>,
}

impl LiveRecords {
    /// Gives `driver` the records in `log`.
    pub(super) fn new(
        driver: Driver,
        cluster: Option<Cluster>,
        mut log: Option<RecordLog>,
        traffic: Arc<Traffic>,
    ) -> Self {
        if let Some(log) = &mut log {
            log.read(|mut records| {
                if let Err(error) = driver.node().merge(&mut records, driver.now()) {
                    tracing::error!(%error, "a record in the data directory is ignored");
                }
            });
        }
        let (log, pulls, peer_came) = (log.map(Mutex::new), Mutex::default(), Notify::new());
        Self { driver, cluster, log, traffic, pulls, peer_came }
    }

    /// Sends changes that were made at this node to all peers, and writes them to disk. Returns whether they are there.
    pub(super) fn publish(&self, changes: Vec<Record>) -> bool {
        self.send(None, &Message::Changes(changes.clone()));
        self.write(&changes)
    }

    /// Publishes the bans that the driver has set or lifted.
    pub(super) fn publish_bans(&self) {
        self.driver.take_bans().chunks(BANS_PER_MESSAGE).for_each(|some| _ = self.publish(some.to_vec()));
    }

    fn write(&self, changes: &[Record]) -> bool {
        let Some(log) = &self.log else { return false };
        let (mut log, all) = (log.lock(), self.driver.node().records());
        if changes.is_empty() && !log.is_behind(all) {
            return true;
        }
        let written = log.append(changes, all);
        if let (Err(error), false) = (&written, changes.is_empty()) {
            tracing::error!(%error, "settings or bans of keys can't be written to data_dir; they apply all the same");
        }
        written.is_ok()
    }

    fn send(&self, to: Option<&ReplicaId>, message: &Message) {
        if let Some(cluster) = &self.cluster {
            cluster.send_records(to, encode(message));
        }
    }

    /// Pulls from a peer that has come up. A node that is joining must not grant before that: it would refuse keys whose
    /// plan it doesn't know, and serve banned ones.
    pub(super) fn peer_up(&self, peer: &ReplicaId) {
        let mut pulls = self.pulls.lock();
        if pulls.holds_node.is_none() {
            let is_joining = !self.driver.node().standing().may_grant();
            pulls.holds_node = Some(is_joining);
            if is_joining {
                self.driver.set_suspended(true);
            }
        }
        if pulls.queue.len() < QUEUED_MAX {
            pulls.queue.push_back(peer.clone());
        }
        self.peer_came.notify_one();
    }

    /// Begins the next pull, unless one is under way.
    fn begin_pull(&self) {
        let mut pulls = self.pulls.lock();
        if pulls.open.as_ref().is_some_and(|(_, since)| since.elapsed() < PULL_TIMEOUT) {
            return;
        }
        pulls.open = pulls.queue.pop_front().map(|peer| (peer, Instant::now()));
        if let Some((peer, _)) = &pulls.open {
            self.send(Some(peer), &Message::Compare(self.driver.node().records().digest()));
        } else if pulls.holds_node == Some(true) {
            pulls.holds_node = Some(false);
            self.driver.set_suspended(false);
        }
    }

    fn queue_random_peer(&self) {
        let members = self.cluster.iter().flat_map(Cluster::members);
        let peer = members.filter(|member| member.state == MemberState::Alive).choose(&mut rand::rng());
        let mut pulls = self.pulls.lock();
        if pulls.queue.is_empty() && pulls.open.is_none() {
            pulls.queue.extend(peer.map(|member| member.replica));
        }
    }

    fn handle(&self, peer: &ReplicaId, bytes: &[u8]) {
        let all = self.driver.node().records();
        match decode(bytes) {
            Ok(Message::Changes(records)) => self.merge(peer, records),
            Ok(Message::Compare(digest)) => self.send(Some(peer), &all.compare(digest)),
            Ok(Message::Pull(cursor, digests)) => self.send(Some(peer), &all.part(&cursor, &digests)),
            Ok(Message::Part(records, next)) => {
                self.merge(peer, records);
                let mut pulls = self.pulls.lock();
                if let (Some((peer, _)), Some(next)) = (pulls.open.take_if(|(open, _)| open == peer), next) {
                    self.send(Some(&peer), &all.pull(next));
                    pulls.open = Some((peer, Instant::now()));
                }
            }
            Err(error) => self.traffic.refuse(peer, &error),
        }
    }

    fn merge(&self, peer: &ReplicaId, mut records: Vec<Record>) {
        if let Err(error) = self.driver.node().merge(&mut records, self.driver.now()) {
            self.traffic.refuse(peer, &error);
        }
        // also repeats a write that has failed
        self.write(&records);
    }

    /// Runs `work` on a thread that may block.
    async fn blocking(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) {
        let records = Arc::clone(self);
        if let Err(error) = tokio::task::spawn_blocking(move || work(&records)).await {
            tracing::error!(%error, "work on the settings and bans of keys failed");
        }
    }

    /// Exchanges records with the peers, and publishes bans, until stopped.
    pub(super) async fn run(
        self: Arc<Self>,
        mut messages: mpsc::Receiver<(ReplicaId, Vec<u8>)>,
        mut stopped: watch::Receiver<bool>,
    ) {
        let mut compare = tokio::time::interval(COMPARE_EVERY);
        compare.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some((peer, bytes)) = messages.recv() => self.blocking(move |records| records.handle(&peer, &bytes)).await,
                () = self.driver.bans_changed() => self.blocking(Self::publish_bans).await,
                () = self.peer_came.notified() => {}
                _ = compare.tick() => self.queue_random_peer(),
                () = wait_for_shutdown(&mut stopped) => return,
            }
            self.begin_pull();
        }
    }
}
