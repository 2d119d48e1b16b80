//! Decides how many peers to ask for tokens and how much to give away.
//!
//! Only [`overdraft`] can exceed a limit. Otherwise nodes only move tokens that they hold, and a bad choice wastes
//! tokens or traffic.

use crate::algorithm::TOKEN;
use crate::demand::Demand;
use crate::key::KeyId;
use crate::limit::{Accuracy, Rule};
use crate::share::{Share, WHOLE, part_of, share_for};
use crate::time::Nanos;

/// The pause after a search that found nothing. It doubles with each such search, up to the maximum.
const PAUSE_MIN: Nanos = Nanos::from_millis(5);
const PAUSE_MAX: Nanos = Nanos::from_millis(320);
/// Tokens in transit have usually arrived after this time.
const UNDER_WAY: Nanos = Nanos::from_millis(40);
/// The shortest round trip that is assumed.
const TRIP_MIN: Nanos = Nanos(100_000);
/// A node returns what it has borrowed of a key after this long without requests. By then, a node that receives the
/// requests instead has had the time to ask for it.
const RETURN_AFTER: Nanos = Nanos::from_millis(250);
/// The same for limits with fewer than two tokens for each node, where each move makes a request wait.
const RETURN_SMALL_AFTER: Nanos = Nanos::from_secs(60);
/// A node borrows what its demand needs for about this long. With more, a crash would lose more tokens.
const AHEAD: Nanos = Nanos::from_secs(5);
/// A slice has tokens to spare if it holds more than this fraction of its capacity: one third.
const PLENTY: i64 = 3;
/// A slice with at most this capacity is small.
const FEW: i64 = 20 * TOKEN;
/// A slice's next token comes too late for a waiting request if it takes longer than this and longer than eight round
/// trips.
pub const FAR_TOKEN: Nanos = Nanos::from_millis(20);
/// From this round trip on, a search asks many peers at once.
const FAR: Nanos = Nanos::from_millis(4);
/// How many that is.
const MANY: usize = 10;
/// A slice is low if it holds less than this fraction of its capacity: one half.
pub const LOW: i64 = 2;
/// A node asks for more tokens before its slice is empty: when the slice is low, and the tokens last for less than this
/// many seconds or two round trips, whichever is longer.
const SOON: f64 = 0.05;

/// A search for tokens of one key. It asks one peer, then twice as many each time, until there are enough tokens or all
/// peers were asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Search {
    /// When it began.
    pub began: Nanos,
    /// Peers asked so far; 0 if no search is running.
    pub asked: u16,
    /// Responses that are still missing.
    pub open: u16,
    /// How many peers earlier searches have asked. The next search begins with the peer after them.
    pub turn: u16,
    /// Whether a search has been requested and has not begun.
    pub is_due: bool,
    /// Whether it has found any tokens.
    pub found: bool,
    /// The largest request that waits for it.
    pub need: i64,
    /// The tokens that the asked peers still hold, by their responses.
    pub left: i64,
    /// The tokens that all nodes held when the last search failed, without those in transit.
    pub seen: Option<i64>,
    /// The larger result of the last two failed searches: tokens in transit during one have arrived by the next.
    pub held: i64,
    /// The earliest time of the next search.
    pub next: Nanos,
    /// Whether the last search was for a request that lacked tokens. Until `next`, such requests are refused at once.
    lacked: bool,
    pause: Nanos,
}

