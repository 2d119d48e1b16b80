//! Decides when to ask peers for tokens and how much to give away.
//!
//! These are heuristics. Only [`overdraft`] can exceed a limit. Otherwise nodes only move tokens that they hold, and a
//! bad choice wastes tokens or traffic.
//!
//! The parent module defines *share*, *slice*, *piece* and *search*. *Demand* is the tokens that are requested per
//! second at one node. A node has borrowed the share that it holds beyond what the last recount gave it. A limit is
//! *slow* if it takes a minute or more to refill.

use super::demand::Demand;
use super::search::{FAR, PAUSE_MAX};
use super::share::{Share, WHOLE, part_of, share_for};
use crate::model::amount::Amount;
use crate::model::key::{KeyId, fnv};
use crate::model::limit::{Accuracy, Rule};
use crate::model::time::{Instant, Nanos};

/// A node returns its borrowed share of a key after this long without requests. If the requests have moved to another
/// node, the other node has had the time to ask for the share by then.
const RETURN_AFTER: Nanos = Nanos::from_millis(250);
/// Replaces `RETURN_AFTER` for limits with fewer than two tokens for each node, where each move of a share makes a
/// request wait.
const RETURN_SMALL_AFTER: Nanos = Nanos::from_secs(60);
/// A node borrows the share that its demand needs for about this long. It borrows no more, because if it falls silent,
/// the other nodes can't use the share that it holds.
const AHEAD: Nanos = Nanos::from_secs(5);
/// A slice has tokens to spare if it holds more than `1 / PLENTY` of its capacity.
const PLENTY: u32 = 3;
/// A slice with at most this capacity may keep its last token for a request of its own, see `to_give`.
const FEW: Amount = Amount::tokens(20);
/// A node's own refill is too slow to wait for if the next token takes longer than this, and longer than eight round
/// trips. Only then does a node that lacks tokens itself give its last ones to a peer.
pub const FAR_TOKEN: Nanos = Nanos::from_millis(20);
/// A piece with fewer tokens than this is not worth another search.
const USEFUL: Amount = Amount::from_millionths(10_000);
/// A node asks for more tokens before its slice is empty. It asks when the slice is less than half full, and the tokens
/// beyond the last one cover the demand for less than this many seconds or two round trips, whichever is longer.
const SOON: f64 = 0.05;

/// The longest pause between two searches for a key. If a bucket has fewer than two tokens for each node, the pause
/// lasts no longer than the refill of one token, because that token may appear at any node.
#[must_use]
pub fn longest_pause(rule: &Rule, members: usize) -> Nanos {
    let next = rule.rate().time_for(1);
    if is_small(rule, members) && !rule.algorithm().windowed() { next.min(PAUSE_MAX) } else { PAUSE_MAX }
}

/// The time after which a response is overdue, if its usual round trip is `trip`.
#[must_use]
pub fn overdue_after(trip: Nanos) -> Nanos {
    trip.max(Nanos::from_millis(1)).times(4)
}

/// Whether a peer with that round `trip` is much nearer than the furthest one, like a peer in the same region.
#[must_use]
pub fn is_near(trip: Nanos, longest: Nanos) -> bool {
    longest >= FAR && trip.times(8) <= longest
}

/// The longest round trip with which a search asks for the tokens of all waiting requests.
const BACKLOG_TRIP_MAX: Nanos = Nanos::from_millis(4);

/// Whether the limit has fewer than two tokens for each node. This includes more limits than `portion::is_small`, which
/// requires fewer than one.
pub fn is_small(rule: &Rule, members: usize) -> bool {
    rule.capacity() < 2 * members as u64
}

/// Whether the limit has at most ten tokens, and needs a second or more for each. Its user notices the loss of any fraction
/// of a token, as a denial of the last request that `remaining` has promised.
#[must_use]
pub fn has_few_slow_tokens(rule: &Rule) -> bool {
    rule.capacity() <= 10 && rule.rate().time_for(1) >= Nanos::SECOND
}

