//! Finds out who is silent, tells a dead member from a broken link, and frees the links to vanished processes.
//!
//! `cluster/membership/silence.rs` has the rules for ending a silent member.

use std::sync::Arc;

use super::link::Link;
use super::{PeerIndex, Peers};
use crate::cluster::membership::{Hearing, List};
use crate::cluster::view::BrokenLink;
use crate::crdt::RunId;
use crate::model::time::{Instant, Nanos};

/// A node updates its list of unheard members at most once in this time multiplied by the number of members. When many
/// nodes start at once, that list changes all the time, and each change goes to all peers. With a fixed 100 ms,
/// 60 nodes on two cores are ready after 16 s instead of 13 s.
const HEARING_PAUSE_PER_MEMBER: Nanos = Nanos::from_millis(20);
/// No takeover leaves out a member that has owed a response for less than this time. A node that has been paused may
/// find all its peers reported as dead, and needs a moment to reach them again.
pub(super) const TAKEOVER_AFTER: Nanos = Nanos::from_millis(500);

impl Peers {
    /// Excludes `pause` from the peers' silence. This process was paused for that long, so it could not hear them.
    pub fn excuse_silence(&mut self, pause: Nanos) {
        self.membership.excuse_silence(pause);
        for link in &mut self.links {
            link.channel.excuse_silence(pause);
        }
    }

    /// Updates which members are silent. Returns whether [`Self::unheard`] may have changed. Must be called on each
    /// tick.
    pub fn watch(&mut self, now: Instant) -> bool {
        if !self.are_watched() {
            // In a large cluster, idle links carry few messages. So a member's silence counts only from when it owes
            // this node a response.
            for link in self.links.iter().filter(|link| link.channel.heard().is_some()) {
                match link.channel.awaited() {
                    None => self.membership.hear(&link.replica.node, &link.place, link.run, now),
                    Some(since) => self.membership.await_response(&link.replica.node, &link.place, link.run, since),
                }
            }
        }
        if now.since(self.hearing_updated) < self.hearing_pause() {
            return false;
        }
        self.hearing_updated = now;
        self.free_links(now);
        let hearing = self.membership.hearing(|node, run| self.responds(node, run, now), now);
        let has_changed = hearing != *self.hearing;
        if has_changed {
            self.hearing = Arc::new(hearing);
        }
        has_changed
    }

    /// The members that this node does not hear.
    pub fn unheard(&self) -> &[RunId] {
        &self.hearing.unheard
    }

    /// Whether a member is dead. If a peer still hears it, only a link is broken.
    pub(super) fn has_dead_member(&self, now: Instant) -> bool {
        // the peers say that they miss a member only after as long a silence as this node does
        let is_cut_off =
            |node, run| self.hearing.misses(node, run) && self.membership.is_heard_elsewhere(node, run, now);
        self.reported_dead().any(|(node, run)| !is_cut_off(node, run))
    }

    /// The members that this node would leave out of a takeover.
    ///
    /// Once one member is dead, or a peer proposes a takeover, these include all unheard members. A failure detector that
    /// is late then holds up nobody.
    pub fn dead_members(&self, now: Instant) -> Vec<RunId> {
        let mut dead: Vec<RunId> =
            self.reported_dead().map(|(node, number)| RunId { node: node.into(), number }).collect();
        let is_proposed = || self.live_members(now).any(|(_, member)| member.proposes_takeover());
        if !self.unheard().is_empty() && (!dead.is_empty() || is_proposed()) {
            dead.extend(self.unheard().iter().filter(|run| self.membership.list().has(&run.node, run.number)).cloned());
        }

        let may_be_late = |peer: PeerIndex| {
            let owed_for = now.since(self[peer].channel.awaited().unwrap_or(now));
            self[peer].channel.heard().is_some() && (owed_for < TAKEOVER_AFTER || self.is_live(peer, now))
        };
        dead.retain(|run| !self.find_run(run).is_some_and(may_be_late));
        dead
    }

    /// The node and the run of each member that the failure detector considers dead.
    ///
    /// The detector knows only the processes that this node has met. So a member that has died before this node began
    /// counts as dead once it is unheard.
    fn reported_dead(&self) -> impl Iterator<Item = (&str, u64)> {
        let is_unmet = |run: &&RunId| self.find_run(run).is_none_or(|peer| self[peer].channel.heard().is_none());

        let detected = self.links.iter().filter(|link| link.has_died()).map(|link| (link.node(), link.run));
        let unmet = self.unheard().iter().filter(is_unmet).map(|run| (&*run.node, run.number));
        detected.chain(unmet).filter(|(node, run)| self.membership.list().has(node, *run))
    }