impl Search {
    /// Whether no search is running or requested.
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        self.asked == 0 && !self.is_due
    }

    /// Whether the peers were asked recently and have no tokens to give.
    #[must_use]
    pub fn is_over(&self, now: Nanos) -> bool {
        self.is_idle() && self.lacked && now < self.next
    }

    /// Corrects `wait`, an estimate of the time until all nodes together hold `need`, by what they held when the last
    /// search failed. `refill` returns the time in which a number of tokens is refilled.
    #[must_use]
    pub fn correct(&self, wait: Nanos, need: i64, now: Nanos, refill: impl Fn(i64) -> Nanos) -> Nanos {
        if !self.is_over(now) {
            return wait;
        }
        let passed = now.since(self.next.since(self.pause));
        let lacks = |held: i64| if held < need { refill(need - held).since(passed) } else { Nanos::ZERO };
        // a single search misses tokens in transit, which arrive soon
        let seen = lacks(self.seen.unwrap_or(i64::MAX)).min(wait.plus(UNDER_WAY));
        wait.max(lacks(self.held)).max(seen)
    }

    /// Whether this node lacks tokens itself if it holds `level`.
    #[must_use]
    pub fn is_short(&self, level: i64, now: Nanos) -> bool {
        // after a failed search it does, unless tokens have arrived since
        let has_none = self.is_over(now) && self.pause > Nanos::ZERO && level < TOKEN;
        !self.is_idle() && self.need > level || has_none
    }

    /// Whether a search may begin now.
    #[must_use]
    pub fn may_begin(&self, now: Nanos) -> bool {
        self.is_idle() && now >= self.next
    }

    /// How many more of `peers` to ask now: at least `least`, because fewer could not hold the missing tokens. With
    /// long round trips, many at once, because waiting costs more than messages do. But not all peers of a large
    /// cluster, or most tokens would be in transit.
    #[must_use]
    pub fn batch(&self, peers: usize, trip: Nanos, least: usize) -> usize {
        let left = peers.saturating_sub(usize::from(self.asked));
        let more = if trip >= FAR { MANY } else { 1 };
        left.min(least.max(usize::from(self.asked) + more))
    }

    /// Ends the search. The pause until the next one grows with each failure, up to `longest`.
    pub fn end(&mut self, now: Nanos, trip: Nanos, longest: Nanos) {
        self.left = 0;
        self.lacked = self.need > 0;
        self.pause = match (self.found, self.lacked) {
            (true, _) => Nanos::ZERO,
            (false, true) => self.pause.times(2).clamp(PAUSE_MIN, longest.max(PAUSE_MIN)),
            (false, false) => self.pause.max(PAUSE_MIN),
        };
        // always after `now`, or a node without peers to ask would search forever
        self.next = now.plus(if self.found { trip.max(TRIP_MIN) } else { self.pause });
        self.turn = self.turn.wrapping_add(self.asked);
        (self.asked, self.open, self.need, self.found) = (0, 0, 0, false);
    }
}

/// The longest pause between two searches for a key. If there are fewer than two tokens for each node, it lasts only
/// until the next token is due, because that may be at any node.
#[must_use]
pub fn longest_pause(rule: &Rule, members: usize) -> Nanos {
    let next = rule.rate().time_for(1);
    if is_small(rule, members) && !rule.algorithm().windowed() { next.min(PAUSE_MAX) } else { PAUSE_MAX }
}

/// Whether there are less than two tokens for each node.
fn is_small(rule: &Rule, members: usize) -> bool {
    rule.capacity() < 2 * members as u64
}

/// Whether a slice that holds `level` of `capacity` is about to be empty.
#[must_use]
#[inline]
pub fn is_low(level: i64, capacity: i64, trip_ms: u16, demand: impl FnOnce() -> f64) -> bool {
    let soon = SOON.max(f64::from(trip_ms) / 500.0);
    level < capacity / LOW && (level as f64) < (demand() * soon + 1.0) * TOKEN as f64
}

/// How far a node may go into debt under `bounded` when a peer that may have tokens does not respond: its part of
/// `max_overshoot`, or one token if that is more.
#[must_use]
pub fn overdraft(rule: &Rule, members: u16) -> i64 {
    match rule.spec().accuracy {
        Accuracy::Bounded { max_overshoot } => {
            let part = max_overshoot * rule.whole() as f64 / f64::from(members.max(1));
            (part as i64).max(TOKEN)
        }
        Accuracy::Strict | Accuracy::Gossip => 0,
    }
}

/// How much of a borrowed share a node keeps: what its demand needs, and nothing after a while without requests.
#[must_use]
pub fn to_keep(rule: &Rule, share: Share, level: i64, demand: &Demand, members: usize, now: Nanos) -> Share {
    if demand.quiet_for(now) >= return_after(rule, members) {
        return 0;
    }
    let rate = demand.rate(now);
    let enough = enough(rule, share, level, rate);
    // keep all of it if the limit is small, if the demand may only be pausing, or if less than half could be returned
    if return_after(rule, members) > RETURN_AFTER || rate == 0.0 || enough > share / 2 { share } else { enough }
}

