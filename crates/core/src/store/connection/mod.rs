//! The state of a node's connection to the store: who decides, whether the store is up, and what it may have missed.
//!
//! [`Connection`] takes events and touches no key. [`crate::node::Store`] passes it the events, and acts on the results.
//! [`crate::store`] defines the terms.

mod breaker;
mod bypass;
mod episodes;
mod presences;
mod switch;
#[cfg(test)]
mod tests;

use self::breaker::Breaker;
use self::bypass::Bypass;
use self::episodes::{Episodes, Standing};
use self::presences::Others;
pub use self::presences::{Heartbeat, Presences};
pub use self::switch::Decider;
use self::switch::{Switch, is_cut_off};
use super::{Agreement, Episode};
use crate::cluster::view::{PeerState, PeerView};
use crate::model::time::{Instant, Nanos};

/// When the store decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Always.
    Always {
        /// How long a starting node waits for the store before it is ready without it.
        join_timeout: Nanos,
    },
    /// While the node is cut off from its cluster.
    CutOff {
        /// The node is cut off while fewer peers than this are alive.
        min_peers: u64,
        /// Whether other nodes are configured, even if this node has not met any of them yet.
        expected: bool,
    },
}

/// Whether the store is up, and how it shares the decisions with the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Whether the store responds, so that the node may ask it.
    pub is_up: bool,
    /// Whether some peer grants tokens without the store. A request must then be allowed both by the store and by this
    /// node's slice.
    pub shares: bool,
    /// Whether the node hears no peer, and none is known to grant without the store. The store is then the node's only
    /// source of information about other nodes' grants.
    pub is_alone: bool,
    /// Whether the node should not get traffic yet. The store must decide each check but has yet to respond, and the
    /// time to wait for that is not over.
    pub is_awaited: bool,
    /// How often the decider has changed.
    pub switches: Switches,
}

/// How often the decider has changed, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Switches {
    /// From the nodes to the store.
    pub to_store: u64,
    /// From the store back to the nodes.
    pub to_nodes: u64,
}

/// What a node knows of its cluster.
#[derive(Clone, Debug)]
pub(crate) struct Surroundings {
    pub peers: Vec<PeerView>,
    /// Whether the node has joined a cluster or begun one.
    pub has_joined: bool,
    /// Whether the node is a ready member of a cluster with other members, and no recount is under way.
    pub has_table: bool,
    /// When the member that has been silent the longest sent its last message.
    pub heard_all: Instant,
    /// See [`Episode::cluster`].
    pub cluster: u64,
    /// See [`Episode::reset_stage`].
    pub reset_stage: Option<Nanos>,
}

/// What has changed with [`crate::node::Store::tick`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Who decides from now on, if that has changed.
    pub decider: Option<Decider>,
    /// Whether the starting node has stopped waiting for the store.
    pub has_given_up: bool,
    /// Whether the peers have now reported the grants that the node knew of only from the store.
    pub(crate) has_counts_again: bool,
}

/// A scan of the table for keys with changes that the store may lack.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scan {
    /// If set, the store may have lost the writes that it has confirmed since this instant.
    pub lost: Option<Instant>,
    /// The [`Episode::server`] at the start of the scan.
    server: u32,
}

/// The state of a node's connection to the store.
#[derive(Debug)]
pub(crate) struct Connection {
    when: When,
    breaker: Breaker,
    bypass: Bypass,
    switch: Switch,
    episodes: Episodes,
    others: Others,
    agreement: Agreement,
    cluster: u64,
    shares: bool,
    is_alone: bool,
    /// See [`Episode::sends_totals`].
    sends_totals: bool,
    /// Whether the node has adopted levels from the store since it last had its peers' counts.
    was_alone: bool,
    /// Until when a starting node waits for the store. It is [`Instant::NEVER`] before the first tick, and `None` once
    /// the node does not wait.
    awaited_until: Option<Instant>,
    /// Whether the table may have keys with changes that the store lacks.
    is_behind: bool,
    /// Whether the table has been scanned for such keys since the store came back.
    has_synced: bool,
    switches: Switches,
}

