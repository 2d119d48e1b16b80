//! Acts on members that are silent, see [`crate::membership::Hearing`], and frees the links to those that have vanished.

use std::sync::Arc;

use super::Node;
use super::cluster::{Cluster, Service};
use crate::link::Link;
use crate::membership::{Hearing, List};
use crate::time::{Instant, Nanos, Now};
use crate::view::BrokenLink;

/// A node tells its peers at most once in this time for each member whom it does not hear. When many nodes start at
/// once, that changes all the time.
const HEARING_PAUSE_PER_MEMBER: Nanos = Nanos::from_millis(20);

impl Node {
    /// Ends silent members, steps out if a link is broken, and comes back when it works again.
    pub(super) fn act_on_silence(&self, cluster: &mut Cluster, now: Now) {
        let pause = HEARING_PAUSE_PER_MEMBER.times(cluster.membership.members() as u64);
        if now.at.since(cluster.timers.hearing) >= pause {
            cluster.timers.hearing = now.at;
            cluster.update_hearing(now.at);
            cluster.free_links(now.at);
        }
        let outside = cluster.outside(now.at);
        if cluster.membership.act_on_silence(pause.times(2), |node, run| hears(&outside, node, run), now.at) {
            self.step_out(cluster, now);
        } else if cluster.membership.is_out() && cluster.service != Service::Leaving && !cluster.must_stay_out(now.at) {
            let list = Arc::clone(cluster.membership.list());
            self.rejoin(cluster, &list, now.wall, now);
        }
    }

    /// Ends this node's run until it hears all members again.
    pub(super) fn step_out(&self, cluster: &mut Cluster, now: Now) {
        self.end_run(cluster, now.wall, now);
        cluster.membership.step_out(now.at);
        self.publish(cluster, now.at);
    }

    /// The links that are broken although the nodes at both ends run, as far as this node knows.
    #[must_use]
    pub fn broken_links(&self, now: Instant) -> Vec<BrokenLink> {
        let cluster = self.cluster.lock();
        let (me, membership) = (&self.config.replica.node, &cluster.membership);
        let own = cluster.hearing.unheard.iter().filter(|to| membership.is_heard_elsewhere(&to.node, to.number, now));
        let mut all: Vec<BrokenLink> = own
            .map(|to| BrokenLink { node: Arc::clone(me), peer: Arc::clone(&to.node), is_out: membership.is_out() })
            .collect();
        for link in cluster.links.iter().filter(|link| cluster.is_live(link, now)) {
            let (node, is_out) = (&link.replica.node, link.peer(membership).is_none());
            let unheard = link.hearing.iter().flat_map(|hearing| &hearing.unheard);
            for to in unheard.filter(|to| cluster.responds(&to.node, to.number, now)) {
                if !all.iter().any(|known| known.node == to.node && known.peer == *node) {
                    all.push(BrokenLink { node: Arc::clone(node), peer: Arc::clone(&to.node), is_out });
                }
            }
        }
        all
    }
}

/// Whether one of these nodes hears that member.
fn hears(nodes: &[(Arc<List>, Arc<Hearing>)], node: &str, run: u64) -> bool {
    nodes.iter().any(|(list, hearing)| list.has(node, run) && !hearing.misses(node, run))
}

impl Cluster {
    /// Takes in whom the peer at `place` does not hear, and probes these members. Their links may be at rest.
    pub(super) fn take_hearing(&mut self, place: usize, hearing: Hearing, now: Instant) {
        for link in self.links.iter_mut().filter(|link| hearing.unheard.contains(&link.run_id())) {
            if link.channel.awaited().is_none() {
                link.channel.probe(now);
                link.channel.hurry();
            }
        }
        let link = &mut self.links[place];
        link.hearing = Some(Arc::new(hearing));
        self.membership.set_hearing(&link.replica.node, link.run, link.hearing.as_ref());
    }

    fn update_hearing(&mut self, now: Instant) {
        let hearing = self.membership.hearing(|node, run| self.responds(node, run, now), now);
        if hearing != *self.hearing {
            if !self.membership.is_settled() {
                self.leasing.leases.pass_on(&hearing.unheard);
            }
            self.hearing = Arc::new(hearing);
        }
    }

    /// Whether that run has a link, and responds on it.
    fn responds(&self, node: &str, run: u64, now: Instant) -> bool {
        self.links.iter().any(|link| link.run == run && *link.replica.node == *node && self.is_live(link, now))
    }

    /// Whether some member does not respond to this node, although a peer hears it.
    fn must_stay_out(&self, now: Instant) -> bool {
        let outside = self.outside(now);
        let is_heard = |node, run| self.membership.is_heard_elsewhere(node, run, now) || hears(&outside, node, run);
        self.membership.list().members().any(|(node, run)| !self.responds(node, run, now) && is_heard(node, run))
    }

    /// The list and the hearing of each node that has stepped out, and responds.
    fn outside(&self, now: Instant) -> Vec<(Arc<List>, Arc<Hearing>)> {
        let is_out = |link: &&Link| link.list.has_ended(&link.replica.node, link.run) && self.is_live(link, now);
        let told = |link: &Link| Some((Arc::clone(&link.list), Arc::clone(link.hearing.as_ref()?)));
        self.links.iter().filter(is_out).filter_map(told).collect()
    }

    /// Frees the links to processes that are dead, are no members, and have been silent for `forget_after`.
    fn free_links(&mut self, now: Instant) {
        let is_gone = |link: &mut Link| {
            let silent = now.since(link.channel.heard().unwrap_or(link.made));
            link.is_dead && silent >= self.pace.forget_after && link.peer(&self.membership).is_none()
        };
        let own = self.membership.run_id();
        self.links.extract_if(.., is_gone).for_each(|link| self.gone.add(link, &own));
    }
}
