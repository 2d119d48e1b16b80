//! Draws a small limit for each user, and users whose requests come in bursts.

use spillgate_core::limit::Algorithm;

use super::Draw;

/// The keys of all users. They fit into the smallest table that is drawn, and are a multiple of each size of a batch.
const KEYS: u64 = 24;
/// The bursts in a run, for each user. Most users keep their limit with so few.
const BURSTS_PER_USER: u64 = 2;

impl Draw {
    pub(super) fn users(&mut self, has_redis: bool) {
        let drawn = self.one_of(&Algorithm::ALL);
        let algorithm = self.algorithm.unwrap_or(drawn);
        let period = if algorithm == Algorithm::CalendarWindow { "d" } else { self.one_of(&["s", "s", "m"]) };
        let requests = self.magnitude(1, 40);
        let cost = self.one_of(&[1, 1, 1, 3, 500]);
        self.line(format_args!("\n[[limit]]\nname = \"user\"\nalgorithm = \"{}\"", algorithm.as_str()));
        self.line(format_args!("rate = \"{}/{period}\"", requests * cost));

        let burst = if self.random.happens(0.4) { requests } else { self.random.between(1, requests) };
        let within = self.one_of(&[0, 5, 20, 20, 300]);
        let batch = if has_redis { 1 } else { self.one_of(&[1, 1, 2, 3]) };
        let least_cost = self.one_of(&[1, cost]);
        let nodes = self.one_of(&["even", "even", "zipf", "round-robin", "sticky"]);
        let duration = self.duration();
        self.line(format_args!("\n[[workload]]\nlimit = \"user\"\nkey = \"user\"\nkeys = {KEYS}\nnodes = \"{nodes}\""));
        self.line(format_args!("rate = \"{}/{duration}ms\"", KEYS * BURSTS_PER_USER * burst));
        self.line(format_args!("burst = {burst}\nburst_within = \"{within}ms\"\nbatch = {batch}"));
        self.line(format_args!("cost_range = [{least_cost}, {cost}]"));
    }

    /// One node pauses twice a second, as under a CPU quota.
    pub(super) fn short_pauses(&mut self) {
        let node = self.node();
        let lasts = self.random.between(50, 150);
        for at in (super::FAULTS_FROM..self.until).step_by(500) {
            self.event(at, "pause", format_args!("node = \"n{node}\"\nfor = \"{lasts}ms\""));
        }
    }
}
