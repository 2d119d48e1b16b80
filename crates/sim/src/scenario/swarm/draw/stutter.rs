//! Draws a node that runs for a moment every few seconds, as under heavy swapping.

use super::{Draw, FAULTS_FROM};

/// The failure detectors call a paused node dead after this time, in milliseconds.
const DEAD_AFTER: u64 = 1000;
/// A recount follows when a node has been back for this long, in milliseconds.
const STEADY_AFTER: u64 = 2000;

impl Draw {
    pub(super) fn stutter(&mut self) {
        let node = self.node();
        let mut at = self.random.between(FAULTS_FROM, 2000);
        loop {
            let lasts = self.random.between(DEAD_AFTER + 200, 2800);
            if at + lasts > self.until {
                return;
            }

            let suspected = lasts - DEAD_AFTER;
            self.event(at, "pause", format_args!("node = \"n{node}\"\nfor = \"{lasts}ms\""));
            self.event(at + DEAD_AFTER, "suspect", format_args!("node = \"n{node}\"\nfor = \"{suspected}ms\""));

            // some pauses begin in the middle of that recount
            let steady = if self.random.happens(0.25) { STEADY_AFTER } else { 0 };
            at += lasts + steady + self.magnitude(1, 200);
        }
    }
}