impl Connection {
    /// `reset_stage` is `None` for a node without peers.
    pub fn new(when: When, reset_stage: Option<Nanos>) -> Self {
        let (decider, awaited_until) = match when {
            When::Always { .. } => (Decider::Store, Some(Instant::NEVER)),
            When::CutOff { .. } => (Decider::Nodes, None),
        };
        Self {
            when,
            breaker: Breaker::default(),
            bypass: Bypass::default(),
            switch: Switch::new(decider),
            episodes: Episodes::new(decider == Decider::Nodes, reset_stage),
            others: Others::default(),
            agreement: Agreement::default(),
            cluster: 0,
            shares: false,
            is_alone: decider == Decider::Store && reset_stage.is_none(),
            sends_totals: false,
            was_alone: false,
            awaited_until,
            is_behind: false,
            has_synced: false,
            switches: Switches::default(),
        }
    }

    pub const fn status(&self) -> StoreStatus {
        let Self { is_alone, switches, .. } = *self;
        let shares = self.shares || self.bypass.is_at_peer;
        StoreStatus {
            is_up: self.breaker.is_up(),
            shares,
            is_alone,
            is_awaited: self.awaited_until.is_some(),
            switches,
        }
    }

    pub const fn episode(&self) -> Episode {
        // without heartbeats, the node does not know who uses the store
        let sends_totals = self.sends_totals && self.breaker.is_reachable();
        Episode { agreement: self.agreement, cluster: self.cluster, sends_totals, ..self.episodes.current() }
    }

    /// Whether a snapshot has to keep what the node owes. `is_last` says whether the process stops.
    ///
    /// Always false in fallback mode. Otherwise true if the process stops, or if the store is down and answers no
    /// heartbeats.
    pub const fn keeps_handovers(&self, is_last: bool) -> bool {
        let cannot_scan = is_last || self.breaker.is_away();
        matches!(self.when, When::Always { .. }) && cannot_scan
    }

    pub const fn note_response(&mut self) {
        self.breaker.note_response();
    }

    pub const fn note_failure(&mut self) {
        self.breaker.note_failure();
    }

    /// Notes that the node may decide a request which the store does not get. Returns whether the peers must be told.
    ///
    /// In fallback mode, the heartbeats tell them.
    pub const fn note_bypass(&mut self) -> bool {
        matches!(self.when, When::Always { .. }) && self.bypass.note_failure()
    }

    /// Whether this node decides requests by itself that the store should decide.
    pub const fn is_bypassed(&self) -> bool {
        self.bypass.is_own()
    }

    /// Sets whether a live peer does so.
    pub const fn set_bypassed_by_peer(&mut self, is_bypassed: bool) {
        self.bypass.is_at_peer = is_bypassed;
    }

    /// Notes that the next response may come from another server.
    pub const fn note_new_connection(&mut self) {
        self.breaker.begin_again();
    }

    /// Returns the next heartbeat.
    ///
    /// In fallback mode, a node that hears its cluster again announces [`Decider::Nodes`] before it switches. So the
    /// other nodes learn in time that it will grant without the store.
    pub fn heartbeat(&self, peers: &[PeerView], has_evicted: bool) -> Heartbeat {
        let is_coming_back = matches!(self.when, When::CutOff { .. }) && !self.is_cut_off(peers);
        let decider = if self.breaker.is_up() && !is_coming_back { self.switch.decider() } else { Decider::Nodes };
        Heartbeat { decider, last: self.episodes.last_beat(), has_evicted }
    }

    pub fn note_heartbeat(&mut self, reply: Presences, peers: &[PeerView], now: Instant) {
        let is_back = self.breaker.is_away();
        let standing = Standing { is_back, is_whole: is_whole(peers), is_alone: self.is_alone };
        if self.episodes.note_heartbeat(&reply, standing, now) {
            self.has_synced = false;
            self.is_behind = true;
            self.agreement = self.agreement.min(Agreement::Later);
        }
        self.others.note_heartbeat(reply, is_back);
        self.sends_totals &= self.others.are_all_heard(peers);
        self.breaker.note_heartbeat(self.has_synced);
        if self.breaker.is_up() {
            self.awaited_until = None;
        }
    }