/// Whether a request needs a quarter of the capacity or more.
///
/// Such requests get special treatment for two reasons. A single one looks like a high demand. And if a search misses
/// some tokens, the refill does not soon make up for them.
#[must_use]
pub fn is_large(rule: &Rule, need: Amount) -> bool {
    need >= rule.whole().scaled(1, 4)
}

/// The tokens that a search asks for on behalf of the other waiting requests, which need `backlog` together.
///
/// The usual piece covers a backlog of less than a token for each node. A large one would take the tokens that the peers'
/// own requests wait for. And on a long `trip`, large pieces lose much refill. So in these cases, the search asks for one
/// request at a time.
#[must_use]
pub fn backlog_to_ask_for(rule: &Rule, backlog: Amount, members: u16, trip: Nanos) -> Amount {
    let is_few = backlog < Amount::tokens(members.into());
    if is_few || is_large(rule, backlog) || trip > BACKLOG_TRIP_MAX { Amount::ZERO } else { backlog }
}

/// Whether a slice that holds `level` of `capacity` is about to be empty.
#[must_use]
#[inline]
pub fn is_low(level: Amount, capacity: Amount, trip_ms: u16, demand: impl FnOnce() -> f64) -> bool {
    let soon = SOON.max(f64::from(trip_ms) / 500.0);
    level + level < capacity && level.as_f64() < demand() * soon + 1.0
}

/// How far one node's slice may go into debt under the accuracy `bounded`, when a peer that may have tokens does not
/// respond.
///
/// Each member gets an equal part of [`overshoot_max`].
#[must_use]
pub fn overdraft(rule: &Rule, members: u16) -> Amount {
    overshoot_max(rule, members).scaled(1, members.max(1).into())
}

/// The most that all members together may grant beyond the limit. Zero unless the accuracy is `bounded`.
///
/// This is `max_overshoot` of the capacity, or one token for each member if that is more. A concurrency limit and a slow
/// limit have no such minimum, and are rounded down. Otherwise a lock could have one holder at each node, and each node
/// could grant the token of `1/d`.
#[must_use]
pub fn overshoot_max(rule: &Rule, members: u16) -> Amount {
    let Accuracy::Bounded { max_overshoot } = rule.spec().accuracy else { return Amount::ZERO };
    let all = Amount::from_f64(max_overshoot * rule.whole().as_f64());
    if rule.is_concurrency() || rule.is_slow() {
        Amount::tokens(all.floor().unsigned_abs())
    } else {
        all.max(Amount::tokens(members.max(1).into()))
    }
}

/// How much of its `share` a node needs to keep, when it returns what it has borrowed.
///
/// This is the share that the node's demand needs, or 0 after a while without requests. `level` is the tokens in the
/// node's slice.
#[must_use]
pub fn to_keep(rule: &Rule, share: Share, level: Amount, demand: &Demand, members: usize, now: Instant) -> Share {
    if demand.quiet_for(now) >= return_after(rule, members) {
        return 0;
    }
    let rate = demand.rate(now);
    let enough = enough(rule, share, level, rate);
    // Keep the whole share if the limit has fewer than two tokens for each node, if the requests may only be pausing,
    // or if less than half of the share could be returned.
    let keeps_all = return_after(rule, members) > RETURN_AFTER || rate == 0.0 || enough > share / 2;
    if keeps_all { share } else { enough }
}

/// Like [`to_keep`], for a bucket that borrows whenever its refill falls behind.
///
/// Such a bucket would soon ask for the same share again. So its tokens are no reason to return share, and neither is the
/// decay of its demand between two requests. A large bucket also keeps its share through longer gaps.
#[must_use]
pub fn to_keep_for_refill(rule: &Rule, share: Share, demand: &Demand, now: Instant) -> Share {
    let longest_gap = Nanos(rule.window().0 / 16).clamp(RETURN_AFTER, Nanos::SECOND);
    if demand.quiet_for(now) >= longest_gap {
        return 0;
    }

    let enough = enough(rule, share, Amount::ZERO, demand.last_rate());
    if demand.rate(now) == 0.0 || enough > share / 2 { share } else { enough }
}

