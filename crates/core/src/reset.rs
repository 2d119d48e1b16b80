//! Resets of a key.
//!
//! Each reset has a *mark*, a number that is greater than the marks of earlier resets. Counts and pieces carry the
//! sender's last mark. So a node can tell whether a count or a piece was made before or after a reset, by whichever
//! path the reset reaches the node.
//!
//! A node forgets a mark in stages. Each stage is long enough for all members to hear of the previous stage. First the
//! node accepts counts without the mark again. Then it stops sending the mark.
//!
//! After the last stage, only a joining node can bring counts from before the reset, because it was cut off or has a
//! snapshot. So the entry and its mark are kept for as long as these old counts matter, and the joining node compares
//! the marks.

use crate::counts::{AWAY_MAX, Count};
use crate::limit::{Algorithm, Period, Rule};
use crate::time::{Instant, Nanos, Now};
use crate::wire::LastReset;

/// The stages in which a node forgets a reset.
const STAGES: u64 = 4;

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

    /// A reset that was copied from a member, see [`Self::copy`].
    pub const fn copied((mark, left): (u64, u64), stage: Nanos, now: Instant) -> Self {
        Self { last: LastReset { mark, carrier: None }, ends: now.plus(Nanos::from_millis(left)), stage }
    }

    /// For a joining node, the mark and the milliseconds until its last stage ends. `None` if the node does not need them.
    pub fn copy(self, rule: &Rule, now: Now) -> Option<(u64, u64)> {
        self.is_needed(rule, now).then(|| (self.mark(), self.ends.since(now.at).as_millis_ceil()))
    }

    /// The reset, however long ago it was.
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

    /// Whether at most `stages` whole stages have passed.
    fn is_within(self, stages: u64, now: Instant) -> bool {
        now.plus(self.stage.times(STAGES - 1 - stages)) < self.ends
    }

    /// Whether a count or a piece that carries `mark` still counts.
    pub fn accepts(self, mark: u64, now: Instant) -> bool {
        !self.is_within(0, now) || mark >= self.mark()
    }

    /// The mark to send to peers.
    pub fn mark_to_send(self, now: Instant) -> u64 {
        if self.is_within(1, now) { self.mark() } else { 0 }
    }

    /// Whether the key's entry must be kept. Without the entry, peers would ignore this node's counts for lack of the mark,
    /// or a joining node could bring counts from before the reset.
    pub fn is_needed(self, rule: &Rule, now: Now) -> bool {
        self.is_within(STAGES - 1, now.at) || self.last.matters(rule, now)
    }

    /// Notes which report has brought the reset, if `count` is the first with its mark.
    pub fn note_carrier(&mut self, count: &Count) {
        if self.mark() > 0 && self.mark() == count.reset {
            self.last.carrier.get_or_insert((count.slot.run, count.slot.report));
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

    /// Whether tokens that were used before the reset would still count under the rule, and a joining node could still
    /// bring their counts.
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
    use crate::limit::{Origin, RuleSpec};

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
