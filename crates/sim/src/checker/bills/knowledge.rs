//! Says which grants and refunds a node must have heard of, and which may have died with a process.

use std::collections::BTreeMap;

use spillgate_core::internals::records::{COMPARE_EVERY, PULL_TIMEOUT};
use spillgate_core::time::Nanos;

use super::List;
use super::ledger::{Grant, Posting};
use crate::billing::BillingEvent;
use crate::checker::cluster_state::ClusterState;
use crate::checker::extremes::wall_jumps;
use crate::observe::{Fate, Fault, Observation};
use crate::scenario::{Action, Billing, Endpoint, Scenario};

/// A settlement goes to the lease's keeper, and its booking then goes to all nodes. That takes up to this much longer
/// than a grant does.
const SETTLED_WITHIN: Nanos = Nanos::SECOND;

pub(super) struct Knowledge<'s> {
    pub state: ClusterState<'s>,
    /// Whether each rule of the limit has a period of a minute or more.
    is_slow: bool,
    /// The length of the shortest period that the limit can have, in nanoseconds.
    pub shortest_period: u64,
    /// When each running process has started.
    started: BTreeMap<Endpoint, Nanos>,
    /// When the process of each node has ended, unless another one runs.
    stopped: BTreeMap<Endpoint, Nanos>,
    /// When each node has last written to its disk.
    saved: BTreeMap<Endpoint, Nanos>,
    /// When each node has last written provisional grants to it.
    saved_provisional: BTreeMap<Endpoint, Nanos>,
    /// When the administrator has last changed something.
    changed: Option<Nanos>,
    /// The wall-clock time of the first change since all nodes have last had the same records.
    first_changed: u64,
    /// When a node or a link has last failed or recovered.
    troubled: Nanos,
    pub has_evicted: bool,
    pub has_clock_jumps: bool,
    /// Whether periods can change during two faults. Nodes may then list a top-up in different rows.
    pub may_misplace_top_ups: bool,
}

impl<'s> Knowledge<'s> {
    pub fn new(scenario: &'s Scenario, billing: &Billing) -> Self {
        let shortest = if billing.actions.contains(&Action::Mistake) { 1 } else { billing.period };
        let changes = [Action::BillingDay, Action::Upgrade, Action::ChangeLimit, Action::Mistake];
        let changes_periods = changes.iter().any(|change| billing.actions.contains(change));
        // the last event of a swarm heals the network
        let has_two_faults = scenario.events.len() > 2;
        Self {
            may_misplace_top_ups: changes_periods && has_two_faults,
            state: ClusterState::new(scenario),
            is_slow: shortest >= 60,
            shortest_period: Nanos::from_secs(shortest).0,
            started: BTreeMap::new(),
            stopped: BTreeMap::new(),
            saved: BTreeMap::new(),
            saved_provisional: BTreeMap::new(),
            changed: None,
            first_changed: 0,
            troubled: Nanos::ZERO,
            has_evicted: false,
            has_clock_jumps: wall_jumps(scenario) > 0,
        }
    }

    pub fn note(&mut self, seen: &Observation<'_>) {
        self.state.note(seen);
        match *seen {
            Observation::Fault { at, fault } => {
                self.troubled = at;
                match fault {
                    Fault::Up(node) => {
                        self.stopped.remove(&node);
                        self.started.insert(node, at);
                    }
                    Fault::Crashed(node) | Fault::Gone(node) => {
                        self.started.remove(&node);
                        self.stopped.insert(node, at);
                    }
                    _ => {}
                }
            }
            Observation::Links { at, .. } => self.troubled = at,
            // each change of the limit makes each node send a move for each customer
            Observation::Sent { at, fate: Fate::Full, .. } => {
                self.troubled = at;
                self.state.note_overload(at);
            }
            _ => {}
        }
    }

    pub fn note_billing(&mut self, at: Nanos, node: Endpoint, wall: u64, event: BillingEvent<'_>) {
        match event {
            BillingEvent::Saved => _ = self.saved.insert(node, at),
            BillingEvent::SavedProvisional => _ = self.saved_provisional.insert(node, at),
            BillingEvent::Changed => {
                self.first_changed = self.oldest_unheard(at).map_or(wall, |first| first.min(wall));
                self.changed = Some(at);
            }
            BillingEvent::Evicted => self.has_evicted = true,
            _ => {}
        }
    }

    /// Whether the process of `node` has run in a calm cluster, and so has got all that the others had.
    fn has_caught_up(&self, node: Endpoint) -> bool {
        self.started.get(&node).is_some_and(|started| *started < self.state.calm())
    }

    /// Whether the posting has had time to reach all nodes in a calm cluster.
    pub fn has_spread(&self, posting: &Posting) -> bool {
        let at = posting.counted_at;
        let counted = if posting.is_settlement { at.plus(SETTLED_WITHIN).plus(self.state.way()) } else { at };
        counted < self.state.reported_before(self.is_slow)
    }

