//! The state of a node's search for tokens at its peers. `requests/borrow.rs` sends the messages.
//!
//! A search begins when this node's slice of a key runs short. It asks a batch of peers for pieces of their slices,
//! waits for the responses, and then asks a larger batch. It fails if all peers were asked and tokens are still
//! missing. A pause follows, during which no new search begins.
//!
//! Tokens are in transit while a piece is on its way between two nodes. No response includes them, so a search can
//! miss them.
//!
//! `search/states.rs` has the steps of a search, and `search/outcome.rs` what remains of it afterwards.

mod outcome;
mod states;

use std::sync::Arc;

pub(super) use self::outcome::PAUSE_MAX;
pub use self::outcome::{Ending, Outcome};
pub use self::states::{Asked, Next, Situation};
use self::states::{Progress, State};
use super::demand::Losses;
use super::denial_class::CentralLevel;
use super::throttle::Throttle;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos};

/// If the round trip is at least this long, a search asks many peers at once.
pub(super) const FAR: Nanos = Nanos::from_millis(4);
/// A key's searches may be repeated once in this time on average, and [`STRAIN_MAX`] ahead of that. If they need more, the
/// key counts as empty. Otherwise one node could keep taking all refill from peers that have stopped searching.
const STRAIN_OF_REPEAT: Nanos = Nanos::from_millis(100);
const STRAIN_MAX: Nanos = Nanos::from_millis(1500);

/// A search for tokens of one key. It asks one peer, then twice as many each time, until there are enough tokens or all
/// peers were asked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Search {
    state: State,
    /// The key's rule when the running search was requested, or else the last one.
    rule: Option<Arc<Rule>>,
    /// When the search was requested, or else when all peers had last responded. A request's wait begins no earlier than
    /// the search that it requests, so it lasts until `bounded` may overdraw.
    began: Instant,
    /// The number of missing responses that the search has stopped waiting for, including those of earlier searches.
    /// The search still waits for them before it fails.
    late: u16,
    /// How many peers could be asked when the last ones were chosen.
    available: u16,
    /// How many peers earlier searches have asked in total. The next search begins with the following peer, so the
    /// peers are asked in rotation.
    turn: u16,
    /// The tokens that the largest waiting request needs.
    need: Amount,
    /// The tokens that the other waiting requests need, as of the last request.
    backlog: Amount,
    /// Each repetition moves this instant further into the future, see [`STRAIN_OF_REPEAT`].
    strained_until: Instant,
    outcome: Outcome,
    /// The estimate of what all slices of a bucket hold, if a search has found too few tokens in them.
    throttle: Option<Throttle>,
    /// What a central bucket would hold, if this node has denied requests.
    central: Option<CentralLevel>,
    losses: Losses,
}

impl Search {
    /// The tokens that the largest waiting request needs.
    #[must_use]
    pub const fn need(&self) -> Amount {
        self.need
    }

    /// What the last searches have found.
    #[must_use]
    pub const fn outcome(&self) -> &Outcome {
        &self.outcome
    }

    const fn progress(&self) -> Option<&Progress> {
        match &self.state {
            State::Running(progress) => Some(progress),
            State::Idle | State::Requested => None,
        }
    }

    /// Whether the key has not run out of tokens here for as long as its limit takes to refill, and for at least a second.
    /// It runs out when a search for a request fails, or when a request is denied because a search would have failed.
    /// Too many repeated searches count as well.
    #[must_use]
    pub fn is_calm(&self, rule: &Rule, now: Instant) -> bool {
        let failed = self.outcome.failed.max(self.throttle.map(|throttle| throttle.denied_at()));
        let has_failed = failed.is_some_and(|at| now.since(at) < rule.window().max(Nanos::SECOND));
        !has_failed && self.strained_until.since(now) < STRAIN_MAX
    }

    /// The estimate of the tokens in all slices, which the last failed search has begun. `None` unless the key is a
    /// bucket that has been empty.
    pub(crate) const fn throttle(&self) -> Option<&Throttle> {
        self.throttle.as_ref()
    }

    pub(crate) const fn throttle_mut(&mut self) -> &mut Option<Throttle> {
        &mut self.throttle
    }

    pub(crate) const fn central(&self) -> Option<CentralLevel> {
        self.central
    }

