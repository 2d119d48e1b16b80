//! `global-random-drop`: requests are denied at random, more of them the further the total demand exceeds the limit.

use super::{Design, View};
use crate::observe::{Reason, Verdict};
use crate::random::Random;

/// The state of one key at one limiter.
///
/// Source: the paper named at [`Limiters`](super::Limiters), section on global random drop. A request is denied with
/// the probability `max(0, (demand - limit) / demand)`. The demand is the sum of all limiters' estimated arrival rates.
/// There is no bucket, so a burst passes until the estimates include it.
#[derive(Debug)]
pub(crate) struct GlobalRandomDrop {
    demand: f64,
}

impl Design for GlobalRandomDrop {
    fn new(_view: View) -> Self {
        Self { demand: 0.0 }
    }

    fn decide(&mut self, view: View, _cost: u64, random: &mut Random) -> Verdict {
        let excess = self.demand - view.limit;
        if excess > 0.0 && random.happens(excess / self.demand) {
            return Verdict::denied(Reason::OverLimit);
        }
        Verdict::ALLOWED
    }

    fn estimate(&mut self, _view: View, own: f64, others: f64) -> f64 {
        self.demand = own + others;
        own
    }
}
