//! Decides when to ask peers for tokens and how much to give away.
//!
//! Only [`overdraft`] can exceed a limit. Otherwise nodes only move tokens that they hold, and a bad choice wastes
//! tokens or traffic.

use super::demand::Demand;
use super::search::PAUSE_MAX;
use super::share::{Share, WHOLE, part_of, share_for};
use crate::amount::Amount;
use crate::key::{KeyId, fnv};
use crate::limit::{Accuracy, Rule};
use crate::time::{Instant, Nanos};

/// A node returns its borrowed share of a key after this long without requests. If the requests have moved to another
/// node, the other node has had the time to ask for the share by then.
const RETURN_AFTER: Nanos = Nanos::from_millis(250);
/// Replaces `RETURN_AFTER` for limits with fewer than two tokens for each node, where each move of a share makes a
/// request wait.
const RETURN_SMALL_AFTER: Nanos = Nanos::from_secs(60);
/// A node borrows what its demand needs for about this long. It borrows no more, because the other nodes can't use its
/// share while it is silent.
const AHEAD: Nanos = Nanos::from_secs(5);
/// A slice has tokens to spare if it holds more than this fraction of its capacity: one third.
const PLENTY: u32 = 3;
/// A slice with at most this capacity is small.
const FEW: Amount = Amount::tokens(20);
/// A slice's next token comes too late for a waiting request if it takes longer than this and longer than eight round
/// trips.
pub const FAR_TOKEN: Nanos = Nanos::from_millis(20);
/// A piece with fewer tokens than this is not worth another search.
const USEFUL: Amount = Amount::from_millionths(10_000);
/// A node asks for more tokens before its slice is empty. It asks when the slice is less than half full, and the tokens
/// last for less than this many seconds or two round trips, whichever is longer.
const SOON: f64 = 0.05;

/// The longest pause between two searches for a key. If a bucket has fewer than two tokens for each node, the pause
/// lasts only until the next token is due, because that token may appear at any node.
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

/// Whether the limit has fewer than two tokens for each node.
fn is_small(rule: &Rule, members: usize) -> bool {
    rule.capacity() < 2 * members as u64
}

/// Whether a request needs so much of the limit that a few such requests use it up. A single one then looks like a high
/// demand, and refill does not soon make up for tokens that a search has missed.
#[must_use]
pub fn is_large(rule: &Rule, need: Amount) -> bool {
    need >= rule.whole().scaled(1, 4)
}

/// Whether a slice that holds `level` of `capacity` is about to be empty.
#[must_use]
#[inline]
pub fn is_low(level: Amount, capacity: Amount, trip_ms: u16, demand: impl FnOnce() -> f64) -> bool {
    let soon = SOON.max(f64::from(trip_ms) / 500.0);
    level + level < capacity && level.as_f64() < demand() * soon + 1.0
}

/// How far a node may go into debt under the accuracy `bounded` when a peer that may have tokens does not respond. Each
/// member gets an equal part of [`overshoot_max`].
#[must_use]
pub fn overdraft(rule: &Rule, members: u16) -> Amount {
    overshoot_max(rule, members).scaled(1, members.max(1).into())
}

/// The overdrafts of all members together: `max_overshoot` of the capacity, or one token for each member if that is
/// more. Under a concurrency limit, the amount is rounded down instead. Otherwise a lock could have one holder at each
/// node.
#[must_use]
pub fn overshoot_max(rule: &Rule, members: u16) -> Amount {
    let Accuracy::Bounded { max_overshoot } = rule.spec().accuracy else { return Amount::ZERO };
    let all = Amount::from_f64(max_overshoot * rule.whole().as_f64());
    match rule.is_concurrency() {
        true => Amount::tokens(all.floor().unsigned_abs()),
        false => all.max(Amount::tokens(members.max(1).into())),
    }
}

/// How much of a borrowed share a node keeps: what its demand needs, and nothing after a while without requests.
#[must_use]
pub fn to_keep(rule: &Rule, share: Share, level: Amount, demand: &Demand, members: usize, now: Instant) -> Share {
    if demand.quiet_for(now) >= return_after(rule, members) {
        return 0;
    }
    let rate = demand.rate(now);
    let enough = enough(rule, share, level, rate);
    // keep the whole share if the limit is small, if the demand may only be pausing, or if less than half could be
    // returned
    if return_after(rule, members) > RETURN_AFTER || rate == 0.0 || enough > share / 2 { share } else { enough }
}

