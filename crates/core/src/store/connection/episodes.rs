//! Decides how the store's counts and the node's are reconciled after an outage.
//!
//! | what has happened | what the store gets |
//! | --- | --- |
//! | The store was unreachable, and has its data. | Each node's changes since. Totals are compared after that. |
//! | The store has lost its last writes, as in a failover. | The same, and the changes that its receipts lack. |
//! | The store has lost all its data. | The cluster's totals, or the store's last ones if the node is cut off. |
//! | In fallback mode, the nodes have decided for a time. | The cluster's totals, in place of its own. |

use super::presences::Presences;
use crate::model::time::{Instant, Nanos};
use crate::store::{Episode, REPORTED_WITHIN};

/// For this long after the store is back, other nodes may still be syncing what they did without it. A node's total
/// includes these tokens, so they would count twice if it were compared.
const CATCHING_UP: Nanos = Nanos::from_secs(3);
/// A running peer has sent a heartbeat within this time after the store is back.
const RECONNECTED_WITHIN: Nanos = Nanos::from_secs(3);
/// The longest time by which the response to a request may overtake the response to an earlier heartbeat.
const OVERTAKEN_BY: Nanos = Nanos::SECOND;

/// The current [`Episode`], and the state from which its next change follows.
#[derive(Debug, Default)]
pub(super) struct Episodes {
    current: Episode,
    /// Whether the store decides only at times, so that its counts may be out of date.
    is_fallback: bool,
    /// The instant by which all nodes will have synced their changes. If the store always decides, the next round of
    /// comparisons begins then.
    caught_up: Option<Instant>,
    /// The [`Presences::made`] of the last heartbeat.
    made: String,
    /// The time of the last heartbeat, by the store's clock.
    beat_at: Nanos,
    /// When the store last came back, or turned out to have lost data.
    returned: Option<Instant>,
    /// If set, the store may have lost the writes that it has confirmed since this instant.
    lost: Option<Instant>,
}

/// The state of the store and of the peers at the time when a heartbeat succeeds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    /// Whether the store was away before.
    pub is_back: bool,
    /// Whether the node has peers, and hears them all.
    pub is_whole: bool,
    /// Whether the node knows of other nodes' grants only from the store.
    pub is_alone: bool,
}

impl Episodes {
    pub fn new(is_fallback: bool, reset_stage: Option<Nanos>) -> Self {
        Self { current: Episode { reset_stage, ..Episode::default() }, is_fallback, ..Self::default() }
    }

    pub const fn current(&self) -> Episode {
        self.current
    }

    /// The time of the last heartbeat that the store is known to have kept, by its own clock.
    pub const fn last_beat(&self) -> Nanos {
        self.beat_at
    }

    /// Whether the store has come back so recently that a running peer may have sent it no heartbeat yet.
    pub fn has_just_returned(&self, now: Instant) -> bool {
        self.returned.is_some_and(|at| now.since(at) < RECONNECTED_WITHIN)
    }

    /// Notes that the store may have lost the writes that it has confirmed since that instant.
    pub fn note_lost(&mut self, since: Instant) {
        self.lost = Some(self.lost.map_or(since, |earlier| earlier.min(since)));
    }

    /// Takes the earliest instant that [`Self::note_lost`] has got.
    pub const fn take_lost(&mut self) -> Option<Instant> {
        self.lost.take()
    }

    /// Notes that the store has responded to a heartbeat. Returns whether it may lack something that this node has.
    pub fn note_heartbeat(&mut self, reply: &Presences, standing: Standing, now: Instant) -> bool {
        let is_remembered = std::mem::replace(&mut self.made, reply.made.clone()) == reply.made;
        // The store keeps and replicates its writes in order. So if it remembers a heartbeat, it also has all earlier
        // writes.
        let last_beat = std::mem::replace(&mut self.beat_at, reply.at);
        let forgotten = last_beat.since(reply.previous);
        let answered = self.current.heartbeat.replace(now);

        let episode = &mut self.current;
        episode.evicted = episode.evicted.max(reply.evicted);
        episode.outage = episode.outage.max(reply.outage);
        let has_missed_nothing = is_remembered && !standing.is_back && forgotten == Nanos::ZERO;
        if has_missed_nothing {
            return false;
        }

        episode.server += 1;
        episode.outage = episode.outage.max(last_beat);
        self.returned = Some(now);
        match answered {
            Some(answered) if is_remembered => {
                episode.is_catching_up = !self.is_fallback;
                self.caught_up = episode.is_catching_up.then_some(now.plus(CATCHING_UP));
                self.note_lost(answered.minus(forgotten.plus(OVERTAKEN_BY)));
            }
            _ => {
                // The store has lost all its data, or this is its first response. A node that hears all its peers knows
                // the cluster's totals. It begins a new episode, and sends those totals in place of what it owed.
                if standing.is_whole {
                    episode.number += 1;
                }
                self.caught_up = standing.is_whole.then_some(now.plus(CATCHING_UP));
                if standing.is_alone || self.is_fallback {
                    episode.round += 1;
                }
                episode.is_catching_up = false;
                episode.restores = true;
                episode.first_server = episode.server;
                self.note_lost(Instant::START);
            }
        }
        true
    }

    /// Notes that the node has the counts that its peers have sent until `heard_all`.
    pub fn note_counts(&mut self, heard_all: Instant, now: Instant) {
        self.current.heard = Some(heard_all.min(now).minus(REPORTED_WITHIN));
        self.current.replaces = self.is_fallback;
    }

    /// Begins the next round if that is due. Returns whether all nodes have had time to sync since the store came
    /// back.
    pub fn advance(&mut self, reset_stage: Option<Nanos>, now: Instant) -> bool {
        let episode = &mut self.current;
        episode.reset_stage = reset_stage;
        if self.caught_up.take_if(|at| now >= *at).is_some() {
            episode.is_catching_up = false;
            episode.restores = false;
            // In fallback mode, a later query brings the store's last total, from which a deleted count is restored. In a
            // new round, it would bring the node's own total instead, which lacks the grants of cut-off nodes.
            if !self.is_fallback {
                episode.round += 1;
            }
        }
        self.caught_up.is_none()
    }

    /// Begins the episode in which the store decides for a node that is cut off.
    pub const fn begin_fallback(&mut self) {
        self.current.number += 1;
        self.lost = None;
    }
}
