//! Resets of a key. A reset gives the key all its tokens back, at every node.
//!
//! Each reset has a *mark*: a number that is greater than the marks of earlier resets, and is about the wall-clock time
//! in milliseconds. Two kinds of messages carry the sender's last mark: updates of the key's PN-counter (`CellUpdate`),
//! and pieces of a slice. So a node can tell whether a message was made before or after a reset, by whichever path the
//! reset reaches the node.
//!
//! A node forgets a mark in four *stages* of equal length. Each stage is long enough for all members to hear of the
//! previous stage.
//!
//! - In the first stage, the node sends the mark, and rejects the tokens of messages with an older mark.
//! - In the second stage, it still sends the mark, but accepts all messages again.
//! - In the last two stages, it no longer sends the mark, but keeps the key's entry.
//!
//! After the last stage, only a joining node can bring usage from before the reset, because it was cut off or has a
//! snapshot. So the entry and its mark are kept for as long as that old usage could matter, and the joining node
//! compares the marks.
//!
//! In a cluster, the reset of a metered key also names the stays that it cancels, see `metering/periods/cancelled.rs`.

use bincode::{Decode, Encode};

use crate::crdt::{AWAY_MAX, CellUpdate, RunIndex};
use crate::model::limit::{Algorithm, Period, Rule};
use crate::model::time::{Instant, Nanos, Now};

/// The number of stages in which a node forgets a reset. The module's documentation describes them.
const STAGES: u64 = 4;

/// The last reset of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LastReset {
    /// The reset's mark: the first millisecond after the reset in the cluster's time, since the Unix epoch. 0 if the
    /// key has not been reset.
    pub mark: u64,
    /// The run and the number of the first report in which this node saw the mark. Any node that has this report has
    /// heard of the reset.
    pub carrier: Option<(RunIndex, u64)>,
}

/// The last reset of a key, and how this node forgets it. The default stands for a key that was never reset.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reset {
    last: LastReset,
    /// When the last stage ends.
    ends: Instant,
    /// The length of a stage.
    stage: Nanos,
}

impl Reset {
    /// A reset of which this node has just heard. `stage` is zero at a node without peers.
    pub const fn new(mark: u64, stage: Nanos, now: Instant) -> Self {
        Self { last: LastReset { mark, carrier: None }, ends: now.plus(stage.times(STAGES)), stage }
    }

    /// A reset from this node's disk. All its stages are over.
    pub const fn restored(last: LastReset, now: Instant) -> Self {
        Self { last, ends: now, stage: Nanos::ZERO }
    }

    /// A reset that a member has sent to this joining node. The pair is the result of [`Self::copy`] at that member.
    pub const fn copied((mark, left): (u64, u64), stage: Nanos, now: Instant) -> Self {
        Self { last: LastReset { mark, carrier: None }, ends: now.plus(Nanos::from_millis(left)), stage }
    }

    /// What a joining node gets of this reset: the mark, and the milliseconds until the last stage ends. `None` if the
    /// reset no longer matters.
    pub fn copy(self, rule: &Rule, now: Now) -> Option<(u64, u64)> {
        self.is_needed(rule, now).then(|| (self.mark(), self.ends.since(now.at).as_millis_ceil()))
    }

    /// The last reset, even if all its stages are over.
    pub const fn last(self) -> LastReset {
        self.last
    }

    /// The reset's mark, however long ago it was. 0 if there has been none.
    pub const fn mark(self) -> u64 {
        self.last.mark
    }

    /// The mark for a reset that is made now.
    pub fn next_mark(self, now: Now) -> u64 {
        self.mark().max(now.wall_millis()).saturating_add(1)
    }

    /// Whether at most `stages` whole stages have passed since the reset. For example, 0 asks whether the first stage
    /// is still running.
    fn is_within(self, stages: u64, now: Instant) -> bool {
        now.plus(self.stage.times(STAGES - 1 - stages)) < self.ends
    }

    /// Whether the tokens of a peer's update or piece that carries `mark` still apply. During the first stage, they
    /// don't if `mark` is older than this reset.
    pub fn accepts(self, mark: u64, now: Instant) -> bool {
        !self.is_within(0, now) || mark >= self.mark()
    }

    /// The mark to put into messages to peers. It is 0 once the second stage is over.
    pub fn mark_to_send(self, now: Instant) -> u64 {
        if self.is_within(1, now) { self.mark() } else { 0 }
    }

    /// Whether the key's entry must be kept to remember the reset.
    ///
    /// Without the entry, this node would send its updates without the mark, and peers would ignore them. A joining
    /// node could also bring usage from before the reset.
    pub fn is_needed(self, rule: &Rule, now: Now) -> bool {
        self.is_within(STAGES - 1, now.at) || self.last.matters(rule, now)
    }

    /// Remembers the report that `count` is part of, if `count` is the first update that carries this reset's mark. Any
    /// node that has this report is then known to have heard of the reset.
    pub fn note_carrier(&mut self, count: &CellUpdate) {
        if self.mark() > 0 && self.mark() == count.reset {
            self.last.carrier.get_or_insert((count.cell.run, count.cell.report));
        }
    }
}

impl LastReset {
    /// The wall-clock time of the reset.
    pub const fn made(self) -> u64 {
        Nanos::from_millis(self.mark.saturating_sub(1)).0
    }

    /// Whether the key was reset while the clock showed a time in `period`.
    pub fn was_made_in(self, period: Period) -> bool {
        self.mark > 0 && period.includes(self.made())
    }

    /// Whether usage from before the reset could still come back.
    ///
    /// That is so while those tokens would not have expired under `rule`, and a node that was away may still bring them
    /// when it joins.
    pub fn matters(self, rule: &Rule, now: Now) -> bool {
        if self.mark == 0 {
            return false;
        }
        let made = Nanos(self.made());
        let counted_until = match rule.algorithm() {
            Algorithm::FixedWindow | Algorithm::CalendarWindow => {
                Nanos(rule.part_start(rule.part_at(made.0).saturating_add(1)))
            }
            _ => made.plus(rule.window()),
        };
        Nanos(now.wall) < counted_until.min(made.plus(AWAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::limit::{Origin, RuleSpec};

    #[test]
    fn a_node_accepts_old_counts_before_it_stops_sending_the_mark_and_keeps_the_key_longest() {
        let spec = RuleSpec::new(Algorithm::TokenBucket, "10/s".parse().expect("a rate"));
        let rule = Rule::new("api", Origin::Configured, spec).expect("a rule");
        let reset = Reset::new(7, Nanos::from_secs(10), Instant::START);
        let state_at = |second| {
            let now = Now::at(Nanos::from_secs(second));
            (reset.accepts(6, now.at), reset.mark_to_send(now.at), reset.is_needed(&rule, now))
        };
        let expected = [(false, 7, true), (true, 7, true), (true, 0, true), (true, 0, true), (true, 0, false)];
        assert_eq!([9, 10, 20, 39, 40].map(state_at), expected);
        assert!(reset.accepts(7, Instant::START));
    }
}
