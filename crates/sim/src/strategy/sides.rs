//! Tracks which running nodes share the limits with each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use spillgate_core::internals::membership::{List, Run, RunState};

use crate::scenario::Endpoint;

/// The membership of one node's process.
#[derive(Clone, Debug)]
pub(super) struct Side {
    pub name: Arc<str>,
    /// The list of members that the node uses.
    pub list: Arc<List>,
    /// The run under which the node itself is a member.
    pub run: u64,
    /// The cluster whose table it has.
    pub cluster: Option<u64>,
    /// Whether the node has a share.
    pub has_share: bool,
    /// Whether the node has slices. It has some without a share while it borrows, divides for the first time, or
    /// leaves.
    pub has_slices: bool,
    /// The division that the node's slices belong to, unless they are closed.
    pub division: Option<u64>,
}

/// The membership of all running nodes.
#[derive(Debug)]
pub(super) struct Sides {
    all: Vec<Option<Side>>,
    /// Pairs of nodes that both have a share, although one does not count the other as a member, or their tables are
    /// those of two clusters. A node that has changed sides can tell one side of the members of the other. A guest need
    /// not be counted by a node of the same division.
    apart: BTreeSet<(Endpoint, Endpoint)>,
    /// How often a node has taken its first share before a node that it counts as a member had heard of it.
    too_early: usize,
    /// The runs that some node has ended for their silence.
    timed_out: Vec<(Arc<str>, u64)>,
}

impl Sides {
    pub fn new(nodes: usize) -> Self {
        Self { all: vec![None; nodes], apart: BTreeSet::new(), too_early: 0, timed_out: Vec::new() }
    }

    /// Whether the node's membership is still what was last [`set`](Self::set).
    pub fn is(&self, node: Endpoint, side: &Side) -> bool {
        let state = |side: &Side| (side.run, side.has_share, side.has_slices, side.division);
        self.all[node].as_ref().is_some_and(|last| Arc::ptr_eq(&last.list, &side.list) && state(last) == state(side))
    }

    /// Sets the node's membership. `None` means that its process has ended.
    pub fn set(&mut self, node: Endpoint, side: Option<Side>) {
        let before = std::mem::replace(&mut self.all[node], side);
        if let Some(side) = self.all[node].as_ref().filter(|side| side.has_share)
            && before.is_none_or(|before| !before.has_share || before.run != side.run)
        {
            let is_unheard = |other: &&Side| side.counts(other) && !other.knows(side);
            self.too_early += self.all.iter().flatten().filter(is_unheard).count();
        }

        for other in (0..self.all.len()).filter(|other| *other != node) {
            let pair = (node.min(other), node.max(other));
            let is_apart = match (&self.all[node], &self.all[other]) {
                (Some(a), Some(b)) if a.may_grant() && b.may_grant() => {
                    let must_count = a.has_share && b.has_share
                        || a.division.zip(b.division).is_some_and(|(a, b)| a != b)
                        || a.is_closed_without(b)
                        || b.is_closed_without(a)
                        || a.has_ended(b)
                        || b.has_ended(a);
                    a.cluster != b.cluster || must_count && !(a.counts(b) && b.counts(a))
                }
                _ => false,
            };
            if is_apart {
                self.apart.insert(pair)
            } else {
                self.apart.remove(&pair)
            };
        }
    }

    pub fn note_timed_out(&mut self, runs: &mut Vec<(Arc<str>, u64)>) {
        self.timed_out.append(runs);
    }

    pub fn too_early(&self) -> usize {
        self.too_early
    }

    /// How many pairs of nodes are apart.
    pub fn apart(&self) -> usize {
        self.apart.len()
    }

    /// How many sides there are, each with its own whole limit. This counts nodes of which every two are apart.
    ///
    /// A node that leaves during a long partition is a side too, although it grants no more. The other side has
    /// forgotten it, and grants again what only that node has counted.
    pub fn count(&self) -> usize {
        let mut first: Vec<Endpoint> = Vec::new();
        for node in (0..self.all.len()).filter(|node| self.all[*node].as_ref().is_some_and(Side::may_grant)) {
            if first.iter().all(|other| self.apart.contains(&(*other, node))) {
                first.push(node);
            }
        }
        let granting = || self.all.iter().flatten().filter(|side| side.may_grant());
        // a node that leaves beside a silent member lists itself as silent, and tells the others so
        let has_told =
            |side: &Side| side.has_forgotten(side) && !self.timed_out.contains(&(Arc::clone(&side.name), side.run));
        let is_stranded = |side: &Side| {
            let is_forgotten = granting().all(|other| other.has_forgotten(side)) && !has_told(side);
            !side.may_grant() && side.cluster.is_some() && is_forgotten
        };
        first.len() + usize::from(!first.is_empty() && self.all.iter().flatten().any(is_stranded))
    }

    /// How many nodes have a share.
    pub fn with_share(&self) -> usize {
        self.all.iter().flatten().filter(|side| side.has_share).count()
    }
}

impl Side {
    const fn may_grant(&self) -> bool {
        self.has_share || self.has_slices
    }

    fn counts(&self, other: &Self) -> bool {
        self.list.has(&other.name, other.run)
    }

    /// Whether this node has closed its slices for a recount, and neither node counts the other.
    fn is_closed_without(&self, other: &Self) -> bool {
        self.division.is_none() && self.counts(self) && !self.counts(other) && !other.counts(self)
    }

    fn has_ended(&self, other: &Self) -> bool {
        self.list.has_ended(&other.name, other.run)
    }

    fn has_forgotten(&self, other: &Self) -> bool {
        self.list.run(&other.name) == Some(Run { number: other.run, state: RunState::Silent })
    }

    fn knows(&self, other: &Self) -> bool {
        self.list.run(&other.name).is_some_and(|run| run.number >= other.run)
    }
}