    pub(crate) const fn set_central(&mut self, central: CentralLevel) {
        self.central = Some(central);
    }

    pub(crate) const fn losses_mut(&mut self) -> &mut Losses {
        &mut self.losses
    }

    /// Subtracts a peer's grant from the estimates. A negative `amount` is a refund, by a peer or by this node.
    pub(crate) fn note_count(&mut self, amount: Amount, rule: &Rule, now: Instant) {
        if let Some(central) = &mut self.central {
            central.note_count(amount);
        }
        if let Some(throttle) = &mut self.throttle {
            throttle.note_count(amount);
            if amount > Amount::ZERO {
                throttle.extend_pause(rule, now);
            }
        }
    }

    /// Whether the search has asked all peers more than once.
    #[must_use]
    pub fn has_repeated(&self) -> bool {
        self.progress().is_some_and(|progress| progress.repeats > 0)
    }

    /// When the running search began, or else the last one.
    #[must_use]
    pub const fn began(&self) -> Instant {
        self.began
    }

    /// For how long the search has run. `None` unless it waits for a response.
    #[must_use]
    pub fn waited(&self, now: Instant) -> Option<Nanos> {
        self.progress().map(|_| now.since(self.began))
    }

    /// For how long the peers that were asked last have owed a response. `None` if none does.
    #[must_use]
    pub fn unanswered_for(&self, now: Instant) -> Option<Nanos> {
        self.progress().map(|progress| now.since(progress.asked_at))
    }

    /// The key's rule when the search was requested. `None` if no search is running or requested.
    #[must_use]
    pub fn running_rule(&self) -> Option<&Arc<Rule>> {
        self.rule.as_ref().filter(|_| !self.is_idle())
    }

    /// Whether peers that had no tokens for the last search have none under `rule` either.
    #[must_use]
    pub fn holds_for(&self, rule: &Rule) -> bool {
        self.rule.as_ref().is_none_or(|own| own.has_same_parts(rule) && rule.capacity() <= own.capacity())
    }

    /// The tokens that all waiting requests need together. The search asks for these, but succeeds with [`Self::need`].
    #[must_use]
    pub fn total_need(&self) -> Amount {
        self.need + self.backlog
    }

    /// Notes how many `tokens` the requests wait for, apart from the one that was just added.
    pub const fn set_backlog(&mut self, tokens: Amount) {
        self.backlog = tokens;
    }

    /// Notes that a request for `need` tokens has been granted. If it was the largest waiting request, the search's
    /// need drops to zero. Smaller requests that still wait add their need again when they are retried.
    pub fn note_granted(&mut self, need: Amount) {
        if need >= self.need {
            self.need = Amount::ZERO;
        }
    }

    /// How many peers the earlier searches have asked. This search begins with the peer that follows them.
    #[must_use]
    pub const fn turn(&self) -> usize {
        self.turn as usize
    }

    /// How many peers this search has asked since it began, or since it last started over.
    #[must_use]
    pub fn asked(&self) -> usize {
        self.progress().map_or(0, |progress| progress.asked.into())
    }

    /// Whether no search is running or requested.
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Whether the last search has ended without enough tokens for a request, and the pause after it is still running.
    #[must_use]
    pub fn is_over(&self, now: Instant) -> bool {
        self.is_idle() && self.outcome.lacked && now < self.outcome.next
    }

    /// Whether this node, which holds `level`, lacks tokens itself.
    ///
    /// It does if a running or requested search needs more than `level`. It also does if it holds less than one token
    /// during the pause after a search that has found nothing for a request.
    #[must_use]
    pub fn is_short(&self, level: Amount, now: Instant) -> bool {
        // after a failed search the node lacks tokens, unless some have arrived since
        let has_none = self.is_over(now) && self.outcome.pause > Nanos::ZERO && level < Amount::TOKEN;
        let needs_more = !self.is_idle() && self.need > level;
        needs_more || has_none
    }

    /// Whether a search may begin now.
    #[must_use]
    pub fn may_begin(&self, now: Instant) -> bool {
        self.is_idle() && now >= self.outcome.next
    }

    /// Forgets what earlier searches have found, so that the next one may begin at once.
    pub fn forget_results(&mut self) {
        self.outcome.forget();
        self.late = 0;
        self.throttle = None;
        self.central = None;
    }
}

#[cfg(test)]
mod tests;
