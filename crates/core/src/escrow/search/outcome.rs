//! What a key's last searches have found, and when the next one may begin.

use crate::model::amount::Amount;
use crate::model::time::{Instant, Nanos};

/// The pause after a search that found nothing. The pause doubles with each failed search, up to `PAUSE_MAX`.
pub(super) const PAUSE_MIN: Nanos = Nanos::from_millis(5);
pub const PAUSE_MAX: Nanos = Nanos::from_millis(320);
/// Tokens that are in transit between two nodes have usually arrived after this time.
const UNDER_WAY: Nanos = Nanos::from_millis(40);
/// How long after its pause a failed search's total stays relevant.
const SEEN_FOR: Nanos = Nanos::SECOND;
/// The shortest round trip that is assumed.
const TRIP_MIN: Nanos = Nanos(100_000);

/// The state of the cluster at the end of a search.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// The longest round trip to the peers.
    pub trip: Nanos,
    /// The longest pause before the next search.
    pub longest_pause: Nanos,
    /// See [`Outcome::is_incomplete`].
    pub is_incomplete: bool,
    /// See [`Outcome::is_unanswered`].
    pub is_unanswered: bool,
}

/// The results of the searches that have ended.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The larger of the totals that the last two failed searches have seen. One search misses the tokens in transit,
    /// but these have arrived by the next. `Amount::AMPLE` if either total is unknown.
    pub held: Amount,
    /// The tokens that the responding peers held when the last search failed.
    pub held_by_peers: Amount,
    /// The earliest time of the next search.
    pub next: Instant,
    /// Whether the last search ended during a recount, when some tokens were in no slice.
    pub is_incomplete: bool,
    /// Whether the last search ended without the response of some member. That member may have the tokens.
    pub is_unanswered: bool,
    /// The tokens that all nodes held when the last search failed. Tokens in transit are not included.
    pub(super) seen: Option<Amount>,
    /// When a search for a request last failed.
    pub(super) failed: Option<Instant>,
    /// Whether the last search ended while a request still lacked tokens. If so, requests that lack tokens are denied
    /// at once until `next`.
    pub(super) lacked: bool,
    pub(super) pause: Nanos,
}

impl Outcome {
    /// Forgets the total that the last failed search has seen, if it is too old to be compared with a new one.
    pub(super) fn forget_old_total(&mut self, now: Instant) {
        if now.since(self.next) >= SEEN_FOR {
            self.seen = None;
        }
    }

    /// Notes the total that a failed search has `seen`.
    pub(super) fn note_total(&mut self, seen: Amount) {
        self.held = self.seen.replace(seen).map_or(Amount::AMPLE, |before| before.max(seen));
    }

    /// Notes the end of a search, and sets when the next one may begin.
    ///
    /// If the search has `found` tokens, the next may begin after one round trip. Otherwise the pause doubles with each
    /// search after which a request `lacks` tokens.
    pub(super) fn note_end(&mut self, found: bool, lacks: bool, ending: Ending, now: Instant) {
        self.is_incomplete = ending.is_incomplete;
        self.is_unanswered = ending.is_unanswered;
        self.lacked = lacks;

        self.pause = if found {
            Nanos::ZERO
        } else if lacks {
            self.pause.times(2).clamp(PAUSE_MIN, ending.longest_pause.max(PAUSE_MIN))
        } else {
            self.pause.max(PAUSE_MIN)
        };
        // `next` must lie after `now`, or a node without peers to ask would search forever
        self.next = now.plus(if found { ending.trip.max(TRIP_MIN) } else { self.pause });
    }

    /// Lets the next search begin at once.
    pub(super) fn forget(&mut self) {
        self.next = Instant::START;
        self.pause = Nanos::ZERO;
        self.seen = None;
        self.lacked = false;
        self.is_incomplete = false;
    }

    /// Lengthens `wait`, an estimate of the time until all nodes together hold `need` tokens, if the search that has just
    /// failed has found fewer tokens than that estimate assumes.
    ///
    /// `refill` returns the time in which a number of tokens is refilled.
    #[must_use]
    pub fn correct(&self, wait: Nanos, need: Amount, now: Instant, refill: impl Fn(Amount) -> Nanos) -> Nanos {
        let passed = now.since(self.next.minus(self.pause));
        let lacks = |held: Amount| if held < need { refill(need - held).since(passed) } else { Nanos::ZERO };

        // The last search alone may have missed tokens in transit, which arrive soon. So its result adds at most
        // `UNDER_WAY` to the wait.
        let seen = lacks(self.seen.unwrap_or(Amount::AMPLE)).min(wait.plus(UNDER_WAY));
        wait.max(lacks(self.held)).max(seen)
    }
}