/// How long a key must be without requests before a node returns its borrowed share.
#[must_use]
pub fn return_after(rule: &Rule, members: usize) -> Nanos {
    if is_small(rule, members) { RETURN_SMALL_AFTER } else { RETURN_AFTER }
}

/// The share that supplies twice the `demand` for the time `AHEAD`.
///
/// A share supplies its refill during that time, plus the tokens that come with it. It is assumed to be as full as a
/// slice with the given `share` and `level`.
#[must_use]
pub fn enough(rule: &Rule, share: Share, level: Amount, demand: f64) -> Share {
    let refill = if rule.algorithm().windowed() { Amount::ZERO } else { rule.fill().refilled(rule.whole(), AHEAD) };
    let each = level.as_f64().max(0.0) / f64::from(share.max(1)) + refill.as_f64() / f64::from(WHOLE);
    (2.0 * demand * AHEAD.as_secs_f64() / each.max(1e-15)).min(f64::from(WHOLE)) as Share
}

/// Whether a received piece is worth another search soon. A piece is useful if it has at least `USEFUL` tokens, or if
/// its share refills that many in the longest pause between two searches. An empty piece of a daily quota is not
/// useful.
#[must_use]
pub fn is_useful(rule: &Rule, share: Share, amount: Amount) -> bool {
    amount >= USEFUL || soon(rule, share) >= USEFUL
}

/// The tokens that `share` gains in the longest pause between two searches.
#[must_use]
pub fn soon(rule: &Rule, share: Share) -> Amount {
    if rule.algorithm().windowed() {
        Amount::ZERO
    } else {
        rule.fill().refilled(part_of(rule.whole(), share), PAUSE_MAX)
    }
}

/// A peer's request for tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ask {
    /// The demand at the asking node, in tokens per second.
    pub demand: f64,
    /// The asking node's share.
    pub share: Share,
    /// The tokens that the asking node needs immediately.
    pub need: Amount,
}

impl Ask {
    /// Whether the peer asks only for a request that is waiting, and for no future ones. A repeated search does that.
    fn insists(&self) -> bool {
        self.demand == 0.0 && self.need > Amount::ZERO
    }
}

/// The state of the giver, the node that is asked for tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Giver {
    /// The giver's demand, in tokens per second. If the giver's requests have just stopped, this is still about the
    /// demand before they did.
    pub demand: f64,
    /// The giver's last demand, if its requests have stopped within the last second. Otherwise 0.
    pub ended: f64,
    /// The giver's share.
    pub share: Share,
    /// The tokens in the giver's slice.
    pub level: Amount,
    /// The round trip between the giver and the asking node.
    pub trip: Nanos,
    /// Whether the giver lacks tokens itself.
    pub is_short: bool,
    /// Whether the giver gives its last tokens even if it lacks tokens itself.
    pub gives_last: bool,
    /// Whether the giver has just denied requests for the key, and is holding back its own searches. See
    /// `throttle.rs`.
    pub is_paused: bool,
}

/// The priority of a node when several nodes search for the last tokens of a key. The node with the highest rank gets
/// the tokens. Without ranks, each node would give its tokens to the others, and none would have enough.
#[must_use]
pub fn rank(key: KeyId, node: &str) -> u64 {
    fnv(key.0 as u64, node.bytes())
}

