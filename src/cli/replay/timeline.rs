//! Counts a limit's requests over time: for the plot, and to choose the minutes that a cluster gets.

use std::collections::VecDeque;

use spillgate_core::time::Nanos;

/// The length of a limit's busiest time, in seconds.
pub(super) const BUSIEST_SECONDS: u64 = 120;
/// About the most intervals in the plot over time.
const INTERVALS_MAX: u64 = 120;
pub(super) const DAY_SECONDS: u64 = 86_400;
/// The round intervals below a day, in seconds.
const ROUND_SECONDS: [u64; 17] =
    [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200];

/// Numbers of requests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub requests: u64,
    pub denied: u64,
}

impl Counts {
    pub fn add(&mut self, is_denied: bool) {
        self.requests += 1;
        self.denied += u64::from(is_denied);
    }
}

/// The shortest round interval of at least that many seconds.
pub(super) fn round_interval(seconds: u64) -> u64 {
    ROUND_SECONDS.into_iter().find(|round| *round >= seconds).unwrap_or(seconds.next_multiple_of(DAY_SECONDS))
}

/// The counts of each interval. Times are in seconds.
pub(super) struct Timeline {
    /// A multiple of the interval.
    pub start: u64,
    pub interval: u64,
    pub counts: Vec<Counts>,
}

impl Timeline {
    pub fn new(first: Nanos, last: Nanos) -> Self {
        let interval = round_interval(whole_seconds(last.since(first)) / INTERVALS_MAX + 1);
        let start = whole_seconds(first) / interval * interval;
        let intervals = (whole_seconds(last) - start) / interval + 1;
        Self { start, interval, counts: vec![Counts::default(); intervals as usize] }
    }

    pub fn add(&mut self, time: Nanos, is_denied: bool) {
        self.counts[((whole_seconds(time) - self.start) / self.interval) as usize].add(is_denied);
    }
}

const fn whole_seconds(time: Nanos) -> u64 {
    time.0 / Nanos::SECOND.0
}

/// Finds the [`BUSIEST_SECONDS`] with the most denials, or with the most requests if there is no denial. It takes the
/// earliest such time, which includes the requests that have led to the denials.
#[derive(Default)]
pub(super) struct Busiest {
    pub start: Nanos,
    pub most: Counts,
    /// The latest seconds that had requests, each with the counts of all requests before it.
    seconds: VecDeque<(u64, Counts)>,
    total: Counts,
}

impl Busiest {
    pub fn add(&mut self, time: Nanos, is_denied: bool) {
        let second = whole_seconds(time);
        if self.seconds.back().is_none_or(|(last, _)| *last < second) {
            self.seconds.push_back((second, self.total));
        }
        self.total.add(is_denied);
        while self.seconds[0].0 + BUSIEST_SECONDS <= second {
            self.seconds.pop_front();
        }

        let (first, before) = self.seconds[0];
        let latest =
            Counts { requests: self.total.requests - before.requests, denied: self.total.denied - before.denied };
        if latest.denied > self.most.denied || self.total.denied == 0 && latest.requests > self.most.requests {
            self.most = latest;
            self.start = Nanos::from_secs(first);
        }
    }
}
