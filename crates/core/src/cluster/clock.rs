//! The cluster's time, which windows, bans and resets use.
//!
//! The cluster's time is the median of the members' wall clocks. With an even number of members, it is the middle clock
//! that is closer to the previous cluster time. So one wrong clock changes nothing, even among two nodes. A node
//! without a table takes the time from the members that have a table.

use crate::model::time::{Instant, Nanos, Now, WallClock};

/// A node uses its own clock while the cluster's time is this close to it. The estimates of other clocks are no more
/// accurate than this.
const AGREEING: Nanos = Nanos::from_millis(50);
/// A change of a clock by more than this is a jump.
const JUMP: Nanos = Nanos::SECOND;
/// A jump that ends this close to a clock from before an earlier jump counts as a return to that clock.
const SAME: Nanos = Nanos::from_secs(10);
/// How many clocks from before its jumps a node remembers.
const LEFT_MAX: usize = 8;
/// This long after a jump, no call still uses a time from before it.
const SETTLED_AFTER: Nanos = Nanos::from_millis(100);
/// For this long after its last peer has gone, a node keeps the cluster's time even if its own clock disagrees.
const KEPT_ALONE: Nanos = Nanos::from_secs(86_400);

/// The clocks of the other members, from which the median is taken. Each clock is one vote.
#[derive(Clone, Debug)]
pub enum Votes {
    /// The wall clocks of the other members. This node's clock has a vote too.
    Members(Vec<WallClock>),
    /// The cluster's time at the members that have a table. A joining node uses only these, and not its own clock.
    Hosts(Vec<WallClock>),
}

/// A jump of the cluster's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jump {
    /// Whether the jump undoes an earlier jump, so that the time in between was wrong.
    pub is_return: bool,
    /// Whether windows must follow the jump backwards. Otherwise windows wait for the clock, so that no window is
    /// granted twice. A node with peers can't wait, because some peers may never have been in the later window.
    pub moves_back: bool,
}

/// A node's view of the cluster's time.
#[derive(Debug, Default)]
pub struct Clock {
    /// The machine's wall clock, and the cluster's time. `None` before the first reading.
    clocks: Option<(WallClock, WallClock)>,
    /// Until when the node keeps the cluster's time if it has no peers. After that, it uses its own clock.
    kept_until: Instant,
    /// The cluster's time as it was before each of the last jumps. A later jump to one of these is a return.
    left: Vec<WallClock>,
    /// The last jump, until it has settled.
    jump: Option<(Instant, Jump)>,
}

impl Clock {
    /// Takes a reading of the machine's clocks. Returns the cluster's time, and the jump if the cluster's time has
    /// jumped.
    pub fn set(&mut self, machine: Now, votes: &Votes) -> (WallClock, Option<Jump>) {
        let own = WallClock::of(machine);
        let (own_before, before) = self.clocks.unwrap_or((own, own));
        let voted = vote(own, before, votes);
        if own.distance(own_before) > JUMP || own_before == before {
            self.kept_until = Instant::START;
        }
        let time = voted.unwrap_or(if machine.at < self.kept_until { before } else { own });
        if voted.is_some() && time != own {
            self.kept_until = machine.at.plus(KEPT_ALONE);
        }
        self.clocks = Some((own, time));
        let has_jumped = time.distance(before) > JUMP;
        let jump = if has_jumped { Some(self.note_jump(before, time, voted.is_some(), machine.at)) } else { None };
        if matches!(votes, Votes::Hosts(_)) && voted.is_some() {
            // The members have overruled the clock that this node started with. That clock is forgotten, so that a
            // later jump to it does not count as a return to the right time.
            self.left.clear();
        }
        (time, jump)
    }

    fn note_jump(&mut self, from: WallClock, to: WallClock, has_peers: bool, now: Instant) -> Jump {
        let earlier = self.left.iter().position(|left| left.distance(to) < SAME.min(left.distance(from)));
        match earlier {
            Some(index) => self.left.truncate(index),
            None if self.left.len() < LEFT_MAX => self.left.push(from),
            None => self.left = vec![from],
        }
        debug_assert!(self.left.len() <= LEFT_MAX);
        let windows_must_follow = earlier.is_some() || has_peers;
        let jump = Jump { is_return: earlier.is_some(), moves_back: to < from && windows_must_follow };
        let moves_back = jump.moves_back || self.jump.is_some_and(|(_, last)| last.moves_back);
        self.jump = Some((now, Jump { moves_back, ..jump }));
        jump
    }

    /// Returns the last jump once, as soon as no call still uses a time from before the jump.
    pub fn take_settled(&mut self, now: Instant) -> Option<Jump> {
        self.jump.take_if(|(at, _)| now.since(*at) >= SETTLED_AFTER).map(|(_, jump)| jump)
    }

