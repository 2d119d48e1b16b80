//! Decides how Redis and the node's counts are brought together after a time apart.
//!
//! | what has happened | what Redis gets |
//! | --- | --- |
//! | it was away, and has its data | what each node has done meanwhile. Totals are compared once all nodes have reported |
//! | it has lost its last writes, in a failover or a restart | the same, and what its receipts lack |
//! | it has lost its data | the cluster's totals. A node that hears no peer has the last totals of Redis instead |
//! | the nodes have decided, in fallback mode | the cluster's totals, in place of its own |

use std::sync::atomic::Ordering::Relaxed;

use spillgate_core::store::Episode;
use spillgate_core::time::{Instant, Nanos};
use spillgate_core::view::{PeerState, PeerView};

use super::Central;
use super::script::Presences;

/// For this long after Redis is back, other nodes may still be reporting what they did without it. A node's total
/// includes these tokens, so they would count twice if it were compared.
const CATCHING_UP: Nanos = Nanos::from_secs(3);
/// A running peer has sent a heartbeat within this time after Redis is back.
const RECONNECTED_WITHIN: Nanos = Nanos::from_secs(3);
/// A peer reports a refund or a reset within this time.
const REPORTED_WITHIN: Nanos = Nanos::from_millis(250);
/// A request that Redis has carried out after a heartbeat may get its reply this long before the heartbeat does.
const OVERTAKEN_BY: Nanos = Nanos::SECOND;

/// The episode, and what changes it next.
#[derive(Default)]
pub(super) struct Episodes {
    current: Episode,
    /// When all nodes have reported, and the next round begins.
    caught_up: Option<Instant>,
    /// Whether the node has adopted levels from Redis, because it has heard no peer.
    was_alone: bool,
    /// When the register of nodes was made, according to the last heartbeat.
    made: String,
    /// The time of the last heartbeat, by the clock of Redis.
    beat_at: Nanos,
    /// When Redis last came back, or turned out to have lost data.
    returned: Option<Instant>,
}

impl Episodes {
    pub(super) fn new(first: Episode) -> Self {
        Self { current: first, ..Self::default() }
    }
}

impl Central {
    pub(super) fn episode(&self) -> Episode {
        self.0.episodes.lock().current
    }

    /// The time of the last heartbeat that Redis is known to have stored, by its own clock.
    pub(super) fn last_beat(&self) -> Nanos {
        self.0.episodes.lock().beat_at
    }

    /// Whether Redis has come back so recently that a running peer may have sent it no heartbeat yet.
    pub(super) fn has_just_returned(&self, now: Instant) -> bool {
        self.0.episodes.lock().returned.is_some_and(|at| now.since(at) < RECONNECTED_WITHIN)
    }

    /// Notes that Redis may have lost what it has answered since that instant.
    pub(super) fn note_lost(&self, since: Instant) {
        let lost = &mut *self.0.lost.lock();
        *lost = Some(lost.map_or(since, |earlier| earlier.min(since)));
    }

    /// Notes that Redis has answered a heartbeat. `is_back` says whether it was away before.
    pub(super) fn note_heartbeat(&self, is_back: bool, reply: &Presences) {
        let (shared, now) = (&self.0, self.0.driver.now().at);
        let is_whole = is_whole(&shared.driver.peers());
        let episodes = &mut *shared.episodes.lock();
        let is_remembered = std::mem::replace(&mut episodes.made, reply.made.clone()) == reply.made;
        // Redis stores and replicates its writes in order, so it has all that it did before a heartbeat that it remembers
        let forgotten = std::mem::replace(&mut episodes.beat_at, reply.at).since(reply.previous);
        let (answered, episode) = (episodes.current.heartbeat.replace(now), &mut episodes.current);
        if is_remembered && !is_back && forgotten == Nanos::ZERO {
            return;
        }
        episode.server += 1;
        episodes.returned = Some(now);
        match answered {
            Some(answered) if is_remembered => {
                episode.is_catching_up = !shared.caller.is_fallback;
                episodes.caught_up = episode.is_catching_up.then_some(now.plus(CATCHING_UP));
                self.note_lost(answered.minus(forgotten.plus(OVERTAKEN_BY)));
            }
            _ => {
                // each node of a whole cluster knows what all have granted, so the first one to ask reports the sum
                episode.number += u32::from(is_whole);
                episodes.caught_up = is_whole.then_some(now.plus(CATCHING_UP));
                episode.round += u32::from(shared.alone.load(Relaxed));
                (episode.is_catching_up, episode.restores, episode.first_server) = (false, true, episode.server);
                self.note_lost(Instant::START);
            }
        }
        shared.has_reported.store(false, Relaxed);
        self.fall_behind();
    }

    /// Keeps the episode up to date with the time and the peers.
    pub(super) fn follow_peers(&self, peers: &[PeerView]) {
        let (node, now) = (self.0.driver.node(), self.0.driver.now().at);
        let (summary, reset_stage) = (node.summary(), node.reset_stage());
        let has_counts = is_whole(peers) && summary.is_ready() && !summary.is_recounting && summary.members > 1;
        let mut guard = self.0.episodes.lock();
        let episodes = &mut *guard;
        episodes.was_alone |= self.0.alone.load(Relaxed);
        let (episode, mut is_back) = (&mut episodes.current, false);
        episode.reset_stage = reset_stage;
        if has_counts && !(self.0.caller.is_fallback && self.limiter().store_decides()) {
            episode.heard = Some(self.limiter().heard_all().min(now).minus(REPORTED_WITHIN));
            is_back = std::mem::take(&mut episodes.was_alone);
            episode.replaces = self.0.caller.is_fallback;
        }
        if episodes.caught_up.take_if(|at| now >= *at).is_some() {
            (episode.is_catching_up, episode.restores, episode.round) = (false, false, episode.round + 1);
        }
        drop(guard);
        if is_back {
            self.limiter().forget_stored_levels();
        }
    }

    /// Begins the episode in which Redis decides for a node that is cut off.
    pub(super) fn begin_fallback(&self) {
        self.0.episodes.lock().current.number += 1;
        *self.0.lost.lock() = None;
        self.fall_behind();
    }
}

/// Whether the node has peers and hears them all.
fn is_whole(peers: &[PeerView]) -> bool {
    !peers.is_empty() && peers.iter().all(|peer| peer.state == PeerState::Alive)
}
