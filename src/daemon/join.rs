//! Joins the cluster, and decides when the node is ready.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::control::DaemonControl;
use crate::cluster::Cluster;
use crate::driver::Driver;

/// How long a node without seeds waits for others to find it.
const ALONE_MAX: Duration = Duration::from_secs(1);
/// How often to check whether the node has its share.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How often to check whether peers refuse this node.
const LOOK_LATER: Duration = Duration::from_millis(100);

/// The task that joins the cluster.
pub(super) struct Join {
    pub(super) driver: Driver,
    pub(super) cluster: Cluster,
    pub(super) control: Arc<DaemonControl>,
    /// After this time, the node is ready even if no other node has answered.
    pub(super) timeout: Duration,
    /// Whether the node has no seeds.
    pub(super) alone: bool,
}

impl Join {
    pub(super) async fn run(self) {
        self.join().await;
        self.control.become_ready();
        let mut refused = false;
        loop {
            sleep(LOOK_LATER).await;
            // if another process has this node's id, this node must not grant anything beside it
            let now = self.cluster.is_refused();
            if std::mem::replace(&mut refused, now) != now {
                self.control.set_refused(now);
                self.driver.set_suspended(now);
            }
        }
    }

    /// Returns when the node has its share of the limits, or has waited for long enough.
    async fn join(&self) {
        let start = Instant::now();
        let mut waiting_since = start;
        loop {
            if self.cluster.is_refused() {
                // a peer that accepts this node in the end still needs time to give it a share
                waiting_since = Instant::now();
            }
            let is_alone = self.driver.node().standing().members < 2;
            let patience = if self.alone && is_alone && !self.cluster.may_gain_peers() {
                self.timeout.min(ALONE_MAX)
            } else {
                self.timeout
            };
            let is_over = waiting_since.elapsed() >= patience;
            // Nodes that start together see each other as new. This node waits for all that may still come up, or it
            // would begin with full limits although a node that knows the counts is on its way.
            self.driver.set_meeting(!is_over && (is_alone || self.cluster.may_gain_peers()));
            let standing = self.driver.node().standing();
            let peers = standing.members - 1;
            if (standing.has_share || standing.early) && !is_over {
                tracing::info!(peers, after_ms = start.elapsed().as_millis(), "joined the cluster and ready");
                return;
            }
            if is_over {
                self.complain(patience, peers, standing.has_share);
                return;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    fn complain(&self, waited: Duration, peers: u16, has_share: bool) {
        if let (0, Some((seed, reason))) = (peers, self.cluster.last_refusal()) {
            tracing::error!(%seed, reason, "its seed is of another cluster, or refuses it: this node begins with the whole \
                limit beside theirs");
        } else if peers == 0 {
            tracing::warn!(?waited, "no other node answered: this node begins with the whole limit");
        } else if !has_share {
            tracing::warn!(
                ?waited,
                peers,
                "a member of the cluster is silent: this node has no share of its own until that \
                member is back or forgotten (forget_after), and is ready without it"
            );
        }
    }
}
