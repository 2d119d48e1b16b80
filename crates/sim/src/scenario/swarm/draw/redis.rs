//! Draws a Redis and its faults.

use super::{Draw, FAULTS_FROM};

impl Draw {
    pub(super) fn redis(&mut self) {
        let mode = self.one_of(&["always", "always", "fallback"]);
        let timeout = self.one_of(&[20, 20, 200, 1000]);
        self.line(format_args!("\n[redis]\nmode = \"{mode}\"\ntimeout = \"{timeout}ms\""));
        // a node that falls back as soon as it lacks one peer asks Redis in many more runs
        let min_peers = self.one_of(&[1, (self.nodes - 1).max(1)]);
        self.line(format_args!("min_peers = {min_peers}"));
        let latency = self.magnitude(50, 5000);
        self.line(format_args!("\n[[network.link]]\nfrom = \"*\"\nto = \"store\"\nlatency = \"{latency}us\""));
        // mostly, the way to Redis loses nothing even if the links between the nodes do
        if !latency.is_multiple_of(4) {
            self.line(format_args!("loss = \"0%\""));
        }
        for _ in 0..self.random.between(0, 3) {
            self.redis_fault();
        }
    }

    fn redis_fault(&mut self) {
        let at = self.random.between(FAULTS_FROM, self.until - 100);
        let lasts = self.magnitude(20, self.until - at);
        let lag = self.magnitude(1, 5000);
        let node = self.node();
        let callers = if self.random.happens(0.5) { format!("n{node}") } else { "*".to_owned() };
        let link = format!("from = \"{callers}\"\nto = \"store\"\nfor = \"{lasts}ms\"");
        match self.random.below(8) {
            0 => self.event(at, "redis-restart", format_args!("for = \"{lasts}ms\"")),
            1 => self.event(at, "redis-restart", format_args!("for = \"{lasts}ms\"\nloses = \"all\"")),
            2 => self.event(at, "redis-restart", format_args!("for = \"{lasts}ms\"\nloses = \"{lag}ms\"")),
            3 => self.event(at, "redis-failover", format_args!("for = \"{lasts}ms\"\nloses = \"{lag}ms\"")),
            4 => self.event(at, "redis-disconnect", format_args!("")),
            5 => self.event(at, "clog", format_args!("{link}")),
            6 => self.event(at, "one-way", format_args!("{link}")),
            _ => self.event(at, "network", format_args!("{link}\nlatency = \"{}ms\"", lag.min(300))),
        }
    }
}