    /// Ends the members that have been silent for too long. Returns whether this node has to step out of the cluster,
    /// because only its link to such a member is broken.
    pub fn act_on_silence(&mut self, now: Instant) -> bool {
        let outside = self.outside(now);
        self.membership.act_on_silence(self.hearing_pause().times(2), |node, run| hears(&outside, node, run), now)
    }

    /// Whether this node can't rejoin yet after stepping out. That is so while some member does not respond to this
    /// node, although a peer hears it.
    pub fn must_stay_out(&self, now: Instant) -> bool {
        let outside = self.outside(now);
        let is_heard = |node, run| self.membership.is_heard_elsewhere(node, run, now) || hears(&outside, node, run);
        self.membership.list().members().any(|(node, run)| !self.responds(node, run, now) && is_heard(node, run))
    }

    /// Whether a node that has stepped out responds.
    pub fn hears_node_outside(&self, now: Instant) -> bool {
        !self.outside(now).is_empty()
    }

    /// For each responding node that has stepped out, its list of members and the members that it does not hear.
    fn outside(&self, now: Instant) -> Vec<(Arc<List>, Arc<Hearing>)> {
        let live = self.all().filter(|peer| self.is_live(*peer, now)).map(|peer| &self[peer]);
        let out = live.filter(|link| link.is_out);
        out.map(|link| (Arc::clone(&link.list), Arc::clone(&link.hearing))).collect()
    }

    /// Notes which members a peer does not hear, and probes those members. Their links may be idle, so this node may
    /// not have noticed their silence.
    pub fn handle_hearing(&mut self, peer: PeerIndex, hearing: Hearing, now: Instant) {
        for link in self.links.iter_mut().filter(|link| hearing.unheard.contains(&link.run_id())) {
            if link.channel.awaited().is_none() {
                link.channel.probe(now);
                link.flush_soon();
            }
        }
        let link = &mut self.links[peer.0];
        link.hearing = Arc::new(hearing);
        self.membership.set_hearing(&link.replica.node, link.run, &link.hearing);
    }

    /// The links that are broken although the nodes at both ends run, as far as this node knows.
    pub fn broken_links(&self, now: Instant) -> Vec<BrokenLink> {
        let membership = &self.membership;
        let is_out = self.membership.is_out();
        let own = self.unheard().iter().filter(|to| membership.is_heard_elsewhere(&to.node, to.number, now));
        let mut all: Vec<BrokenLink> =
            own.map(|to| BrokenLink { node: Arc::clone(&self.me), peer: Arc::clone(&to.node), is_out }).collect();
        for peer in self.all().filter(|peer| self.is_live(*peer, now)) {
            let node = &self[peer].replica.node;
            let is_out = self.member(peer).is_none();
            let unheard = self[peer].hearing.unheard.iter();
            for to in unheard.filter(|to| self.responds(&to.node, to.number, now)) {
                if !all.iter().any(|known| known.node == to.node && known.peer == *node) {
                    all.push(BrokenLink { node: Arc::clone(node), peer: Arc::clone(&to.node), is_out });
                }
            }
        }
        all
    }

    fn hearing_pause(&self) -> Nanos {
        HEARING_PAUSE_PER_MEMBER.times(self.membership.members() as u64)
    }

    /// Whether that run has a link, and responds on it.
    fn responds(&self, node: &str, run: u64, now: Instant) -> bool {
        self.all().any(|peer| self[peer].is_run(node, run) && self.is_live(peer, now))
    }

    /// Frees the links to processes that are dead, are no members, and have been silent for `forget_after`.
    fn free_links(&mut self, now: Instant) {
        let is_gone = |link: &mut Link| {
            let silent = now.since(link.channel.heard().unwrap_or(link.made));
            link.is_dead && silent >= self.pace.forget_after && link.peer(&self.membership).is_none()
        };
        let own = self.membership.run_id();
        for link in self.links.extract_if(.., is_gone) {
            self.gone.add(link, &own);
        }
    }
}

/// Whether one of `nodes` hears the run `run` of `node`.
fn hears(nodes: &[(Arc<List>, Arc<Hearing>)], node: &str, run: u64) -> bool {
    nodes.iter().any(|(list, hearing)| list.has(node, run) && !hearing.misses(node, run))
}
