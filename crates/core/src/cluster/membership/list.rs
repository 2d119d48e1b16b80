//! The list of members, which determines each node's share.
//!
//! Each start of a node is a new run. The list has the newest run of each node, and whether it has ended. Two lists
//! merge by taking the later entry for each node. So all nodes end up with the same list, in whatever order they
//! receive changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::model::time::{Instant, Nanos};

/// Runs that ended this long ago are removed, so that the list does not grow forever.
const REMEMBERED: Nanos = Nanos::from_secs(86_400);
/// When two lists are compared, a run that ended this long ago is ignored if only one list has it. So a node that has
/// removed the run still agrees with a node that has not.
const SETTLED: Nanos = Nanos::from_secs(43_200);

/// Whether a run is a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum RunState {
    /// The run is a member.
    Member,
    /// The run has ended, but more of its counts may arrive.
    ///
    /// For example, the other members have ended it for its silence. Its node may be alive, or may have left a
    /// snapshot.
    Silent,
    /// The run has left the cluster, or its process has begun another run.
    Ended,
}

/// A run of a node. Runs are ordered by number, and an ended run is greater than the same run as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Run {
    /// Increases with each run, see [`first_run`].
    pub number: u64,
    /// Whether the run is a member.
    pub state: RunState,
}

impl Run {
    /// A run that is a member.
    #[must_use]
    pub const fn member(number: u64) -> Self {
        Self { number, state: RunState::Member }
    }

    /// Whether the run is a member.
    #[must_use]
    pub fn is_member(self) -> bool {
        self.state == RunState::Member
    }
}

/// A node's entry in a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Listed {
    /// The node's id.
    pub node: Arc<str>,
    /// The node's newest run.
    pub run: Run,
    /// The seconds since the entry last changed.
    pub age: u64,
}

/// A [`List`] as it is sent to peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Listing {
    /// The nodes.
    pub nodes: Vec<Listed>,
    /// See [`List::next_round`].
    pub round: u64,
}

/// The number of a process's first run is its incarnation times this factor.
///
/// The numbers of its later runs are never multiples of the factor. So they can't collide with the first run of a later
/// process.
const RUNS: u64 = 1 << 8;

/// The first run of a process.
#[must_use]
pub const fn first_run(incarnation: u64) -> u64 {
    incarnation.saturating_mul(RUNS)
}

/// The run that a process begins when it learns that its node's run `last` has ended.
#[must_use]
pub const fn run_after(last: u64) -> u64 {
    last.saturating_add(if last % RUNS == RUNS - 1 { 2 } else { 1 })
}

/// Returns the incarnation of the process that a run belongs to.
///
/// For a run other than a process's first, this is only a guess. A process numbers such a run after the highest known
/// run of its node, and that may belong to another process with a higher incarnation.
#[must_use]
pub const fn process_of(run: u64) -> u64 {
    run / RUNS
}

/// The list of members: the newest run of each node, by the node's name.
///
/// Each entry stores the time at which it will be a day old, not the time at which it was added. An entry may have been
/// added before this node started, and an [`Instant`] can't express such a time.
#[derive(Clone, Debug, Default)]
pub struct List {
    runs: BTreeMap<Arc<str>, (Run, Instant)>,
    round: u64,
}

impl List {
    /// Returns a copy of the list with `run` added for the node `name`, unless the list has a later run of that node.
    #[must_use]
    pub fn with(&self, name: &Arc<str>, run: Run, now: Instant) -> Self {
        let mut list = self.clone();
        list.add(name, run, now.plus(REMEMBERED));
        list
    }

    /// Returns a list with the same members and a higher round number. The new list makes the members recount.
    #[must_use]
    pub fn next_round(&self) -> Self {
        Self { round: self.round + 1, ..self.clone() }
    }

    fn add(&mut self, name: &Arc<str>, run: Run, expiry: Instant) {
        let known = self.runs.entry(Arc::clone(name)).or_insert((run, expiry));
        if run > known.0 {
            *known = (run, expiry);
        }
    }

    /// Merges two lists: the later run of each node, without those that ended long ago.
    #[must_use]
    pub fn merged(&self, other: &Self, now: Instant) -> Self {
        let mut list = self.clone();
        for (name, (run, expiry)) in &other.runs {
            list.add(name, *run, *expiry);
        }
        list.round = self.round.max(other.round);
        list.runs.retain(|_, (run, expiry)| !is_old(*run, *expiry, now, REMEMBERED));
        list
    }

    /// Whether both lists are equal, except for runs that ended long ago.
    #[must_use]
    pub fn is_same(&self, other: &Self, now: Instant) -> bool {
        let held = |a: &Self, b: &Self| {
            a.runs.iter().all(|(name, (run, expiry))| match b.runs.get(name) {
                Some((known, _)) => known == run,
                None => is_old(*run, *expiry, now, SETTLED),
            })
        };
        // The cheap comparisons come first, because they decide most cases without looking up any name.
        if self.round != other.round || self.members().count() != other.members().count() {
            return false;
        }
        if self.all().eq(other.all()) {
            return true;
        }
        held(self, other) && held(other, self)
    }

    fn all(&self) -> impl Iterator<Item = (&Arc<str>, Run)> {
        self.runs.iter().map(|(name, (run, _))| (name, *run))
    }

    /// The newest run of the node `name`.
    #[must_use]
    pub fn run(&self, name: &str) -> Option<Run> {
        self.runs.get(name).map(|(run, _)| *run)
    }