    /// Notes what the end of the process of `node` means for a posting. Must precede [`Self::note`].
    pub fn note_end(&self, node: Endpoint, posting: &mut Posting) {
        if posting.awaits_join() {
            let is_saved = self.saved_provisional.get(&node).is_some_and(|saved| posting.at <= *saved);
            posting.may_be_lost |= posting.node == node && !is_saved;
            return;
        }

        let is_own = posting.node == node && !posting.is_settlement;
        let has_witness = self.started.keys().any(|other| *other != node && self.has_caught_up(*other));
        let is_at_risk = if self.has_spread(posting) { !has_witness } else { is_own || posting.is_settlement };
        if !is_at_risk {
            return;
        }
        let saved = self.saved.get(&node).copied().unwrap_or_default();
        if is_own && posting.counted_at < saved
            || self.has_caught_up(node) && self.has_spread(posting) && self.state.calm() <= saved
        {
            posting.on_disks.push(node);
        } else {
            posting.may_be_lost = true;
        }
    }

    /// Whether the posting may be only on the disk of a node that has been down for `forget_after`. Rows become final
    /// without it, and get it if that node returns.
    pub fn may_be_on_forgotten_disk(&self, posting: &Posting, at: Nanos) -> bool {
        let forget_after = self.state.scenario.nodes.forget_after;
        let is_forgotten = |node| self.stopped.get(node).is_some_and(|stopped| at.since(*stopped) >= forget_after);

        posting.on_disks.iter().any(is_forgotten) || posting.may_be_lost && is_forgotten(&posting.node)
    }

    /// Whether the node of `list` must have counted the posting.
    pub fn must_have(&self, posting: &Posting, list: List<'_>) -> bool {
        if posting.awaits_join() {
            return false;
        }

        let has_run_since = self.started.get(&list.node).is_some_and(|started| *started <= posting.counted_at);
        let may_have_died_unbilled = posting.may_be_lost && posting.counted_at > posting.at;
        let has_made_it = posting.node == list.node && has_run_since && !may_have_died_unbilled;
        if has_made_it && !posting.is_settlement {
            return true;
        }
        let is_booked = !posting.is_settlement || self.state.has_divided(list.at);
        let has_survived = !posting.may_be_lost && posting.on_disks.iter().all(|node| self.has_caught_up(*node));
        has_survived && is_booked && self.has_spread(posting) && self.has_caught_up(list.node)
    }

    /// Whether the node of `list` may have counted the refund of a grant without that grant.
    pub fn may_lack_refunded(&self, grant: &Grant, list: List<'_>) -> bool {
        grant.refunded.is_some() && !self.must_have(&grant.granted, list)
    }

    /// Whether two nodes may have booked a settlement of the grant, and neither has taken its booking back yet. That
    /// needs a fault around the time of the settlement, through which the nodes differ on who keeps the lease.
    pub fn may_be_booked_twice(&self, grant: &Grant) -> bool {
        let is_open = |posting: &Posting| {
            posting.is_settlement && !self.state.has_divided(posting.at) && !self.has_spread(posting)
        };
        self.troubled > Nanos::ZERO && grant.postings().any(is_open)
    }

    /// Whether two nodes have counted the grant, and the node of `list` need not know yet that it is the same one.
    pub fn may_have_both_tries(&self, grant: &Grant, list: List<'_>) -> bool {
        grant.repeated.is_some() && !grant.postings().all(|posting| self.must_have(posting, list))
    }

    /// Whether all nodes that have caught up must have counted the grant and its refund.
    pub fn is_everywhere(&self, grant: &Grant, list: List<'_>) -> bool {
        self.has_caught_up(list.node) && grant.postings().all(|posting| self.has_spread(posting))
    }

    /// Whether a change may have taken effect at some node after this time.
    pub fn may_have_moved(&self, at: Nanos) -> bool {
        self.changed.is_some_and(|changed| at <= self.same_records_from(changed))
    }

    /// Whether no fault and no change can still be on its way at this time.
    pub fn is_calm(&self, at: Nanos) -> bool {
        self.state.has_divided(at) && self.has_same_records(at)
    }

    /// The wall-clock time of the oldest change that some node may not have heard of.
    pub fn oldest_unheard(&self, at: Nanos) -> Option<u64> {
        (!self.has_same_records(at)).then_some(self.first_changed)
    }

    /// Whether a fault may have kept a change from some node until this time.
    pub fn may_have_missed_change(&self, at: Nanos) -> bool {
        self.troubled > Nanos::ZERO && !self.has_same_records(at)
    }

    /// Whether all nodes must have the same limit and settings.
    fn has_same_records(&self, at: Nanos) -> bool {
        self.changed.is_none_or(|changed| at > self.same_records_from(changed))
    }

    /// When a change has reached all nodes, if no further fault happens. See the checker `same-records`.
    fn same_records_from(&self, changed: Nanos) -> Nanos {
        let turns = COMPARE_EVERY.max(self.state.way()).times(self.state.scenario.nodes.all.len() as u64 - 1);
        let settling = self.state.settling().unwrap_or(Nanos::MAX);
        let within = if self.state.whole() { settling } else { Nanos::MAX };
        changed.max(self.troubled).plus(within).plus(PULL_TIMEOUT).plus(turns)
    }
}
