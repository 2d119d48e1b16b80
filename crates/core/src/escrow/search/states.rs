//! The states of a search, and the steps between them.
//!
//! ```text
//!       request             resume            advance: Succeed, Fail
//! Idle --------> Requested --------> Running -----------------------> Idle
//!                                    |     ^
//!                 advance: Ask, Wait |     | handle_response, or request and resume once the responses are overdue
//!                                    v     |
//!                                  (the peers)
//! ```

use std::sync::Arc;

use super::{Ending, FAR, STRAIN_OF_REPEAT, Search};
use crate::model::amount::Amount;
use crate::model::limit::{CONFIRM_WAIT_MAX, Rule};
use crate::model::time::{Instant, Nanos};

/// The number of peers that a search asks at once if the round trip is at least `FAR`.
const MANY: usize = 10;
/// How often a search may ask all peers again.
const REPEATS_MAX: u8 = 6;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum State {
    #[default]
    Idle,
    /// The key is queued for the `Searcher`, which will begin the search.
    Requested,
    Running(Progress),
}

/// Whom a running search has asked last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Asked {
    /// The search has only just begun.
    #[default]
    Nobody,
    /// The peers that are most likely to have the tokens. A search under a small limit begins that way, see `portion.rs`.
    Likely,
    /// The next of all peers.
    Next,
}

/// How far a running search has come.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Progress {
    last: Asked,
    /// When the last batch of peers was asked.
    pub asked_at: Instant,
    /// The number of peers that were asked in this round.
    pub asked: u16,
    /// The tokens that these peers still hold, according to their responses.
    left: Amount,
    /// The number of responses that the search waits for before it asks further peers. 0 only within a step.
    open: u16,
    /// When these responses become overdue, so that the search may go on without them.
    overdue: Instant,
    /// Whether the key is queued for the `Searcher`, because responses were overdue.
    is_queued: bool,
    /// Whether the search has found any tokens.
    found: bool,
    /// How often the search has asked all peers again, because tokens were in transit or a peer came back.
    pub repeats: u8,
}

impl Progress {
    /// Begins another round, unless the search has had too many. Returns whether it does.
    const fn repeat(&mut self) -> bool {
        self.repeats = self.repeats.saturating_add(1);
        let may_repeat = self.repeats <= REPEATS_MAX;
        if may_repeat {
            self.start_over();
        }
        may_repeat
    }

    const fn start_over(&mut self) {
        self.asked = 0;
        self.left = Amount::ZERO;
    }

    /// Stops waiting for the open responses, and adds them to the `late` ones.
    const fn skip_responses(&mut self, late: &mut u16) {
        *late = late.saturating_add(self.open);
        self.open = 0;
        self.is_queued = false;
    }
}

/// What decides the next step of a search.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// The tokens in this node's slice.
    pub level: Amount,
    /// Whether the search must go on for more share, even if it has found enough tokens.
    pub lacks_share: bool,
    /// The key's level, if it is reliable enough to ask all peers again for.
    pub total: Option<Amount>,
    /// Whether `total` may be too low, so that the responses count too.
    pub may_lag: bool,
    /// The number of peers that can be asked.
    pub partners: usize,
    /// Whether these peers and this node hold all tokens.
    pub reaches_all: bool,
    /// The longest round trip to these peers.
    pub trip: Nanos,
}

/// What the `Searcher` has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask the next [batch](Search::batch) of peers, and call [`Search::note_asked`].
    Ask,
    /// Nothing. No peer is left to ask, so the search waits for the responses that it has skipped.
    Wait,
    /// Call [`Search::end`].
    Succeed,
    /// Call [`Search::note_failure`] and [`Search::end`].
    Fail,
}

impl Search {
    /// Adds a request that needs `need` tokens under `rule`.
    ///
    /// Returns whether the key has to be queued for the `Searcher`: to begin a search, or because responses are overdue.
    pub fn request(&mut self, need: Amount, rule: Arc<Rule>, now: Instant) -> bool {
        self.need = self.need.max(need);

        match &mut self.state {
            State::Idle => {
                self.rule = Some(rule);
                self.began = now;
                self.state = State::Requested;
                true
            }
            State::Running(progress) if now >= progress.overdue && !progress.is_queued => {
                progress.overdue = Instant::NEVER;
                progress.is_queued = true;
                true
            }
            State::Requested | State::Running(_) => false,
        }
    }

    /// Takes up the search of a queued key. A running search stops waiting for its responses, and any other begins.
    /// Returns whether it has begun.
    pub fn resume(&mut self, now: Instant) -> bool {
        if let State::Running(progress) = &mut self.state {
            progress.skip_responses(&mut self.late);
            return false;
        }

        self.outcome.forget_old_total(now);
        self.state = State::Running(Progress::default());
        true
    }

