//! Compares what the nodes allowed with what one central bucket would have allowed.

use std::time::Duration;

use spillgate_core::rate::Rate;

/// A virtual queue. Each granted token raises it, and it drains at the limit's rate. Its height above the burst is the
/// overshoot.
#[derive(Clone, Debug)]
struct Queue {
    rate: f64,
    height: f64,
    at: Duration,
}

impl Queue {
    const fn new(rate: f64) -> Self {
        Self { rate, height: 0.0, at: Duration::ZERO }
    }

    fn drained(&mut self, at: Duration) -> f64 {
        // responses of different connections may be read slightly out of order
        let passed = at.saturating_sub(self.at);
        self.height = (self.height - self.rate * passed.as_secs_f64()).max(0.0);
        self.at = self.at.max(at);
        self.height
    }
}

/// A request for one token that was answered.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The index of the node.
    pub node: usize,
    /// When the request was sent, since the start.
    pub sent: Duration,
    /// When the response arrived, since the start.
    pub answered: Duration,
    /// Whether the request was allowed.
    pub allowed: bool,
}

/// The result of a whole run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Verdict {
    /// Requests answered.
    pub offered: u64,
    /// Tokens granted.
    pub admitted: u64,
    /// Tokens beyond the limit at the worst moment.
    pub overshoot: f64,
    /// The tokens granted, divided by those that one central bucket would have granted for the same requests.
    pub utilisation: f64,
    /// How many more tokens that bucket would have granted.
    pub unused: u64,
}

/// Measures how far the allowed requests exceed the limit.
///
/// The overshoot is the largest value of `admitted(s, t) - (burst + rate * (t - s))` over all `s < t`. A request counts
/// at the time its response arrives, by this process's clock. Responses that are delayed and then arrive together look
/// like a burst, so the measured overshoot can be too high.
#[derive(Debug)]
pub struct Measure {
    burst: f64,
    admitted: Queue,
    overshoot: f64,
    rate: f64,
    by_node: Vec<u64>,
    samples: Vec<Sample>,
    unsent: u64,
}

impl Measure {
    /// Creates a measurement for a limit of `rate` and `burst` on this many nodes.
    #[must_use]
    pub fn new(rate: Rate, burst: u64, nodes: usize) -> Self {
        let rate = rate.per_second();
        Self {
            burst: burst as f64,
            admitted: Queue::new(rate),
            overshoot: 0.0,
            rate,
            by_node: vec![0; nodes],
            samples: Vec::new(),
            unsent: 0,
        }
    }

    /// Counts an answered request.
    pub fn take(&mut self, sample: Sample) {
        self.samples.push(sample);
        if sample.allowed {
            self.by_node[sample.node] += 1;
            self.admitted.drained(sample.answered);
            self.admitted.height += 1.0;
            self.overshoot = self.overshoot.max(self.admitted.height - self.burst);
        }
    }

    /// Counts a request that was due but found no free connection.
    pub const fn miss(&mut self) {
        self.unsent += 1;
    }

    /// Requests that were due and could not be sent.
    #[must_use]
    pub const fn unsent(&self) -> u64 {
        self.unsent
    }

    /// All answered requests so far, in the order in which the responses were read.
    #[must_use]
    pub fn samples(&self) -> &[Sample] {
        &self.samples
    }

    /// Tokens granted by each node so far.
    #[must_use]
    pub fn admitted_by_node(&self) -> &[u64] {
        &self.by_node
    }

    /// The tokens that one bucket has left `at` that time, after the grants so far.
    #[must_use]
    pub fn left(&self, at: Duration) -> f64 {
        (self.burst - self.admitted.clone().drained(at)).max(0.0)
    }

    /// Tokens beyond the limit so far, at the worst moment.
    #[must_use]
    pub const fn overshoot(&self) -> f64 {
        self.overshoot
    }

    /// Compares the whole run with a central bucket that decides each request at the moment it is sent.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let mut sent: Vec<Duration> = self.samples.iter().map(|a| a.sent).collect();
        sent.sort_unstable();
        let mut oracle = Queue::new(self.rate);
        let mut oracle_admitted = 0u64;
        for at in &sent {
            if oracle.drained(*at) + 1.0 <= self.burst {
                oracle.height += 1.0;
                oracle_admitted += 1;
            }
        }
        let admitted: u64 = self.by_node.iter().sum();
        Verdict {
            offered: sent.len() as u64,
            admitted,
            overshoot: self.overshoot,
            unused: oracle_admitted.saturating_sub(admitted),
            utilisation: if oracle_admitted == 0 { 1.0 } else { admitted as f64 / oracle_admitted as f64 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(ms: u64, allowed: bool) -> Sample {
        let at = Duration::from_millis(ms);
        Sample { node: 0, sent: at, answered: at, allowed }
    }

    #[test]
    fn admitting_all_of_twice_the_rate_overshoots_by_the_other_half() {
        let mut measure = Measure::new("1000/s".parse().unwrap(), 100, 1);
        for i in 0..2000 {
            measure.take(sample(i / 2, true));
        }
        let verdict = measure.verdict();
        assert!((verdict.overshoot - 901.0).abs() < 2.0, "{verdict:?}");
        assert!((verdict.utilisation - 2000.0 / 1099.0).abs() < 0.01, "{verdict:?}");
    }

    #[test]
    fn a_burst_that_the_bucket_holds_is_no_overshoot() {
        let mut measure = Measure::new("10/s".parse().unwrap(), 100, 1);
        for _ in 0..100 {
            measure.take(sample(5, true));
        }
        assert_eq!(measure.verdict().overshoot, 0.0);
        measure.take(sample(5, true));
        assert_eq!(measure.verdict().overshoot, 1.0);
    }
}