    /// Whether the list shows the run `number` of the node `name` as ended or silent, or has a later run of that node.
    /// False if the list lacks the node.
    #[must_use]
    pub fn has_ended(&self, name: &str, number: u64) -> bool {
        self.run(name).is_some_and(|run| run > Run::member(number))
    }

    /// The members with their run numbers, ordered by name.
    pub fn members(&self) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.runs.iter().filter(|(_, (run, _))| run.is_member()).map(|(name, (run, _))| (name, run.number))
    }

    /// Whether the run `number` of the node `name` is a member.
    #[must_use]
    pub fn has(&self, name: &str, number: u64) -> bool {
        self.run(name) == Some(Run::member(number))
    }

    /// Whether the list remembers a run that was ended for its silence.
    #[must_use]
    pub fn has_silent(&self, now: Instant) -> bool {
        self.silent(now) > 0
    }

    /// The number of runs that were ended for their silence, and may come back.
    #[must_use]
    pub fn silent(&self, now: Instant) -> usize {
        self.silent_runs(now).count()
    }

    /// The node and the number of each run that was ended for its silence.
    pub(crate) fn silent_runs(&self, now: Instant) -> impl Iterator<Item = (&Arc<str>, u64)> {
        let silent = self.runs.iter().filter(move |(_, (run, expiry))| run.state == RunState::Silent && *expiry > now);
        silent.map(|(node, (run, _))| (node, run.number))
    }

    /// Returns whether the side with the list `other` has to join the side with this list. After a long partition, both
    /// sides may have ended each other's runs. The side with more members stays. In a tie, the side whose names sort
    /// first stays.
    #[must_use]
    pub fn outranks(&self, other: &Self) -> bool {
        let own = self.members().count();
        let theirs = other.members().count();
        if own != theirs {
            return own > theirs;
        }
        self.members().map(|(name, _)| name).le(other.members().map(|(name, _)| name))
    }

    /// The list as it is sent to peers.
    #[must_use]
    pub fn listing(&self, now: Instant) -> Listing {
        let listed = |(node, (run, expiry)): (&Arc<str>, &(Run, Instant))| Listed {
            node: Arc::clone(node),
            run: *run,
            age: age(*expiry, now).as_secs_ceil(),
        };
        Listing { nodes: self.runs.iter().map(listed).collect(), round: self.round }
    }

    /// Converts a listing that a peer has sent to a list.
    #[must_use]
    pub fn of(listing: Listing, now: Instant) -> Self {
        let entry = |Listed { node, run, age }| (node, (run, now.plus(REMEMBERED.since(Nanos::from_secs(age)))));
        Self { runs: listing.nodes.into_iter().map(entry).collect(), round: listing.round }
    }
}

fn is_old(run: Run, expiry: Instant, now: Instant, least: Nanos) -> bool {
    !run.is_member() && age(expiry, now) >= least
}

const fn age(expiry: Instant, now: Instant) -> Nanos {
    now.plus(REMEMBERED).since(expiry)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn list(runs: &[(u8, u64, bool)]) -> List {
        let name = |n: u8| Arc::from(char::from(b'a' + n % 4).to_string());
        runs.iter().fold(List::default(), |list, (n, number, ended)| {
            list.with(
                &name(*n),
                Run { number: *number, state: if *ended { RunState::Ended } else { RunState::Member } },
                Instant::START,
            )
        })
    }

    proptest! {
        #[test]
        fn lists_merge_to_the_same_list_in_any_order(
            a in proptest::collection::vec((0..4u8, 0..3u64, any::<bool>()), 0..6),
            b in proptest::collection::vec((0..4u8, 0..3u64, any::<bool>()), 0..6),
        ) {
            let (a, b) = (list(&a), list(&b));
            let merged = a.merged(&b, Instant::START);
            prop_assert!(merged.is_same(&b.merged(&a, Instant::START), Instant::START));
            prop_assert!(merged.is_same(&merged.merged(&a, Instant::START), Instant::START));
        }
    }

    #[test]
    fn exactly_one_side_of_a_partition_stays_and_the_other_rejoins() {
        let (one, two) = (list(&[(0, 1, false)]), list(&[(1, 1, false), (2, 1, false)]));
        assert!(two.outranks(&one) && !one.outranks(&two));
        let other = list(&[(1, 1, false)]);
        assert!(one.outranks(&other) && !other.outranks(&one));
    }

    #[test]
    fn lists_with_and_without_runs_that_ended_long_ago_are_the_same() {
        let gone = list(&[(0, 1, false), (1, 1, true)]);
        let without = list(&[(0, 1, false)]);
        let day = Instant::after_start(REMEMBERED);
        assert!(!gone.is_same(&without, Instant::START) && gone.is_same(&without, Instant::after_start(SETTLED)));
        assert!(gone.merged(&without, day).run("b").is_none() && without.merged(&gone, day).run("b").is_none());
    }

    #[test]
    fn an_ended_run_expires_although_no_node_lives_for_a_day() {
        let hour = Instant::after_start(Nanos::from_secs(3600));
        let mut list = list(&[(0, 1, true)]);
        for _ in 0..24 {
            assert!(list.run("a").is_some());
            // a node that has just started receives the list of one that has run for an hour
            let sent = list.listing(hour);
            list = List::default().merged(&List::of(sent, Instant::START), Instant::START);
        }
        assert!(list.run("a").is_none());
    }
}
