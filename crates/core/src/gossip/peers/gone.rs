//! What is left of the links to processes that have vanished.
//!
//! A process that has vanished may only be cut off. When it comes back, it continues with the same numbering of
//! messages, rules and runs. So this node keeps those numbers, which take a few hundred bytes. The queued items are
//! dropped, because the process has to join anew in any case.

use std::collections::VecDeque;
use std::sync::Arc;

use super::feed::Feed;
use super::link::Link;
use crate::cluster::view::ReplicaId;
use crate::cluster::wire::{Item, RUNS_MAX, Revision};
use crate::crdt::RunId;

/// The links on which nothing is sent any more, the oldest first. Each comes with the number of its unconfirmed
/// messages.
#[derive(Debug, Default)]
pub struct GoneLinks(VecDeque<(Link, u64)>);

impl GoneLinks {
    /// Drops a link's queued items and keeps the rest of the link. `own` is this node's run.
    ///
    /// At most [`RUNS_MAX`] links are kept. Beyond that, the oldest link is dropped.
    pub fn add(&mut self, mut link: Link, own: &RunId) {
        let unconfirmed = link.channel.suspend();
        link.names.forget_own();
        link.feed = Feed::default();
        link.told = Default::default();
        link.told_hearing = None;
        link.told_correction = None;
        link.told_bypass = None;
        // The peer's list is dropped to save memory, unless this node's run has ended in it. In any other case, a
        // returning peer sends a new list, or has to rejoin whatever its list is.
        if !link.list.has_ended(&own.node, own.number) {
            link.list = Arc::default();
        }
        if self.0.len() >= RUNS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((link, unconfirmed));
    }

    /// Removes the link to `replica` and returns it, ready for use. Drops the links to earlier processes of the same
    /// node.
    pub fn take(&mut self, replica: &ReplicaId) -> Option<Link> {
        let is_earlier = |other: &ReplicaId| other.node == replica.node && other.incarnation < replica.incarnation;
        self.0.retain(|(link, _)| !is_earlier(&link.replica));
        let position = self.0.iter().position(|(link, _)| link.replica == *replica)?;
        let (mut link, unconfirmed) = self.0.remove(position)?;
        link.channel.resume(unconfirmed);
        link.channel.queue(&Item::Hello(Revision::CURRENT));
        Some(link)
    }
}