    /// Whether the cluster's time is within `JUMP` of the median of `votes`, and the last jump has settled.
    ///
    /// Empty `Votes::Members` count as agreeing, and empty `Votes::Hosts` don't. Always true before the first reading.
    pub fn follows(&self, votes: &Votes) -> bool {
        self.clocks.is_none_or(|(own, time)| {
            let unvoted = matches!(votes, Votes::Members(_));
            self.jump.is_none() && vote(own, time, votes).map_or(unvoted, |voted| voted.distance(time) <= JUMP)
        })
    }

    /// Converts `now` from the cluster's time to the machine's own wall clock.
    pub fn machine_time(&self, now: Now) -> Now {
        self.clocks.map_or(now, |(own, _)| own.read(now.at))
    }

    /// By how many milliseconds the cluster's time is ahead of the machine's clock. The result is rounded to 20 ms, so
    /// that it rarely changes.
    pub fn correction_millis(&self) -> i64 {
        self.clocks.map_or(0, |(own, time)| time.ahead_of(own).saturating_add(10_000_000).div_euclid(20_000_000) * 20)
    }
}

/// Returns the median of the clocks. Of two middle clocks, the one closer to the previous time `before` wins. Returns
/// `own` instead if the median is within `AGREEING` of it, and `None` if `votes` is empty.
fn vote(own: WallClock, before: WallClock, votes: &Votes) -> Option<WallClock> {
    let (Votes::Members(others) | Votes::Hosts(others)) = votes;
    if others.is_empty() {
        return None;
    }
    let mut all = others.clone();
    if matches!(votes, Votes::Members(_)) {
        all.push(own);
    }
    all.sort_unstable();
    let middle = [all[(all.len() - 1) / 2], all[all.len() / 2]];
    let time = middle.into_iter().min_by_key(|clock| clock.distance(before))?;
    Some(if time.distance(own) <= AGREEING { own } else { time })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000_000;

    fn clock(hours: i64) -> WallClock {
        WallClock((1000 + hours) * HOUR)
    }

    /// Sets the clock at the given second. `own` and `peers` say by how many hours each wall clock is ahead.
    fn set(time: &mut Clock, second: u64, own: i64, peers: &[i64]) -> (i64, Option<Jump>) {
        let machine = clock(own).read(Instant::after_start(Nanos::from_secs(second)));
        let (time, jump) = time.set(machine, &Votes::Members(peers.iter().copied().map(clock).collect()));
        (time.ahead_of(clock(0)) / HOUR, jump)
    }

    #[test]
    fn one_wrong_clock_changes_nothing_among_two_nodes_or_more() {
        for (own, peers) in [(2, &[0][..]), (0, &[2]), (-2, &[0, 0]), (0, &[0, 2]), (2, &[0, 0, 0])] {
            let mut time = Clock::default();
            set(&mut time, 0, 0, &vec![0; peers.len()]);
            assert_eq!(set(&mut time, 1, own, peers), (0, None), "{own} {peers:?}");
        }
    }

    #[test]
    fn cluster_time_follows_the_majority_of_clocks_forward_and_back() {
        let mut time = Clock::default();
        set(&mut time, 0, 0, &[0, 0]);
        assert_eq!(set(&mut time, 1, 0, &[5, 5]), (5, Some(Jump { is_return: false, moves_back: false })));
        assert_eq!(set(&mut time, 2, 0, &[5, 0]), (0, Some(Jump { is_return: true, moves_back: true })));
    }

    #[test]
    fn an_outvoted_node_keeps_the_time_alone_until_its_clock_is_set_or_a_day_has_passed() {
        for (second, own, expected) in [(80_000, 2, 0), (90_000, 2, 2), (9, 7, 7)] {
            let mut time = Clock::default();
            set(&mut time, 0, 2, &[0, 0]);
            assert_eq!((set(&mut time, 1, 2, &[]).0, set(&mut time, second, own, &[]).0), (0, expected));
        }
    }

    #[test]
    fn a_joiner_waits_for_the_time_of_its_hosts() {
        let (mut time, hosts) = (Clock::default(), Votes::Hosts(vec![clock(0)]));
        set(&mut time, 0, 2, &[]);
        assert!(!time.follows(&Votes::Hosts(Vec::new())) && !time.follows(&hosts));
        assert_eq!(time.set(clock(2).read(Instant::START), &hosts).0, clock(0));
        assert!(!time.follows(&hosts) && time.take_settled(Instant::START).is_none());
        assert!(time.take_settled(Instant::after_start(SETTLED_AFTER)).is_some() && time.follows(&hosts));
    }
}
