//! The other parts of a node that leases work with.

use std::sync::Arc;

use crate::crdt::RunId;
use crate::gossip::peers::{PeerIndex, Peers};
use crate::gossip::replication::Replication;
use crate::model::decision::{Check, CheckError};
use crate::model::limit::Rule;
use crate::model::time::{Instant, Now};
use crate::requests::{Limiter, Refunds, SmallLimits};
use crate::table::Table;

/// The parts of a node that leases call. A lease takes tokens from the table, and its grant and refund go to the peers.
pub struct Context<'a> {
    pub limiter: &'a Limiter,
    pub peers: &'a mut Peers,
    pub replication: &'a mut Replication,
    pub refunds: &'a mut Refunds,
    pub small_limits: &'a mut SmallLimits,
}

impl<'a> Context<'a> {
    pub const fn table(&self) -> &'a Table {
        self.limiter.table()
    }

    /// The rule that applies to a check now.
    pub fn rule_of(&self, check: &Check<'_>, now: Now) -> Result<Arc<Rule>, CheckError> {
        Ok(self.table().catalog().rule(check.limit, check.key, now)?.into_owned())
    }

    /// Whether this node has a table and has not left, so that its peers accept its changes to leases.
    pub(super) const fn keeps_leases(&self) -> bool {
        self.replication.has_table() && !self.peers.membership().has_left()
    }

    /// Whether this node is the keeper of the leases that `run` has granted. The keeper is `run` itself as long as it
    /// responds. Otherwise the keeper is the responding member whose name sorts first.
    pub(super) fn is_keeper(&self, run: &RunId, now: Instant) -> bool {
        if !self.keeps_leases() {
            return false;
        }
        let peers = &*self.peers;
        if *run == peers.membership().run_id() {
            return true;
        }
        let goes_first = |peer: PeerIndex| peers[peer].is_run(&run.node, run.number) || peers[peer].node() < peers.me();
        !peers.live_members(now).any(|(peer, _)| peers.shares_counts(peer) && goes_first(peer))
    }

    /// The link to that run, if the run is a member and responds.
    pub(super) fn live_member(&self, run: &RunId, now: Instant) -> Option<PeerIndex> {
        self.peers.find_run(run).filter(|peer| self.peers.member(*peer).is_some() && self.peers.is_live(*peer, now))
    }

    /// The link to that run, if the run can exchange pieces under `rule` with this node now.
    pub fn partner(&self, run: &RunId, rule: &Rule, now: Instant) -> Option<PeerIndex> {
        self.live_member(run, now).filter(|peer| self.peers.shares_division(*peer, rule))
    }
}