/// How much to give to a peer that asks: a share, and tokens. The aim is shares in proportion to demand.
///
/// A piece in transit is not refilled, so a node with few tokens left gives only large pieces.
#[must_use]
pub fn to_give(rule: &Rule, own: &Giver, ask: &Ask) -> (Share, Amount) {
    let share = f64::from(own.share);
    let theirs = f64::from(ask.share);
    let level = own.level.max(Amount::ZERO);
    let demand = ask.demand.max(2.0 * ask.need.as_f64());
    // If this node's requests have just stopped and the peer's measured demand is still far lower, assume that the load
    // has moved to the peer. The peer's measurement lags, so use the demand that this node had.
    let has_moved = ask.demand < own.ended / 4.0;
    let demand = if has_moved { own.ended } else { demand };
    let own_demand = if has_moved { 0.0 } else { own.demand };
    // A node that has just denied requests needs its share, even if it has seen few requests lately. So treat its
    // demand as at least the peer's.
    let own_demand = if own.is_paused { own_demand.max(demand) } else { own_demand };

    // `expected` is the demand for which this node holds tokens back. Under a slow limit, for a large request, or for a
    // peer that insists, it holds none back. That would deny the peer's real request for the sake of one that may not
    // come. Nor does it keep a fraction of a token in a window, where a fraction never grows into a whole token.
    let is_fraction = rule.algorithm().windowed() && !level.covers(Amount::TOKEN);
    let holds_nothing_back = rule.is_slow() || is_large(rule, ask.need) || ask.insists() || is_fraction;
    let expected = if holds_nothing_back { 0.0 } else { own_demand };

    // a slice with a capacity of at most `FEW` keeps its last token if a request is expected here before the next token
    // arrives
    let capacity = part_of(rule.whole(), own.share);
    let next = rule.fill().time_for(capacity, Amount::TOKEN).min(own.trip.times(8));
    let is_last_token = capacity <= FEW && level < Amount::tokens(2);
    let expects_request = expected * next.as_secs_f64() >= 1.0;
    if is_last_token && expects_request {
        return (0, Amount::ZERO);
    }

    let even = (share + theirs) * demand / (demand + own_demand).max(1e-9) - theirs;
    // keep the whole tokens that will be requested here within a round trip
    let kept = Amount::tokens((expected * own.trip.as_secs_f64()) as u64);
    let has_plenty = level > kept + Amount::TOKEN && level > capacity.scaled(1, PLENTY);
    let discards_refill = has_few_slow_tokens(rule) && !rule.algorithm().windowed() && level.covers(capacity);
    // Share is only moved to balance the two nodes if at least `least` would move. That threshold is low if this node
    // has tokens to spare. It is also low while this node holds back its searches, because searches are then rare and
    // each one must balance the shares. An idle node gives even a small share, or a busy node in a large cluster could
    // never collect enough.
    let least = if (has_plenty || discards_refill) && own_demand == 0.0 {
        0.0
    } else if has_plenty || own.is_paused {
        0.1 * theirs
    } else {
        theirs.max(0.7 * share)
    };

    let spare = if !own.is_short {
        level - kept
    } else if own.gives_last {
        level
    } else {
        Amount::ZERO
    };
    let needed = ask.need.min(spare).max(Amount::ZERO);

    let most = enough(rule, own.share, level, demand);
    // Under a slow limit, a node that lacks tokens itself does not balance the shares. The tokens would go back and
    // forth, and never be enough for a request at either node.
    let would_ask_back = own.is_short && rule.is_slow();
    let may_even = even >= least && !would_ask_back;
    let even = if may_even { (even.min(share) as Share).min(most) } else { 0 };

    // the piece must have enough share to hold the peer's request, even if some of the tokens only come from later
    // refill
    let room = if own.is_short { needed } else { ask.need };
    let give = even.max(share_for(rule.whole(), room)).min(own.share);
    piece_for(rule, own, give, needed)
}