    /// Updates who decides, and the [`Agreement`], from the time and the state of the peers.
    pub fn tick(&mut self, around: &Surroundings, now: Instant) -> Changes {
        let peers = &around.peers;
        let is_fallback = matches!(self.when, When::CutOff { .. });
        self.bypass.tick(self.breaker.is_up(), now);
        self.was_alone |= self.is_alone;
        // The store knows the whole usage only if no peer grants without it. Otherwise this node must also keep to its
        // own slice.
        self.shares = is_fallback && self.others.has_one_without_store(peers, self.episodes.has_just_returned(now));
        self.is_alone = !self.shares && !peers.iter().any(|peer| peer.state == PeerState::Alive);
        self.sends_totals = is_fallback && self.others.are_all_heard(peers);

        let decider = if is_fallback { self.switch_if_due(peers, now) } else { None };
        let has_fallen_back = is_fallback && self.switch.decider() == Decider::Store;
        let has_counts = around.has_table && is_whole(peers) && !has_fallen_back;
        if has_counts {
            self.episodes.note_counts(around.heard_all, now);
        }
        let has_caught_up = self.episodes.advance(around.reset_stage, now);

        self.cluster = around.cluster;
        let is_apart = self.others.has_one_cut_off(peers) || !around.has_joined;
        let cluster_may_miss_tokens = is_fallback || around.reset_stage.is_none() || is_apart;
        let is_up_to_date = has_counts && has_caught_up && self.breaker.is_up();
        self.agreement = if cluster_may_miss_tokens {
            Agreement::Never
        } else if is_up_to_date && self.others.are_peers_that_ask_store(peers) {
            Agreement::Now
        } else {
            Agreement::Later
        };

        let has_given_up = self.stop_waiting_if_due(now);
        let has_counts_again = has_counts && self.was_alone;
        if has_counts_again {
            self.was_alone = false;
        }
        Changes { decider, has_given_up, has_counts_again }
    }

    fn stop_waiting_if_due(&mut self, now: Instant) -> bool {
        if let (Some(until), When::Always { join_timeout }) = (&mut self.awaited_until, self.when) {
            *until = now.plus(join_timeout).min(*until);
        }
        self.awaited_until.take_if(|until| now >= *until).is_some()
    }

    fn switch_if_due(&mut self, peers: &[PeerView], now: Instant) -> Option<Decider> {
        let decider = self.switch.look(now.since_start(), self.is_cut_off(peers))?;
        if decider == Decider::Store {
            self.episodes.begin_fallback();
            self.is_behind = true;
            self.switches.to_store += 1;
        } else {
            self.switches.to_nodes += 1;
        }
        Some(decider)
    }

    fn is_cut_off(&self, peers: &[PeerView]) -> bool {
        let When::CutOff { min_peers, expected } = self.when else { return false };
        let alive = peers.iter().filter(|peer| peer.state == PeerState::Alive).count();
        is_cut_off(alive, expected || !peers.is_empty(), min_peers)
    }

    /// Notes that a scan is needed. The node may owe the store a change for a key that gets no further request.
    pub const fn fall_behind(&mut self) {
        self.is_behind = true;
    }

    /// Begins a scan for keys to sync, if one is due and the store can be reached.
    pub fn begin_sync(&mut self) -> Option<Scan> {
        if !self.breaker.is_reachable() || !self.is_behind {
            return None;
        }
        self.is_behind = false;
        if self.switch.decider() == Decider::Nodes {
            self.has_synced = true;
            return None;
        }
        Some(Scan { lost: self.episodes.take_lost(), server: self.episodes.current().server })
    }

    /// Returns whether the scan may go on. If it may not, a later scan repeats it.
    pub fn continue_sync(&mut self, scan: Scan) -> bool {
        if !self.breaker.is_reachable() {
            if let Some(since) = scan.lost {
                self.episodes.note_lost(since);
            }
            self.is_behind = true;
        }
        self.breaker.is_reachable()
    }

    /// Notes that the scan has reached the end of the table.
    pub const fn end_sync(&mut self, scan: Scan) {
        self.has_synced |= scan.server == self.episodes.current().server;
    }
}

/// Whether the node has peers and hears them all.
fn is_whole(peers: &[PeerView]) -> bool {
    !peers.is_empty() && peers.iter().all(|peer| peer.state == PeerState::Alive)
}
