//! The tokens that a node holds of keys without an entry.
//!
//! Such a key is usually full. It may not be for a while after the members have changed: a node that crashed has lost
//! its part of every key, and nobody knows how much of that was used. How soon a key is full again depends on its
//! limit. So the state is kept for each kind of limit: for buckets and for windows, by the time that they take to fill,
//! in powers of two. Fixed windows of the usual lengths have kinds of their own, so that a loss ends with its window
//! however often it is handed from node to node.

use crate::algorithm::Meter;
use crate::limit::{Algorithm, Rule};
use crate::share::{Share, part_of};
use crate::time::{Nanos, Now};

/// Kinds of limits: 64 for buckets, then those of the usual fixed windows, then windows of 2^20 to 2^55 nanoseconds.
pub const KINDS: usize = 120;
/// The number of kinds that peers of earlier versions send. They have none for the usual fixed windows.
pub const KINDS_MAX: usize = 128;
/// The first kind of windows.
const WINDOWS: usize = 64;

const DAY: u64 = 1440;
/// The usual lengths of fixed windows, in minutes. They are part of the protocol between nodes.
const USUAL: [u64; 20] = [
    1,
    5,
    10,
    15,
    30,
    60,
    120,
    180,
    240,
    360,
    480,
    720,
    DAY,
    7 * DAY,
    14 * DAY,
    28 * DAY,
    30 * DAY,
    31 * DAY,
    90 * DAY,
    365 * DAY,
];

/// This node's slice of every key without an entry.
#[derive(Clone, Debug)]
pub struct Untouched {
    /// The node's share of each such key.
    pub share: Share,
    /// How full the slice is, for each kind of limit, in the unit of shares.
    held: [Share; KINDS],
    /// For a bucket, the time that `held` refers to. For a window, when tokens last went missing.
    since: [Now; KINDS],
}

/// The kind of a rule.
#[must_use]
pub fn kind(rule: &Rule) -> usize {
    let time = rule.window().0;
    match rule.algorithm() {
        Algorithm::TokenBucket | Algorithm::LeakyBucket => bits(time),
        // a sliding window returns tokens up to one part late
        Algorithm::SlidingWindow => WINDOWS + bits(time + rule.part()),
        Algorithm::FixedWindow => {
            (WINDOWS..WINDOWS + USUAL.len()).find(|kind| usual(*kind) == Some(time)).unwrap_or(WINDOWS + bits(time))
        }
    }
}

/// The exponent of the next power of two, at most 63.
fn bits(time: u64) -> usize {
    (u64::BITS - time.saturating_sub(1).leading_zeros()).min(63) as usize
}

/// The length of the window in nanoseconds, if this is the kind of a usual fixed window.
fn usual(kind: usize) -> Option<u64> {
    USUAL.get(kind.checked_sub(WINDOWS)?).map(|minutes| Nanos::from_secs(60 * minutes).0)
}

/// How many tokens of a key with this rule `gifts` stand for.
pub(crate) fn tokens_of(gifts: &[Share; KINDS], rule: &Rule) -> i64 {
    part_of(rule.whole(), gifts[kind(rule)])
}

/// Adds what a peer has `sent` for each kind to `gifts`.
pub(crate) fn add_gifts(gifts: &mut [Share; KINDS], sent: &[Share]) {
    for (kind, sum) in gifts.iter_mut().enumerate() {
        let theirs = usual(kind).filter(|_| sent.len() == KINDS_MAX).map_or(kind, |time| WINDOWS + bits(time));
        *sum = sum.saturating_add(sent.get(theirs).copied().unwrap_or(0));
    }
}

impl Untouched {
    /// For a node without a share.
    #[must_use]
    pub const fn none() -> Self {
        Self::full(0)
    }

    /// A full slice of this share.
    #[must_use]
    pub const fn full(share: Share) -> Self {
        Self { share, held: [share; KINDS], since: [Now::at(Nanos::ZERO); KINDS] }
    }

    /// The least that any limit of this kind holds.
    fn held(&self, kind: usize, now: Now) -> Share {
        if self.held[kind] >= self.share {
            return self.share;
        }
        let since = self.since[kind];
        let (passed, bits) = (now.at.since(since.at).0, usual(kind).map_or(kind % WINDOWS, bits));
        if passed >> bits > 0 || usual(kind).is_some_and(|time| now.wall / time > since.wall / time) {
            return self.share;
        }
        // a bucket refills continuously, a window only at its end
        let refilled = if kind < WINDOWS { (u128::from(self.share) * u128::from(passed)) >> bits } else { 0 };
        self.share.min(self.held[kind].saturating_add(Share::try_from(refilled).unwrap_or(Share::MAX)))
    }

    /// The meter of a key without an entry, if tokens may be missing in it.
    pub(crate) fn depleted(&self, rule: &Rule, now: Now) -> Option<Meter> {
        let kind = kind(rule);
        (self.held(kind, now) < self.share).then(|| {
            let (capacity, since) = (part_of(rule.whole(), self.share), self.since[kind]);
            let mut meter = Meter::full(rule, capacity, since);
            meter.set(rule, capacity, since, part_of(rule.whole(), self.held[kind]));
            meter
        })
    }

