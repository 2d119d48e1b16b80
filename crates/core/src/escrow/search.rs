//! The state of a node's search for tokens at its peers. `requests/borrow.rs` sends the messages.
//!
//! A search begins when this node's slice of a key runs short. It asks a batch of peers for pieces of their slices,
//! waits for the responses, and then asks a larger batch. It fails if all peers were asked and tokens are still
//! missing. A pause follows, during which no new search begins.
//!
//! Tokens are in transit while a piece is on its way between two nodes. No response includes them, so a search can
//! miss them.

use std::sync::Arc;

use super::demand::Losses;
use super::denial_class::CentralLevel;
use super::throttle::Throttle;
use crate::model::amount::Amount;
use crate::model::limit::{CONFIRM_WAIT_MAX, Rule};
use crate::model::time::{Instant, Nanos};

/// The pause after a search that found nothing. The pause doubles with each failed search, up to `PAUSE_MAX`.
const PAUSE_MIN: Nanos = Nanos::from_millis(5);
pub(super) const PAUSE_MAX: Nanos = Nanos::from_millis(320);
/// Tokens that are in transit between two nodes have usually arrived after this time.
const UNDER_WAY: Nanos = Nanos::from_millis(40);
/// How long after its pause a failed search's result (`Search::seen`) stays relevant. A search that begins later
/// discards that result.
const SEEN_FOR: Nanos = Nanos::SECOND;
/// The shortest round trip that is assumed.
const TRIP_MIN: Nanos = Nanos(100_000);
/// If the round trip is at least this long, a search asks many peers at once.
pub(super) const FAR: Nanos = Nanos::from_millis(4);
/// The number of peers that a search asks at once if the round trip is at least `FAR`.
const MANY: usize = 10;
/// How often a search may ask all peers again.
const REPEATS_MAX: u8 = 6;
/// A key's searches may be repeated once in this time on average, and [`STRAIN_MAX`] ahead of that. If they need more, the
/// key counts as empty. Otherwise one node could keep taking all refill from peers that have stopped searching.
const STRAIN_OF_REPEAT: Nanos = Nanos::from_millis(100);
const STRAIN_MAX: Nanos = Nanos::from_millis(1500);

