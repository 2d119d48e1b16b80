//! Decides for how long an idle node needs no tick.

use super::Node;
use super::cluster::Cluster;
use crate::model::pace::REPORT_SLOW_WITHIN;
use crate::model::time::{Nanos, Now};
use crate::table::Urgency;

/// The longest time between two ticks of a node that sleeps.
pub(super) const SLEEP_MAX: Nanos = Nanos::from_millis(500);

/// For how long the next [`Node::tick`] may be postponed. Any request ends that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// A postponement so short that any work from a peer's message can wait until it is over.
    Short(Nanos),
    /// A long postponement. After each other call into the node, the caller must call [`Node::may_idle`] again, and
    /// tick soon unless the result is still `Sleep`.
    Sleep(Nanos),
}

#[doc(hidden)]
impl Node {
    /// If the node has nothing to do, returns for how long the next [`Self::tick`] may be postponed.
    ///
    /// The node does not mistake such a gap between two ticks for a pause of the process.
    #[must_use]
    pub fn may_idle(&self) -> Option<Idle> {
        let mut cluster = self.lock();
        let short = cluster.peers.idle_for()?;
        if !cluster.is_idle() || self.due_changes.is_behind() {
            return None;
        }
        let sleep = SLEEP_MAX.min(Nanos(cluster.peers.pace().forget_after.0 / 8));
        if cluster.last_tick.is_some_and(|last| self.may_sleep(&cluster, last, sleep)) {
            cluster.allowed_sleep = sleep;
            return Some(Idle::Sleep(sleep));
        }
        self.table().is_idle(Urgency::Soon).then(|| Idle::Short(short.min(REPORT_SLOW_WITHIN)))
    }

    /// Whether nothing is due within `sleep` after the `last_tick`. The members of a small cluster probe each other all
    /// the time, so they never sleep.
    fn may_sleep(&self, cluster: &Cluster, last_tick: Now, sleep: Nanos) -> bool {
        let peers = &cluster.peers;
        let is_cluster_quiet = !peers.are_watched() && peers.membership().is_settled() && peers.are_quiet(last_tick.at);
        if !is_cluster_quiet {
            return false;
        }
        let is_expiry_due = cluster.leases.is_review_due(last_tick.at.plus(sleep))
            || self.records.is_expiry_due(last_tick.wall_millis() + sleep.as_millis_ceil());
        // A node with a central store never sleeps. The store's responses change the table without any call that would
        // wake the node.
        !is_expiry_due && self.store().is_none() && self.table().is_idle(Urgency::Regular)
    }
}

impl Cluster {
    fn is_idle(&self) -> bool {
        // A recount advances with messages, so a node in a large cluster may idle during one. A node in a small cluster
        // keeps ticking, so that it notices the recount's timeouts sooner.
        let is_large_or_alone = !self.peers.are_watched() || self.peers.all().next().is_none();
        let may_idle_in_recount = is_large_or_alone && !self.replication.is_adding();
        let recount_needs_ticks = !self.peers.membership().is_settled() && !may_idle_in_recount;
        let has_pending_work = !self.refunds.is_empty()
            || self.queues.has_queues()
            || self.leases.has_batch()
            || self.sweeper.is_under_way();
        !recount_needs_ticks && !self.is_leaving && !has_pending_work
    }
}