/// How long a key must be without requests before a node returns its borrowed share.
#[must_use]
pub fn return_after(rule: &Rule, members: usize) -> Nanos {
    if is_small(rule, members) { RETURN_SMALL_AFTER } else { RETURN_AFTER }
}

/// The share that suffices for twice the `demand` during `AHEAD`. Each part of it counts with its refill and with the
/// tokens that a slice of `share` and `level` holds.
#[must_use]
pub fn enough(rule: &Rule, share: Share, level: i64, demand: f64) -> Share {
    let refill = if rule.algorithm().windowed() { 0 } else { rule.fill().refilled(rule.whole(), AHEAD) };
    let each = level.max(0) as f64 / f64::from(share.max(1)) + refill as f64 / f64::from(WHOLE);
    (2.0 * demand * AHEAD.as_secs_f64() * TOKEN as f64 / each.max(1e-9)).min(f64::from(WHOLE)) as Share
}

/// Whether a received piece is worth another search soon: it has tokens, or its share refills noticeably until then. An
/// empty piece of a daily quota is not.
#[must_use]
pub fn is_useful(rule: &Rule, share: Share, amount: i64) -> bool {
    amount >= TOKEN / 100 || soon(rule, share) >= TOKEN / 100
}

/// The tokens that `share` gains in the longest pause between two searches.
#[must_use]
pub fn soon(rule: &Rule, share: Share) -> i64 {
    if rule.algorithm().windowed() { 0 } else { rule.fill().refilled(part_of(rule.whole(), share), PAUSE_MAX) }
}

/// A request for tokens from a peer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ask {
    /// The demand at the asking node, in tokens per second.
    pub demand: f64,
    /// Its share.
    pub share: Share,
    /// What it needs immediately.
    pub need: i64,
}

/// The state of the node that is asked.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Giver {
    /// Its demand, in tokens per second. If it has just gone quiet, the demand before that.
    pub demand: f64,
    /// Its demand before it went quiet, if that was within the last second. Otherwise 0.
    pub ended: f64,
    /// Its share.
    pub share: Share,
    /// The tokens in its slice.
    pub level: i64,
    /// The round trip between the two.
    pub trip: Nanos,
    /// Whether it lacks tokens itself.
    pub is_short: bool,
    /// Whether it gives its last tokens even if it lacks tokens itself.
    pub gives_last: bool,
}

/// The priority of a node when several search for the last tokens of a key. The node with the highest rank gets them.
/// Otherwise each would give its own to the others, and none would have enough.
#[must_use]
pub fn rank(key: KeyId, node: &str) -> u64 {
    // FNV-1a
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    node.bytes().fold(key.0 as u64 ^ 0xcbf2_9ce4_8422_2325, mix)
}