/// The piece that hands over the share `give`, with its part of the giver's tokens. Under a bucket, it has at least the
/// `needed` tokens, if they fit.
fn piece_for(rule: &Rule, own: &Giver, give: Share, needed: Amount) -> (Share, Amount) {
    debug_assert!(give <= own.share);
    if give == 0 {
        return (0, Amount::ZERO);
    }
    let level = own.level.max(Amount::ZERO);
    let room = part_of(rule.whole(), give);
    if rule.algorithm().windowed() {
        // only unused tokens move; used ones stay until the window ends
        let free = room.min(level);
        return (share_for(rule.whole(), free), free);
    }
    let part = level.scaled(give, own.share);
    // give at least the tokens that would not fit into the share that remains here
    let surplus = level - part_of(rule.whole(), own.share - give);
    (give, part.max(needed).max(surplus).min(room).min(level))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::limit::{Algorithm, Origin, RuleSpec};

    fn rule(algorithm: Algorithm) -> Rule {
        Rule::new("r", Origin::Configured, RuleSpec::new(algorithm, "100/s".parse().expect("a rate"))).expect("a rule")
    }

    fn giver(demand: f64, share: Share, tokens: u64) -> Giver {
        Giver {
            demand,
            ended: 0.0,
            share,
            level: Amount::tokens(tokens),
            trip: Nanos::from_millis(1),
            is_short: demand > 0.0,
            gives_last: false,
            is_paused: false,
        }
    }

    #[test]
    fn a_paused_node_evens_out_the_shares_and_keeps_its_half() {
        let ask = Ask { demand: 300.0, share: WHOLE / 12, need: Amount::TOKEN };
        for demand in [0.0, 300.0] {
            let own = Giver { is_paused: true, ..giver(demand, WHOLE / 4, 0) };
            let (share, _) = to_give(&rule(Algorithm::TokenBucket), &own, &ask);
            assert!(share.abs_diff(WHOLE / 12) <= 2, "{share} with a demand of {demand}");
        }
    }

    #[test]
    fn a_quiet_node_gives_all_that_is_needed_and_a_busy_one_keeps_an_even_share() {
        for algorithm in Algorithm::ALL {
            let rule = rule(algorithm);
            let ask = Ask { demand: 100.0, share: WHOLE / 2, need: Amount::tokens(50) };
            let (share, tokens) = to_give(&rule, &giver(0.0, WHOLE / 2, 50), &ask);
            assert_eq!((share, tokens), (WHOLE / 2, Amount::tokens(50)), "{algorithm:?}");
            let (share, _) = to_give(&rule, &giver(100.0, WHOLE / 2, 50), &Ask { need: Amount::ZERO, ..ask });
            assert_eq!(share, 0, "{algorithm:?}");
        }
    }

    #[test]
    fn a_node_keeps_its_last_token_if_it_expects_a_request_before_the_next_token() {
        let rule = rule(Algorithm::TokenBucket);
        let ask = Ask { demand: 100.0, share: WHOLE / 50, need: Amount::TOKEN };
        // this slice refills two tokens per second
        let given = |demand, tokens| {
            let own = Giver { trip: Nanos::from_millis(100), is_short: false, ..giver(demand, WHOLE / 50, tokens) };
            to_give(&rule, &own, &ask).1 >= Amount::TOKEN
        };
        assert_eq!([given(3.0, 1), given(3.0, 2), given(1.0, 1)], [false, true, true]);
    }

    #[test]
    fn a_busy_node_gives_away_a_fraction_of_a_token_in_a_window() {
        let (level, need) = (Amount::from_millionths(714_285), Amount::from_millionths(714_285));
        let own = Giver { level, is_short: false, ..giver(5000.0, WHOLE / 20, 0) };
        let ask = Ask { demand: 5000.0, share: WHOLE / 20, need };
        assert_eq!(to_give(&rule(Algorithm::FixedWindow), &own, &ask).1, need);
    }

    #[test]
    fn a_piece_and_the_rest_of_the_slice_have_room_for_their_tokens() {
        let rule = rule(Algorithm::TokenBucket);
        for (own, other) in [(10.0, 0.0), (0.0, 10.0), (1.0, 500.0)] {
            for tokens in 0..=50 {
                for need in [0, 1, 40] {
                    let ask = Ask { demand: other, share: WHOLE / 4, need: Amount::tokens(need) };
                    let (share, given) = to_give(&rule, &giver(own, WHOLE / 2, tokens), &ask);
                    assert!(given <= part_of(rule.whole(), share));
                    assert!(
                        Amount::tokens(tokens) - given
                            <= part_of(rule.whole(), WHOLE / 2 - share) + Amount::from_millionths(1)
                    );
                }
            }
        }
    }
}