/// How long a key must be without requests before a node returns its borrowed share.
#[must_use]
pub fn return_after(rule: &Rule, members: usize) -> Nanos {
    if is_small(rule, members) { RETURN_SMALL_AFTER } else { RETURN_AFTER }
}

/// The share that suffices for twice the `demand` during `AHEAD`. Each unit of share supplies its refill, plus as many
/// tokens as a unit holds in a slice with the given `share` and `level`.
#[must_use]
pub fn enough(rule: &Rule, share: Share, level: Amount, demand: f64) -> Share {
    let refill = if rule.algorithm().windowed() { Amount::ZERO } else { rule.fill().refilled(rule.whole(), AHEAD) };
    let each = level.as_f64().max(0.0) / f64::from(share.max(1)) + refill.as_f64() / f64::from(WHOLE);
    (2.0 * demand * AHEAD.as_secs_f64() / each.max(1e-15)).min(f64::from(WHOLE)) as Share
}

/// Whether a received piece is worth another search soon. A piece is useful if it has tokens, or if its share refills
/// noticeably before the next search. An empty piece of a daily quota is not useful.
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

/// The state of the giver, the node that is asked for tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Giver {
    /// The giver's demand, in tokens per second. If the key has just gone quiet there, this is the demand before it
    /// did.
    pub demand: f64,
    /// The giver's demand before the key went quiet, if that was within the last second. Otherwise 0.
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
    /// Whether the giver refuses requests, and is in the pause of its throttle.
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
    let (share, theirs, level) = (f64::from(own.share), f64::from(ask.share), own.level.max(Amount::ZERO));
    let demand = ask.demand.max(2.0 * ask.need.as_f64());
    // the demand has moved to the peer if it is beginning at the peer and has ended at this node
    let has_moved = ask.demand < own.ended / 4.0;
    let (demand, own_demand) = if has_moved { (own.ended, 0.0) } else { (demand, own.demand) };
    // a node that refuses requests needs its share, however few of them it has just seen
    let own_demand = if own.is_paused { own_demand.max(demand) } else { own_demand };
    // under a slow limit or for a large request, keeping a token for an expected request would deny the one that the
    // peer has now
    // in a window, a fraction of a token never grows, so it is of no use to this node
    let is_fraction = rule.algorithm().windowed() && !level.covers(Amount::TOKEN);
    let expected = if rule.is_slow() || is_fraction || is_large(rule, ask.need) { 0.0 } else { own_demand };
    // a small slice keeps its last token if a request is expected here before the next token arrives
    let capacity = part_of(rule.whole(), own.share);
    let next = rule.fill().time_for(capacity, Amount::TOKEN).min(own.trip.times(8));
    if capacity <= FEW && level < Amount::tokens(2) && expected * next.as_secs_f64() >= 1.0 {
        return (0, Amount::ZERO);
    }
    let even = (share + theirs) * demand / (demand + own_demand).max(1e-9) - theirs;
    // keep the whole tokens that will be requested here within a round trip
    let kept = Amount::tokens((expected * own.trip.as_secs_f64()) as u64);
    let has_plenty = level > kept + Amount::TOKEN && level > capacity.scaled(1, PLENTY);
    // searches are rare during a pause, so each must even out the shares
    let least = if has_plenty || own.is_paused { 0.1 * theirs } else { theirs.max(0.7 * share) };
    let spare = match (own.is_short, own.gives_last) {
        (false, _) => level - kept,
        (true, true) => level,
        (true, false) => Amount::ZERO,
    };
    let needed = ask.need.min(spare).max(Amount::ZERO);
    let most = enough(rule, own.share, level, demand);
    // under a slow limit, tokens that go back and forth between nodes that lack them never suffice at any node
    let may_even = even >= least && !(own.is_short && rule.is_slow());
    let even = if may_even { (even.min(share) as Share).min(most) } else { 0 };
    // the peer needs enough capacity for its request, even if the tokens arrive later
    let room = if own.is_short { needed } else { ask.need };
    let give = even.max(share_for(rule.whole(), room)).min(own.share);
    if give == 0 {
        return (0, Amount::ZERO);
    }
    let room = part_of(rule.whole(), give);
    if rule.algorithm().windowed() {
        // only unused tokens move; used ones stay until the window ends
        let free = room.min(level);
        return (share_for(rule.whole(), free), free);
    }
    let part = level.scaled(give, own.share);
    // the remaining tokens must fit the remaining share
    let surplus = level - part_of(rule.whole(), own.share - give);
    (give, part.max(needed).max(surplus).min(room).min(level))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::{Algorithm, Origin, RuleSpec};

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
