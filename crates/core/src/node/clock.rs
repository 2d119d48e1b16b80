//! Keeps the cluster's time, see [`crate::clock`], and lets the table follow its jumps.

use std::sync::atomic::Ordering::Relaxed;

use super::Node;
use super::cluster::Cluster;
use crate::clock::Votes;
use crate::link::Link;
use crate::time::{Instant, Now, WallClock};

impl Node {
    /// Takes a reading of the machine's clocks, and sets the cluster's time by it and by the peers' clocks.
    pub fn set_clock(&self, machine: Now) {
        let mut cluster = self.cluster.lock();
        let (before, votes) = (self.now(machine.at), cluster.votes());
        if let Some(jump) = cluster.clock.take_settled(machine.at) {
            self.shards.iter().for_each(|shard| shard.0.lock().return_to_periods(jump, before));
        }
        let (time, jump) = cluster.clock.set(machine, &votes);
        if let Some(jump) = jump {
            // first, because a key forgets its period as soon as it is touched with the new time
            self.shards.iter().for_each(|shard| shard.0.lock().leave_periods(jump, before, time.read(machine.at)));
        }
        self.wall.store(time.0, Relaxed);
    }

    /// That instant with the cluster's time. [`Self::set_clock`] must have been called.
    #[must_use]
    #[inline]
    pub fn now(&self, at: Instant) -> Now {
        WallClock(self.wall.load(Relaxed)).read(at)
    }
}

impl Cluster {
    /// The clocks of the other members. A silent member's clock is taken to run on as it did.
    pub(super) fn votes(&self) -> Votes {
        let members = self.links.iter().filter_map(|link| Some((link, link.peer(&self.membership)?)));
        let mut hosts = members.clone().filter(|(_, peer)| peer.status.table.is_some()).peekable();
        if self.membership.table().is_some() || hosts.peek().is_none() {
            return Votes::Members(members.filter_map(|(link, _)| link.channel.wall()).collect());
        }
        let time = |link: &Link| Some(link.channel.wall()?.0.saturating_add(link.correction.saturating_mul(1_000_000)));
        Votes::Hosts(hosts.filter_map(|(link, _)| time(link)).map(WallClock).collect())
    }
}
