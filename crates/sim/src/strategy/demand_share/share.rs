//! The demand for one key at one node, and the node's share of the limit.

use std::collections::VecDeque;

use spillgate_core::time::Nanos;

use crate::math;
use crate::strategy::fluid::Fluid;

/// The time between rounds.
pub(super) const PERIOD: Nanos = Nanos::from_millis(200);
/// The part of the limit that is divided evenly.
pub(super) const BETA: f64 = 0.05;
/// The time over which demand is smoothed.
const TIME_CONSTANT: Nanos = Nanos::SECOND;
/// How long a key stays hot after its demand has fallen.
const COOLDOWN: Nanos = Nanos::from_secs(5);
/// After how many rounds a higher share is taken.
const RISE_DELAY: usize = 2;
/// For how many rounds past demand is kept. Peers' reports only get older than that in clusters of more than about 30
/// nodes.
const PAST_ROUNDS: usize = 64;

/// What a share depends on. Rates are in tokens a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    /// The limit of the whole cluster.
    pub limit: f64,
    /// The number of members, including this node.
    pub members: usize,
    /// The demand at this node.
    pub own: f64,
    /// The demand at all other nodes.
    pub others: f64,
}

impl View {
    /// This node's part of the limit.
    pub fn share(&self) -> f64 {
        let even = self.limit / self.members as f64;
        let total = self.own + self.others;
        if total > 0.0 { BETA * even + (1.0 - BETA) * self.limit * self.own / total } else { even }
    }
}

/// The state of a key at one node.
#[derive(Debug)]
pub(super) struct KeyState {
    pub bucket: Fluid,
    /// The rate at which the bucket refills.
    pub share: f64,
    /// Tokens requested since the last round.
    pub attempted: u64,
    /// The smoothed demand in tokens a second.
    pub demand: f64,
    /// Whether the key is hot because of this node's own demand.
    pub primary: bool,
    hot_until: Option<Nanos>,
    rounded: Nanos,
    /// The demand in past rounds, the newest at the end.
    past: VecDeque<(Nanos, f64)>,
    /// The shares that were computed in the last rounds.
    wanted: VecDeque<f64>,
}

impl KeyState {
    pub const fn new(bucket: Fluid, share: f64, now: Nanos) -> Self {
        Self {
            bucket,
            share,
            attempted: 0,
            demand: 0.0,
            primary: false,
            hot_until: None,
            rounded: now,
            past: VecDeque::new(),
            wanted: VecDeque::new(),
        }
    }

    /// Ends a round, and returns whether the key is hot: its demand exceeds `threshold` or did so lately, or a peer
    /// says so.
    pub fn round(&mut self, now: Nanos, threshold: f64, elsewhere: bool) -> bool {
        let passed = now.since(self.rounded).as_secs_f64();
        if passed > 0.0 {
            let weight = 1.0 - math::exp(-passed / TIME_CONSTANT.as_secs_f64());
            self.demand += weight * (std::mem::take(&mut self.attempted) as f64 / passed - self.demand);
            self.rounded = now;
        }
        if self.demand > threshold {
            self.hot_until = Some(now.plus(COOLDOWN));
        }
        self.primary = self.hot_until.is_some_and(|until| now < until);
        self.past.push_back((now, self.demand));
        if self.past.len() > PAST_ROUNDS {
            self.past.pop_front();
        }
        self.primary || elsewhere
    }

    /// This node's demand at an earlier time, or the present demand if that is lower.
    pub fn demand_at(&self, as_of: Option<Nanos>) -> f64 {
        let Some(as_of) = as_of else { return self.demand };
        let then = self.past.iter().rev().find(|(at, _)| *at <= as_of).map_or(0.0, |(_, demand)| *demand);
        then.min(self.demand)
    }

    /// The share that the node may take now. It takes a higher share only after some rounds.
    pub fn rising_late(&mut self, share: f64) -> f64 {
        let least = self.wanted.iter().copied().fold(share, f64::min);
        self.wanted.push_back(share);
        if self.wanted.len() > RISE_DELAY {
            self.wanted.pop_front();
        }
        least
    }

    /// Changes the rate of the bucket.
    pub fn set_share(&mut self, now: Nanos, share: f64) {
        self.bucket.settle(now, self.share, f64::MAX);
        self.share = share;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_one_view_add_up_to_the_limit() {
        let demands = [1200.0, 150.0, 0.0, 30.0];
        let total: f64 = demands.iter().sum();
        let share = |own: &f64| View { limit: 1000.0, members: 4, own: *own, others: total - own }.share();
        assert!((demands.iter().map(share).sum::<f64>() - 1000.0).abs() < 1e-9);
        assert!((share(&0.0) - 12.5).abs() < 1e-9);
    }

    #[test]
    fn a_share_falls_at_once_and_rises_two_rounds_late() {
        let mut key = KeyState::new(Fluid::full(1.0, Nanos::ZERO), 1.0, Nanos::ZERO);
        let taken: Vec<f64> = [5.0, 9.0, 9.0, 9.0, 2.0].map(|share| key.rising_late(share)).to_vec();
        assert_eq!(taken, [5.0, 5.0, 5.0, 9.0, 2.0]);
    }
}