/// How much to give to a peer that asks: a share, and tokens. The aim is shares in proportion to demand.
///
/// A piece in transit is not refilled, so a node with few tokens left gives only large pieces.
#[must_use]
pub fn to_give(rule: &Rule, own: &Giver, ask: &Ask) -> (Share, i64) {
    let (share, theirs, level) = (f64::from(own.share), f64::from(ask.share), own.level.max(0));
    let demand = ask.demand.max(2.0 * ask.need as f64 / TOKEN as f64);
    // demand has moved to the peer if it begins there and has ended here
    let has_moved = ask.demand < own.ended / 4.0;
    let (demand, own_demand) = if has_moved { (own.ended, 0.0) } else { (demand, own.demand) };
    // a small slice keeps its last token if a request is expected here before the next token arrives
    let capacity = part_of(rule.whole(), own.share);
    let next = rule.fill().time_for(capacity, TOKEN).min(own.trip.times(8));
    if capacity <= FEW && level < 2 * TOKEN && own_demand * next.as_secs_f64() >= 1.0 {
        return (0, 0);
    }
    let even = (share + theirs) * demand / (demand + own_demand).max(1e-9) - theirs;
    // keep the whole tokens that will be requested here within a round trip
    let kept = (own_demand * own.trip.as_secs_f64()) as i64 * TOKEN;
    let has_plenty = level > kept + TOKEN && level > capacity / PLENTY;
    let least = if has_plenty { 0.1 * theirs } else { theirs.max(0.7 * share) };
    let spare = match (own.is_short, own.gives_last) {
        (false, _) => level - kept,
        (true, true) => level,
        (true, false) => 0,
    };
    let needed = ask.need.min(spare).max(0);
    let most = enough(rule, own.share, level, demand);
    let even = if even >= least { (even.min(share) as Share).min(most) } else { 0 };
    // the peer needs enough capacity for its request, even if the tokens arrive later
    let room = if own.is_short { needed } else { ask.need.max(0) };
    let give = even.max(share_for(rule.whole(), room)).min(own.share);
    if give == 0 {
        return (0, 0);
    }
    let room = part_of(rule.whole(), give);
    if rule.algorithm().windowed() {
        // only unused tokens move; used ones stay until the window ends
        let free = room.min(level);
        return (share_for(rule.whole(), free), free);
    }
    let part = (i128::from(level) * i128::from(give) / i128::from(own.share.max(1))) as i64;
    // the remaining tokens must fit the remaining share
    let surplus = level - part_of(rule.whole(), own.share - give);
    (give, part.max(needed).max(surplus).min(room).min(level))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::{Algorithm, Origin, RuleSpec};
    use crate::share::WHOLE;

    fn rule(algorithm: Algorithm) -> Rule {
        Rule::new("r", Origin::Configured, RuleSpec::new(algorithm, "100/s".parse().expect("a rate"))).expect("a rule")
    }

    fn giver(demand: f64, share: Share, tokens: i64) -> Giver {
        Giver {
            demand,
            ended: 0.0,
            share,
            level: tokens * TOKEN,
            trip: Nanos::from_millis(1),
            is_short: demand > 0.0,
            gives_last: false,
        }
    }

    #[test]
    fn a_quiet_node_gives_all_that_is_needed_and_a_busy_one_keeps_an_even_share() {
        for algorithm in Algorithm::ALL {
            let rule = rule(algorithm);
            let ask = Ask { demand: 100.0, share: WHOLE / 2, need: 50 * TOKEN };
            let (share, tokens) = to_give(&rule, &giver(0.0, WHOLE / 2, 50), &ask);
            assert_eq!((share, tokens), (WHOLE / 2, 50 * TOKEN), "{algorithm:?}");
            let (share, _) = to_give(&rule, &giver(100.0, WHOLE / 2, 50), &Ask { need: 0, ..ask });
            assert_eq!(share, 0, "{algorithm:?}");
        }
    }

    #[test]
    fn a_node_keeps_its_last_token_if_it_expects_a_request_before_the_next_token() {
        let rule = rule(Algorithm::TokenBucket);
        let ask = Ask { demand: 100.0, share: WHOLE / 50, need: TOKEN };
        // this slice refills two tokens per second
        let given = |demand, tokens| {
            let own = Giver { trip: Nanos::from_millis(100), is_short: false, ..giver(demand, WHOLE / 50, tokens) };
            to_give(&rule, &own, &ask).1 >= TOKEN
        };
        assert_eq!([given(3.0, 1), given(3.0, 2), given(1.0, 1)], [false, true, true]);
    }

    #[test]
    fn a_piece_and_the_rest_of_the_slice_have_room_for_their_tokens() {
        let rule = rule(Algorithm::TokenBucket);
        for (own, other) in [(10.0, 0.0), (0.0, 10.0), (1.0, 500.0)] {
            for tokens in 0..=50 {
                for need in [0, 1, 40] {
                    let ask = Ask { demand: other, share: WHOLE / 4, need: need * TOKEN };
                    let (share, given) = to_give(&rule, &giver(own, WHOLE / 2, tokens), &ask);
                    assert!(given <= part_of(rule.whole(), share));
                    assert!(tokens * TOKEN - given <= part_of(rule.whole(), WHOLE / 2 - share) + 1);
                }
            }
        }
    }
}
