//! Joins the cluster, and decides when the node is ready.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::control::DaemonControl;
use crate::cluster::Cluster;
use crate::driver::Driver;

/// How long a node without seeds waits for others to find it.
const ALONE_MAX: Duration = Duration::from_secs(1);
/// How often to check whether the node may grant. A look costs more in a larger cluster, and is rarer there.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How often to check whether peers refuse this node.
const LOOK_LATER: Duration = Duration::from_millis(250);

/// The task that joins the cluster.
pub(super) struct Join {
    pub(super) driver: Driver,
    pub(super) cluster: Cluster,
    pub(super) control: Arc<DaemonControl>,
    /// After this time, the node begins a cluster if no other node has answered.
    pub(super) timeout: Duration,
    /// Whether the node has no seeds.
    pub(super) alone: bool,
    /// The key of the hash in the restored snapshot, if that has counts.
    pub(super) restored_key: Option<[u8; 16]>,
}

impl Join {
    pub(super) async fn run(self) {
        self.join().await;
        self.control.become_ready();
        let (mut refused, mut hash_key) = (false, self.restored_key);
        loop {
            self.follow_hash_key(&mut hash_key);
            sleep(LOOK_LATER).await;
            // if another process has this node's id, this node must not grant anything beside it
            let now = self.cluster.is_refused();
            if std::mem::replace(&mut refused, now) != now {
                self.control.set_refused(now);
                self.driver.set_suspended(now);
            }
        }
    }

    /// Warns if the node has taken over a table with another key of the hash. Its own counts mean nothing under that key.
    fn follow_hash_key(&self, own: &mut Option<[u8; 16]>) {
        let Some(origin) = self.driver.node().origin() else { return };
        if own.replace(origin.hash_key).is_some_and(|own| own != origin.hash_key) {
            tracing::warn!(
                "this node's snapshot or earlier counts are not used, because the cluster hashes keys with another key: \
                it was begun under another secret or `ca` file, by a node without a snapshot of that time"
            );
        }
    }

    /// Returns when the node may grant.
    async fn join(&self) {
        let start = Instant::now();
        let (mut waiting_since, mut has_warned, mut was_meeting) = (start, false, true);
        loop {
            if self.cluster.is_refused() {
                // a peer that accepts this node in the end still needs time to send it the table
                waiting_since = Instant::now();
            }
            let is_alone = self.driver.node().standing().members < 2;
            let patience = if self.alone && is_alone && !self.cluster.may_gain_peers() {
                self.timeout.min(ALONE_MAX)
            } else {
                self.timeout
            };
            let is_over = waiting_since.elapsed() >= patience;
            // If no member has a table, this node waits for all that may still come up. Otherwise it would begin with
            // full limits although a node that knows the counts is on its way.
            let is_meeting = !is_over && (is_alone || self.cluster.may_gain_peers());
            if std::mem::replace(&mut was_meeting, is_meeting) != is_meeting {
                self.driver.set_meeting(is_meeting);
            }
            let standing = self.driver.node().standing();
            let peers = standing.members.saturating_sub(1);
            if standing.may_grant() {
                match peers {
                    0 if is_over => self.warn_alone(patience),
                    _ => tracing::info!(peers, after_ms = start.elapsed().as_millis(), "joined the cluster and ready"),
                }
                return;
            }
            if is_over && peers > 0 && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    waited = ?patience,
                    peers,
                    silent = standing.silent,
                    "this node is not ready yet: it is still copying the cluster's counts, or waits for a member"
                );
            }
            sleep(LOOK_EVERY * (1 + u32::from(peers) / 5)).await;
        }
    }

    fn warn_alone(&self, waited: Duration) {
        if let Some((seed, reason)) = self.cluster.last_refusal() {
            tracing::error!(%seed, reason, "its seed is of another cluster, or refuses it: this node begins with the whole \
                limit beside theirs");
        } else {
            tracing::warn!(?waited, "no other node answered: this node begins with the whole limit");
        }
    }
}