    /// The tokens that the node holds of a key without an entry.
    #[must_use]
    pub fn level(&self, rule: &Rule, now: Now) -> i64 {
        let capacity = part_of(rule.whole(), self.share);
        self.depleted(rule, now).map_or(capacity, |meter| meter.level(rule, capacity, now))
    }

    /// Shrinks the share to at most `due_share`, and returns the tokens that no longer fit, for each kind.
    pub fn shrink(&mut self, due_share: Share, now: Now) -> [Share; KINDS] {
        let before: [Share; KINDS] = std::array::from_fn(|kind| self.held(kind, now));
        self.share = self.share.min(due_share);
        std::array::from_fn(|kind| {
            self.set(kind, before[kind].min(self.share), now);
            before[kind] - self.held[kind]
        })
    }

    /// How much more would fit into a share of `due_share`, for each kind.
    #[must_use]
    pub fn room(&self, due_share: Share, now: Now) -> [Share; KINDS] {
        std::array::from_fn(|kind| due_share.saturating_sub(self.held(kind, now)))
    }

    /// Reduces `gifts` to what fits into a share of `due_share`, and returns the rest.
    pub fn keep(&self, gifts: &mut [Share; KINDS], due_share: Share, now: Now) -> [Share; KINDS] {
        let room = self.room(due_share, now);
        std::array::from_fn(|kind| {
            let kept = gifts[kind].min(room[kind]);
            std::mem::replace(&mut gifts[kind], kept) - kept
        })
    }

    /// Grows the share to `due_share` and adds `gifts`, as far as they fit.
    pub fn grow(&mut self, due_share: Share, gifts: &[Share; KINDS], now: Now) {
        let before: [Share; KINDS] = std::array::from_fn(|kind| self.held(kind, now));
        let growth = due_share.saturating_sub(self.share);
        self.share = self.share.max(due_share);
        for kind in 0..KINDS {
            if gifts[kind] < growth {
                self.since[kind] = now;
            }
            self.set(kind, before[kind].saturating_add(gifts[kind]).min(self.share), now);
        }
    }

    fn set(&mut self, kind: usize, held: Share, now: Now) {
        self.held[kind] = held;
        if kind < WINDOWS {
            self.since[kind] = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::{Origin, RuleSpec};
    use crate::share::WHOLE;

    fn rule(algorithm: Algorithm, rate: &str) -> Rule {
        let spec = RuleSpec::new(algorithm, rate.parse().expect("a rate"));
        let burst = (!algorithm.windowed()).then_some(spec.rate.tokens());
        Rule::new("r", Origin::Configured, RuleSpec { burst, ..spec }).expect("a rule")
    }

    #[test]
    fn tokens_lost_in_a_crash_come_back_within_the_time_to_fill() {
        let mut half = Untouched::full(WHOLE / 2);
        // the owner of the other half has crashed
        half.grow(WHOLE, &[0; KINDS], Now::default());
        let level = |rule: &Rule, s| half.level(rule, Now::at(Nanos::from_secs(s)));
        let (quick, slow) = (rule(Algorithm::TokenBucket, "100/s"), rule(Algorithm::TokenBucket, "100/d"));
        let window = rule(Algorithm::FixedWindow, "100/d");
        assert_eq!((level(&slow, 0), level(&window, 0)), (slow.whole() / 2, slow.whole() / 2));
        assert_eq!(level(&quick, 2), quick.whole());
        assert!(level(&slow, 3600) > slow.whole() / 2 && level(&slow, 3600) < slow.whole());
        assert_eq!(level(&window, 86_000), slow.whole() / 2, "the window has not ended");
        assert_eq!((level(&slow, 86_400), level(&window, 86_400)), (slow.whole(), slow.whole()));
    }

    #[test]
    fn the_shortest_and_the_longest_window_have_a_kind() {
        assert_eq!(kind(&rule(Algorithm::FixedWindow, "1/ms")), WINDOWS + USUAL.len());
        assert_eq!(kind(&rule(Algorithm::SlidingWindow, "1/366d")), KINDS - 1);
    }

    #[test]
    fn a_peer_without_kinds_for_usual_windows_passes_its_loss_on() {
        let (mut gifts, mut sent) = ([0; KINDS], [WHOLE; KINDS_MAX]);
        // 2^47 nanoseconds are 39 hours
        sent[WINDOWS + 47] = 7;
        add_gifts(&mut gifts, &sent);
        assert_eq!(["1/d", "1/h"].map(|rate| gifts[kind(&rule(Algorithm::FixedWindow, rate))]), [7, WHOLE]);
    }

    #[test]
    fn one_node_receives_the_tokens_that_another_gives_up() {
        let (mut old, mut new) = (Untouched::full(WHOLE), Untouched::none());
        let gifts = old.shrink(WHOLE / 2, Now::at(Nanos::SECOND));
        new.grow(WHOLE / 2, &gifts, Now::at(Nanos::SECOND));
        assert_eq!((old.held, new.held), ([WHOLE / 2; KINDS], [WHOLE / 2; KINDS]));
    }
}
