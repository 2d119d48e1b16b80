//! Finds the members with which this node shares a limit.
//!
//! Those are usually all members. After a takeover, the living members share the limits that continue among themselves.

use super::{PeerIndex, Peers};
use crate::cluster::membership::{Continuing, Peer};
use crate::cluster::summary::ClusterSummary;
use crate::crdt::RunId;
use crate::model::limit::Rule;
use crate::model::time::Instant;

/// The members that share some limits.
#[derive(Clone, Debug)]
pub struct Sharers {
    /// Their number, this node included.
    pub members: usize,
    /// How many of them are silent.
    pub silent: usize,
    /// Those that can exchange pieces with this node now. They respond, are in the same division, and have room in their
    /// backlogs.
    pub partners: Vec<PeerIndex>,
    /// Whether all of them have divided, so that each token is in a slice or in a piece.
    pub is_settled: bool,
}

impl Sharers {
    /// Whether all other members that share the limits are partners.
    pub const fn are_all_partners(&self) -> bool {
        self.partners.len() + 1 == self.members
    }
}

impl Peers {
    /// The members that share the limit of `rule`.
    pub fn sharers(&self, rule: &Rule, now: Instant) -> Sharers {
        self.sharers_if(self.membership.continues(rule), now)
    }

    /// The members that share the limits that `continue`, or else all other limits.
    pub fn sharers_if(&self, continues: bool, now: Instant) -> Sharers {
        let is_partner = |(peer, member): &(_, &Peer)| self.is_in_division(member, continues) && self.has_room(*peer);
        let partners = self.live_members(now).filter(is_partner).map(|(peer, _)| peer).collect();

        let Some(living) = self.membership.taken_over_with().filter(|_| continues) else {
            let members = self.membership.members();
            let silent = members.saturating_sub(1 + self.live_members(now).count());
            return Sharers { members, silent, partners, is_settled: self.membership.is_settled() };
        };

        let member_of = |run: &RunId| self.find_run(run).and_then(|peer| Some((peer, self.member(peer)?)));
        let members: Vec<_> = living.iter().filter_map(member_of).collect();
        let silent = members.iter().filter(|(peer, _)| !self.is_live(*peer, now)).count();
        let divided = members.iter().filter(|(_, member)| self.is_in_division(member, continues)).count();
        let is_settled = divided == living.len() && matches!(self.membership.continuing(), Continuing::Divided(_));
        Sharers { members: living.len() + 1, silent, partners, is_settled }
    }

    /// The number of members that share the limit of `rule`, this node included.
    pub fn sharer_count(&self, rule: &Rule) -> usize {
        match self.membership.taken_over_with() {
            Some(living) if self.membership.continues(rule) => living.len() + 1,
            _ => self.membership.members(),
        }
    }

    /// Whether this node's slices under `rule` belong to a division, so that they can take tokens.
    pub fn has_division(&self, rule: &Rule) -> bool {
        match self.membership.continuing() {
            Continuing::Closed(_) if self.membership.continues(rule) => false,
            Continuing::Divided(_) if self.membership.continues(rule) => true,
            _ => self.membership.division().is_some(),
        }
    }

    /// Whether the slices of the peer and of this node under `rule` belong to the same division, so that they can
    /// exchange pieces.
    pub fn shares_division(&self, peer: PeerIndex, rule: &Rule) -> bool {
        self.member(peer).is_some_and(|member| self.is_in_division(member, self.membership.continues(rule)))
    }

    fn is_in_division(&self, member: &Peer, continues: bool) -> bool {
        if continues {
            self.membership.shares_continuing_with(member)
        } else {
            self.membership.shares_division_with(member)
        }
    }

    /// What a check under a limit that continues needs to know of the cluster. `None` if that is the `usual` summary.
    pub fn continuing_summary(&self, usual: ClusterSummary, now: Instant) -> Option<ClusterSummary> {
        let has_overlapped = self.membership.has_overlapped();
        if self.membership.taken_over_with().is_none() || !usual.is_ready() {
            return has_overlapped.then_some(ClusterSummary { has_overlapped, ..usual });
        }

        let sharers = self.sharers_if(true, now);
        Some(ClusterSummary {
            members: u16::try_from(sharers.members).unwrap_or(u16::MAX),
            silent: u16::try_from(sharers.silent).unwrap_or(u16::MAX),
            is_connecting: false,
            has_dead: false,
            has_share: true,
            is_guest: false,
            has_lender: false,
            is_recounting: !sharers.is_settled,
            is_closed: matches!(self.membership.continuing(), Continuing::Closed(_)),
            has_overlapped,
            ..usual
        })
    }
}
