//! `global-token-bucket`: each limiter has a bucket with the whole rate, and estimated arrivals at the others drain it,
//! too.

use super::{Design, View};
use crate::observe::Verdict;
use crate::random::Random;
use crate::strategy::fluid::Fluid;

/// The state of one key at one limiter.
///
/// Source: the paper named at [`Limiters`](super::Limiters), section on the global token bucket. The limiters should
/// act as one. Each has a bucket of its own. Its own requests take tokens at once, and those of the others at their
/// estimated rate.
///
/// All arrivals count, granted or not, as in the paper. Its clients are TCP flows, which send less after a denial. If
/// clients do not slow down, denied requests at other nodes still drain a node's bucket, and the cluster stays below
/// its limit.
#[derive(Debug)]
pub(crate) struct GlobalTokenBucket {
    bucket: Fluid,
    others: f64,
}

impl Design for GlobalTokenBucket {
    fn new(view: View) -> Self {
        Self { bucket: Fluid::full(view.burst, view.now), others: 0.0 }
    }

    fn decide(&mut self, view: View, cost: u64, _random: &mut Random) -> Verdict {
        let rate = view.limit - self.others;
        self.bucket.settle(view.now, rate, view.burst);
        self.bucket.take(cost, rate)
    }

    fn estimate(&mut self, view: View, own: f64, others: f64) -> f64 {
        self.bucket.settle(view.now, view.limit - self.others, view.burst);
        self.others = others;
        own
    }
}