    /// Moves a running search on, once it waits for no response or has enough tokens.
    pub fn advance(&mut self, situation: &Situation, now: Instant) -> Next {
        let State::Running(progress) = &mut self.state else { return Next::Wait };

        // a search for which no request waits must have brought a useful piece
        let may_succeed = progress.last != Asked::Nobody && (progress.found || self.need > Amount::ZERO);
        if may_succeed && situation.level.covers(self.need) {
            self.need = Amount::ZERO;
            self.outcome.seen = None;
            if !situation.lacks_share {
                return Next::Succeed;
            }
            progress.skip_responses(&mut self.late);
        } else if progress.last == Asked::Likely {
            progress.last = Asked::Next;
            progress.start_over();
        }

        // The search remembers only how many peers it has asked and not which, so it could skip one that has come back.
        let before = std::mem::replace(&mut self.available, situation.partners.try_into().unwrap_or(u16::MAX));
        let has_missed = has_missed(self.need, progress.left, situation);
        if situation.reaches_all && progress.asked > 0 && self.available > before {
            progress.repeat();
        }

        let has_asked_all = |progress: &Progress| usize::from(progress.asked) >= situation.partners;
        let is_round_over = has_asked_all(progress) && self.late == 0;
        if has_missed && is_round_over && has_time_to_repeat(progress.repeats, situation) && progress.repeat() {
            self.began = now;
            self.strained_until = self.strained_until.max(now).plus(STRAIN_OF_REPEAT);
        }

        if !has_asked_all(progress) {
            Next::Ask
        } else if self.late > 0 && situation.partners > 0 {
            progress.open = std::mem::take(&mut self.late);
            progress.overdue = Instant::NEVER;
            Next::Wait
        } else {
            Next::Fail
        }
    }

    /// How many more of the `peers` to ask now, if a round trip takes `trip`.
    ///
    /// The search asks at least `least` peers, because fewer could not hold the missing tokens. With long round trips
    /// it asks many at once, because waiting costs more than messages do. It does not ask all peers of a large cluster
    /// at once, because most tokens would then be in transit.
    #[must_use]
    pub fn batch(&self, peers: usize, trip: Nanos, least: usize) -> usize {
        let left = peers.saturating_sub(self.asked());
        let more = if trip >= FAR { MANY } else { 1 };
        left.min(least.max(self.asked() + more))
    }

    /// Notes that a batch of `peers` peers has been asked, whose responses become overdue after `timeout`.
    pub fn note_asked(&mut self, peers: usize, whom: Asked, timeout: Nanos, now: Instant) {
        let State::Running(progress) = &mut self.state else { return };

        progress.last = whom;
        progress.asked_at = now;
        progress.overdue = now.plus(timeout);
        progress.open = peers.try_into().unwrap_or(u16::MAX);
        progress.asked = progress.asked.saturating_add(progress.open);
    }

    /// Takes in the response of a peer that still holds `left` tokens. `is_useful` says whether it has brought a useful
    /// piece, and `level` is the tokens in this node's slice now.
    ///
    /// Returns whether the search has to [advance](Self::advance), because the whole batch has responded or because
    /// `level` is enough for the waiting requests.
    pub fn handle_response(&mut self, is_useful: bool, left: Amount, level: Amount) -> bool {
        let State::Running(progress) = &mut self.state else {
            self.late = self.late.saturating_sub(1);
            return false;
        };

        progress.open = progress.open.saturating_sub(1);
        progress.found |= is_useful;
        progress.left += left;

        let has_enough = progress.found && self.need > Amount::ZERO && level.covers(self.need);
        progress.open == 0 || has_enough
    }

    /// Notes that the search has asked all peers without success, and adds up the tokens that all nodes hold.
    ///
    /// `level` is what this node's slice holds, or `None` if some members could not be asked. Returns the sum, if it is
    /// known and a request still lacks tokens.
    pub fn note_failure(&mut self, level: Option<Amount>, now: Instant) -> Option<Amount> {
        if self.need > Amount::ZERO {
            self.outcome.failed = Some(now);
        }

        let left = self.progress().map_or(Amount::ZERO, |progress| progress.left);
        let seen = level.map_or(Amount::AMPLE, |level| level + left);
        self.outcome.held_by_peers = left;
        self.outcome.note_total(seen);

        let lacks_tokens = level.is_some_and(|level| self.need > level.max(Amount::ZERO));
        lacks_tokens.then_some(seen)
    }

    /// Ends a running search. If its key is still queued, another one follows.
    pub fn end(&mut self, ending: Ending, now: Instant) {
        let State::Running(progress) = &self.state else { return };

        self.outcome.note_end(progress.found, self.need > Amount::ZERO, ending, now);
        self.turn = self.turn.wrapping_add(progress.asked);
        self.late = self.late.saturating_add(progress.open);
        self.need = Amount::ZERO;
        self.backlog = Amount::ZERO;
        self.state = if progress.is_queued { State::Requested } else { State::Idle };
    }

    /// Like [`Self::end`], but gives up all missing responses, because they may never come.
    pub fn abandon(&mut self, ending: Ending, now: Instant) {
        self.end(ending, now);
        self.late = 0;
    }
}

/// Whether the key still has the tokens that a request needs, although the peers that hold `left` have not given them. They
/// were in transit or held back, or the search has asked for too few.
fn has_missed(need: Amount, left: Amount, situation: &Situation) -> bool {
    let known = situation.total.map(|total| if situation.may_lag { total.max(situation.level + left) } else { total });
    need > Amount::ZERO && known.is_some_and(|known| known.covers(need))
}

/// Whether a search with that many `repeats` may have another round.
///
/// Unless all members can be asked, the tokens may be out of reach, so one more round has to do. And requests should learn
/// the result before they run out of time.
fn has_time_to_repeat(repeats: u8, situation: &Situation) -> bool {
    repeats == 0 || situation.reaches_all && situation.trip.times(u64::from(repeats) + 2) < CONFIRM_WAIT_MAX
}