/// A search for tokens of one key. It asks one peer, then twice as many each time, until there are enough tokens or all
/// peers were asked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Search {
    /// The key's rule when the running search was requested, or else the last one.
    rule: Option<Arc<Rule>>,
    /// When the search was requested, or else when all peers had last responded. A request's wait begins no earlier than
    /// the search that it requests, so it lasts until `bounded` may overdraw.
    began: Instant,
    /// When the last batch of peers was asked.
    asked_at: Instant,
    /// Peers asked so far; 0 if no search is running.
    asked: u16,
    /// The number of responses that the search waits for before it asks further peers.
    open: u16,
    /// When the responses in `open` become overdue, so that the search may go on without them.
    overdue: Instant,
    /// The number of missing responses that the search has stopped waiting for, including those of earlier searches.
    /// The search still waits for them before it fails.
    late: u16,
    /// How many peers could be asked when the last ones were chosen.
    available: u16,
    /// How many peers earlier searches have asked in total. The next search begins with the following peer, so the
    /// peers are asked in rotation.
    turn: u16,
    /// Whether the search is queued for the `Searcher`: either to begin, or to go on without overdue responses.
    is_due: bool,
    /// Whether the search has so far asked only the peers that are most likely to have the tokens. A search under a
    /// small limit begins that way, see `portion.rs`.
    is_narrow: bool,
    /// Whether the search has found any tokens.
    found: bool,
    /// The tokens that the largest waiting request needs.
    need: Amount,
    /// The tokens that the other waiting requests need, as of the last request.
    backlog: Amount,
    /// How often the search has asked all peers again, because tokens were in transit or a peer came back.
    repeats: u8,
    /// Each repetition moves this instant further into the future, see [`STRAIN_OF_REPEAT`].
    strained_until: Instant,
    /// The tokens that the asked peers still hold, according to their responses.
    left: Amount,
    /// The tokens that all nodes held when the last search failed. Tokens in transit are not included.
    seen: Option<Amount>,
    /// The larger of the totals that the last two failed searches have seen. One search misses the tokens in transit,
    /// but these have arrived by the next. `Amount::AMPLE` if either total is unknown.
    held: Amount,
    /// The tokens that the responding peers held when the last search failed.
    held_by_peers: Amount,
    /// When a search for a request last failed.
    failed: Option<Instant>,
    /// The earliest time of the next search.
    next: Instant,
    /// Whether the last search ended during a recount, when some tokens were in no slice.
    is_incomplete: bool,
    /// Whether the last search ended without the response of some member.
    is_unanswered: bool,
    /// Whether the last search ended while a request still lacked tokens. If so, requests that lack tokens are denied
    /// at once until `next`.
    lacked: bool,
    pause: Nanos,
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

    /// The tokens that the peers still hold, according to their responses in this round.
    pub(crate) const fn left(&self) -> Amount {
        self.left
    }

    /// The most tokens that all nodes together held in the last two failed searches. `Amount::AMPLE` if either search
    /// could not tell.
    #[must_use]
    pub const fn held(&self) -> Amount {
        self.held
    }

    /// The tokens that the responding peers held in the last failed search.
    #[must_use]
    pub const fn held_by_peers(&self) -> Amount {
        self.held_by_peers
    }

    /// The earliest time of the next search.
    #[must_use]
    pub const fn next(&self) -> Instant {
        self.next
    }

    /// Whether the key has not run out of tokens here for as long as its limit takes to refill, and for at least a second.
    /// It runs out when a search for a request fails, or when a request is denied because a search would have failed.
    /// Too many repeated searches count as well.
    #[must_use]
    pub fn is_calm(&self, rule: &Rule, now: Instant) -> bool {
        let failed = self.failed.max(self.throttle.map(|throttle| throttle.denied_at()));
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
    pub const fn has_repeated(&self) -> bool {
        self.repeats > 0
    }

    /// Whether the last search ended during a recount, when some tokens were in no slice.
    #[must_use]
    pub const fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Whether the last search ended without the response of some member. That member may have the tokens.
    #[must_use]
    pub const fn is_unanswered(&self) -> bool {
        self.is_unanswered
    }

    /// Notes that the search which has just ended lacks the response of some member.
    pub const fn note_unanswered(&mut self) {
        self.is_unanswered = true;
    }

    /// When the running search began, or else the last one.
    #[must_use]
    pub const fn began(&self) -> Instant {
        self.began
    }

    /// For how long the search has run. `None` unless it waits for a response.
    #[must_use]
    pub fn waited(&self, now: Instant) -> Option<Nanos> {
        (self.open > 0).then(|| now.since(self.began))
    }

    /// For how long the peers that were asked last have owed a response. `None` if none does.
    #[must_use]
    pub fn unanswered_for(&self, now: Instant) -> Option<Nanos> {
        (self.open > 0).then(|| now.since(self.asked_at))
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

    /// Adds a request that needs `need` tokens under `rule`. Returns whether a new search has to begin.
    pub fn request(&mut self, need: Amount, rule: Arc<Rule>, now: Instant) -> bool {
        let must_begin = self.is_idle();
        if must_begin {
            self.rule = Some(rule);
            self.began = now;
            self.is_due = true;
        }
        self.need = self.need.max(need);
        must_begin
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

    /// Returns whether the awaited responses are overdue, so that the search has to go on without them. Returns true at
    /// most once for each batch of peers.
    pub fn take_overdue(&mut self, now: Instant) -> bool {
        let is_overdue = self.open > 0 && now >= self.overdue && !self.is_due;
        if is_overdue {
            self.overdue = Instant::NEVER;
            self.is_due = true;
        }
        is_overdue
    }

    /// Stops waiting for the missing responses. Returns false if the search waits for none.
    pub const fn skip_responses(&mut self) -> bool {
        let open = std::mem::replace(&mut self.open, 0);
        self.late = self.late.saturating_add(open);
        self.is_due = false;
        open > 0
    }

    /// Whether responses are missing that the search has stopped waiting for.
    #[must_use]
    pub const fn has_late_responses(&self) -> bool {
        self.late > 0
    }

    /// Resumes waiting for the responses that the search had skipped, because no other peer is left to ask.
    pub const fn await_late_responses(&mut self) {
        self.open = self.late;
        self.late = 0;
        self.overdue = Instant::NEVER;
    }

    /// Gives up all missing responses, because they may never come.
    pub const fn abandon_responses(&mut self) {
        self.open = 0;
        self.late = 0;
    }

    /// Notes that a batch of `peers` peers has been asked, whose responses become overdue after `timeout`.
    /// `is_narrow` says that the batch has only the peers that are most likely to have the tokens.
    pub fn note_asked(&mut self, peers: usize, is_narrow: bool, timeout: Nanos, now: Instant) {
        let batch = u16::try_from(peers).unwrap_or(u16::MAX);
        self.asked_at = now;
        self.overdue = now.plus(timeout);
        self.asked = self.asked.saturating_add(batch);
        self.open = batch;
        self.is_narrow = is_narrow && batch > 0;
    }

    /// Takes in the response of a peer that still holds `left` tokens. `is_useful` says whether it has brought a useful
    /// piece, and `level` is the tokens in this node's slice now.
    ///
    /// Returns whether the search can stop waiting, because the whole batch has responded or because `level` is enough
    /// for the waiting requests. Returns false for a late response that the search no longer waits for.
    pub fn handle_response(&mut self, is_useful: bool, left: Amount, level: Amount) -> bool {
        if self.open == 0 {
            self.late = self.late.saturating_sub(1);
            return false;
        }
        self.open -= 1;
        self.found |= is_useful;
        self.left += left;
        let has_enough = self.found && self.need > Amount::ZERO && level.covers(self.need);
        self.open == 0 || has_enough
    }

    /// Returns whether `level`, the tokens in this node's slice, covers the need. If so, the need drops to zero. A search
    /// for which no request waits must have brought a useful piece.
    ///
    /// If not, and only the most likely peers were asked, the search starts over with all peers.
    pub fn has_succeeded(&mut self, level: Amount) -> bool {
        let may_succeed = self.found || self.need > Amount::ZERO;
        let has_succeeded = may_succeed && level.covers(self.need);
        if has_succeeded {
            self.need = Amount::ZERO;
            self.seen = None;
        } else if self.is_narrow {
            self.is_narrow = false;
            self.start_over();
        }
        has_succeeded
    }

    /// Starts another round if all `peers` have responded, unless the search has had too many rounds.
    pub fn repeat_if_done(&mut self, peers: usize, trip: Nanos, now: Instant) {
        // requests should learn the result, and not run out of time
        let ends_in_time = !self.has_repeated() || trip.times(u64::from(self.repeats) + 2) < CONFIRM_WAIT_MAX;
        let is_done = self.asked() >= peers && !self.has_late_responses();
        if is_done && ends_in_time && self.repeat() {
            self.start_over();
            self.began = now;
            self.strained_until = self.strained_until.max(now).plus(STRAIN_OF_REPEAT);
        }
    }

    /// Notes how many `peers` can be asked now. `are_all` says whether these are all other members.
    ///
    /// If a silent peer has come back and all members can be asked, the search starts over. It remembers only how many
    /// peers it has asked and not which, so it could otherwise skip that peer.
    pub fn note_available(&mut self, peers: usize, are_all: bool) {
        let before = std::mem::replace(&mut self.available, u16::try_from(peers).unwrap_or(u16::MAX));
        let has_peer_returned = self.asked > 0 && self.available > before;
        if are_all && has_peer_returned && self.repeat() {
            self.start_over();
        }
    }

    /// How many peers the earlier searches have asked. This search begins with the peer that follows them.
    #[must_use]
    pub const fn turn(&self) -> usize {
        self.turn as usize
    }

    /// How many peers this search has asked since it began, or since it last started over.
    #[must_use]
    pub const fn asked(&self) -> usize {
        self.asked as usize
    }

    /// Notes that the search has asked all peers without success, and adds up the tokens that all nodes hold.
    ///
    /// `level` is what this node's slice holds, or `None` if some members could not be asked. Returns the sum, if it is
    /// known and a request still lacks tokens.
    pub fn note_failure(&mut self, level: Option<Amount>, now: Instant) -> Option<Amount> {
        if self.need > Amount::ZERO {
            self.failed = Some(now);
        }
        self.held_by_peers = self.left;

        let seen = level.map_or(Amount::AMPLE, |level| level + self.left);
        self.held = self.seen.replace(seen).map_or(Amount::AMPLE, |before| before.max(seen));
        let lacks_tokens = level.is_some_and(|level| self.need > level.max(Amount::ZERO));
        lacks_tokens.then_some(seen)
    }

    /// Whether no search is running or requested.
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        self.asked == 0 && !self.is_due
    }

    /// Whether the last search has ended without enough tokens for a request, and the pause after it is still running.
    #[must_use]
    pub fn is_over(&self, now: Instant) -> bool {
        self.is_idle() && self.lacked && now < self.next
    }

    /// Lengthens `wait`, an estimate of the time until all nodes together hold `need` tokens, if the last failed search
    /// has found fewer tokens than that estimate assumes.
    ///
    /// `refill` returns the time in which a number of tokens is refilled.
    #[must_use]
    pub fn correct(&self, wait: Nanos, need: Amount, now: Instant, refill: impl Fn(Amount) -> Nanos) -> Nanos {
        if !self.is_over(now) {
            return wait;
        }
        let passed = now.since(self.next.minus(self.pause));
        let lacks = |held: Amount| if held < need { refill(need - held).since(passed) } else { Nanos::ZERO };
        // The last search alone may have missed tokens in transit, which arrive soon. So its result adds at most
        // `UNDER_WAY` to the wait.
        let seen = lacks(self.seen.unwrap_or(Amount::AMPLE)).min(wait.plus(UNDER_WAY));
        wait.max(lacks(self.held)).max(seen)
    }

    /// Whether this node, which holds `level`, lacks tokens itself.
    ///
    /// It does if a running or requested search needs more than `level`. It also does if it holds less than one token
    /// during the pause after a search that has found nothing for a request.
    #[must_use]
    pub fn is_short(&self, level: Amount, now: Instant) -> bool {
        // after a failed search the node lacks tokens, unless some have arrived since
        let has_none = self.is_over(now) && self.pause > Nanos::ZERO && level < Amount::TOKEN;
        let needs_more = !self.is_idle() && self.need > level;
        needs_more || has_none
    }

    /// Whether a search may begin now.
    #[must_use]
    pub fn may_begin(&self, now: Instant) -> bool {
        self.is_idle() && now >= self.next
    }

    /// How many more of the `peers` to ask now, if a round trip takes `trip`.
    ///
    /// The search asks at least `least` peers, because fewer could not hold the missing tokens. With long round trips
    /// it asks many at once, because waiting costs more than messages do. It does not ask all peers of a large cluster
    /// at once, because most tokens would then be in transit.
    #[must_use]
    pub fn batch(&self, peers: usize, trip: Nanos, least: usize) -> usize {
        let left = peers.saturating_sub(usize::from(self.asked));
        let more = if trip >= FAR { MANY } else { 1 };
        left.min(least.max(usize::from(self.asked) + more))
    }

    /// Counts a repetition, and returns whether the search may ask all peers once more.
    const fn repeat(&mut self) -> bool {
        self.repeats = self.repeats.saturating_add(1);
        self.repeats <= REPEATS_MAX
    }

    /// Forgets which peers were asked, and what they hold.
    const fn start_over(&mut self) {
        self.asked = 0;
        self.left = Amount::ZERO;
    }

    /// Begins the search that was requested.
    pub fn begin(&mut self, now: Instant) {
        self.is_due = false;
        // forget the total that the last failed search has seen, if it is too old to be compared with this search's
        if now.since(self.next) >= SEEN_FOR {
            self.seen = None;
        }
    }

    /// Forgets what earlier searches have found, so that the next one may begin at once.
    pub fn forget_results(&mut self) {
        self.next = Instant::START;
        self.pause = Nanos::ZERO;
        self.seen = None;
        self.lacked = false;
        self.is_incomplete = false;
        self.late = 0;
        self.throttle = None;
        self.central = None;
    }

    /// Ends the search, and sets when the next one may begin.
    ///
    /// After a search that has found tokens, the next may begin after one round `trip`. Otherwise the pause doubles
    /// with each search that leaves a request without tokens, up to `longest`.
    pub fn end(&mut self, now: Instant, trip: Nanos, longest: Nanos, is_recounting: bool) {
        self.is_incomplete = is_recounting;
        self.is_unanswered = false;
        self.left = Amount::ZERO;
        self.is_narrow = false;
        self.repeats = 0;
        self.lacked = self.need > Amount::ZERO;
        self.pause = if self.found {
            Nanos::ZERO
        } else if self.lacked {
            self.pause.times(2).clamp(PAUSE_MIN, longest.max(PAUSE_MIN))
        } else {
            self.pause.max(PAUSE_MIN)
        };
        // `next` must lie after `now`, or a node without peers to ask would search forever
        self.next = now.plus(if self.found { trip.max(TRIP_MIN) } else { self.pause });
        self.turn = self.turn.wrapping_add(self.asked);
        self.late = self.late.saturating_add(self.open);
        self.asked = 0;
        self.open = 0;
        self.need = Amount::ZERO;
        self.backlog = Amount::ZERO;
        self.found = false;
    }
}

#[cfg(test)]
mod tests;
