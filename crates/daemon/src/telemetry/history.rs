//! How much each limit granted and denied in the last minutes, on this node and in the whole cluster.
//!
//! All nodes divide time into the same intervals. After each interval, every node sends its peers a report. An empty
//! report holds until the next one, so that a node without requests sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spillgate_core::decision::Reason;
use spillgate_core::node::Tally;

/// The length of an interval. Intervals begin at multiples of this length since the Unix epoch.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// How many intervals are kept: five minutes.
pub const INTERVALS_MAX: usize = 150;
/// The most limits in an interval. A report with more keeps the busiest.
const LIMITS_MAX: usize = 200;

/// The places of the rates that follow the denials.
const UNAVAILABLE: usize = 3 + Reason::ALL.len();
const WRONGLY_DENIED: usize = UNAVAILABLE + 1;
const ABANDONED: usize = UNAVAILABLE + 2;
const SERIES: usize = ABANDONED + 1;
/// The rates that every version reports.
const SERIES_MIN: usize = 7;

/// Rates per second: tokens granted, requests allowed, requests that a dry run would have denied, requests denied
/// for each [`Reason`], requests that the node could not decide, wrong denials, and abandoned requests. Peers rely on this
/// order.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates([f32; SERIES]);

/// Rates by the name of the limit.
pub type ByLimit = BTreeMap<String, Rates>;

impl Rates {
    /// The rates between two readings of the counts that are `time` apart.
    #[must_use]
    pub fn between(before: &Tally, after: &Tally, time: Duration) -> Self {
        let before = counts(before);
        let after = counts(after);
        let seconds = time.as_secs_f64().max(1e-3);
        let rate = |i: usize| (after[i].saturating_sub(before[i]) as f64 / seconds * 100.0).round() / 100.0;
        Self(std::array::from_fn(|i| rate(i) as f32))
    }

    /// Tokens granted.
    #[must_use]
    pub const fn granted(&self) -> f32 {
        self.0[0]
    }

    /// Requests allowed.
    #[must_use]
    pub const fn allowed(&self) -> f32 {
        self.0[1]
    }

    /// Requests that a dry run would have denied; they were allowed.
    #[must_use]
    pub const fn would_deny(&self) -> f32 {
        self.0[2]
    }

    /// Requests denied for `reason`.
    #[must_use]
    pub const fn denied(&self, reason: Reason) -> f32 {
        self.0[3 + reason as usize]
    }

    /// Requests that the node could not decide.
    #[must_use]
    pub const fn unavailable(&self) -> f32 {
        self.0[UNAVAILABLE]
    }

    /// The denied requests whose keys had the tokens.
    #[must_use]
    pub const fn wrongly_denied(&self) -> f32 {
        self.0[WRONGLY_DENIED]
    }

    /// The requests whose callers left while a node asked its peers.
    #[must_use]
    pub const fn abandoned(&self) -> f32 {
        self.0[ABANDONED]
    }

    /// All requests.
    fn requests(&self) -> f32 {
        self.0[1..=UNAVAILABLE].iter().sum()
    }

    fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, rate)| *sum += rate);
    }
}

const fn counts(tally: &Tally) -> [u64; SERIES] {
    let [a, b, c, d, e] = tally.denied;
    [
        tally.granted,
        tally.allowed,
        tally.would_deny,
        a,
        b,
        c,
        d,
        e,
        tally.unavailable,
        tally.wrongly_denied,
        tally.abandoned,
    ]
}

/// The rates of one node in one interval.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The number of the interval.
    pub interval: u64,
    /// The limits that had requests, the busiest first.
    limits: Vec<(String, Rates)>,
}

impl Report {
    /// Creates a report. Limits without requests are left out.
    #[must_use]
    pub fn new(interval: u64, limits: impl Iterator<Item = (String, Rates)>) -> Self {
        let mut limits: Vec<_> = limits.filter(|(_, rates)| *rates != Rates::default()).collect();
        limits.sort_by(|a, b| b.1.requests().total_cmp(&a.1.requests()));
        limits.truncate(LIMITS_MAX);
        Self { interval, limits }
    }

    /// Whether the node had no requests.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// Encodes the report as text for other nodes, with as many limits as fit into `bytes_max`.
    #[must_use]
    pub fn encode(&self, bytes_max: usize) -> String {
        let mut text = self.interval.to_string();
        for (name, rates) in &self.limits {
            // a peer takes missing rates at the end for 0
            let used = rates.0.iter().rposition(|rate| *rate > 0.0).map_or(0, |last| last + 1);
            let rates = rates.0.map(|rate| rate.to_string())[..used.max(SERIES_MIN)].join(" ");
            if text.len() + name.len() + rates.len() + 2 > bytes_max {
                break;
            }
            text.extend(["\n", name, " ", &rates]);
        }
        text
    }

    /// Decodes the report of another node, or returns `None` if `text` is invalid.
    #[must_use]
    pub fn decode(text: &str) -> Option<Self> {
        let (interval, limits) = text.split_once('\n').unwrap_or((text, ""));
        let interval = interval.parse().ok()?;
        let limits = limits.lines().map(Self::decode_limit).collect::<Option<_>>()?;
        Some(Self { interval, limits })
    }

    /// Decodes a line with the name of a limit and its rates.
    fn decode_limit(line: &str) -> Option<(String, Rates)> {
        let (name, numbers) = line.split_once(' ')?;
        let is_rate = |rate: &f32| rate.is_finite() && *rate >= 0.0;
        let rates: Option<Vec<f32>> = numbers.split(' ').map(|n| n.parse().ok().filter(is_rate)).collect();
        // another version may know fewer or more series
        let mut rates = rates.filter(|rates| rates.len() >= SERIES_MIN)?;
        rates.resize(SERIES, 0.0);
        Some((name.to_owned(), Rates(rates.try_into().ok()?)))
    }
}

/// The rates in one interval.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Interval {
    /// The limits on this node.
    pub node: ByLimit,
    /// The limits on all nodes that have sent a report, including this node.
    pub cluster: ByLimit,
    /// The sum over all limits for each of these nodes.
    pub nodes: BTreeMap<Arc<str>, Rates>,
}

impl Interval {
    fn add(&mut self, node: &Arc<str>, limits: &[(String, Rates)]) {
        // a node that restarts within the interval sends two reports, which are added up
        let total = self.nodes.entry(node.clone()).or_default();
        for (name, rates) in limits {
            total.add(rates);
            if self.cluster.len() < LIMITS_MAX || self.cluster.contains_key(name) {
                self.cluster.entry(name.clone()).or_default().add(rates);
            }
        }
    }
}

/// The last intervals.
#[derive(Debug, Default)]
pub struct History {
    /// The intervals by number.
    intervals: Mutex<BTreeMap<u64, Arc<Interval>>>,
    /// The peers whose last report was empty.
    idle: Mutex<BTreeSet<Arc<str>>>,
}

impl History {
    /// Adds this node's own report. It also fills in the intervals that were missed since the last one.
    pub fn add_own_report(&self, me: &Arc<str>, report: &Report) {
        let mut intervals = self.intervals.lock();
        let own = |(number, interval): (&u64, &Arc<Interval>)| interval.nodes.contains_key(me).then_some(*number);
        let last = intervals.iter().rev().find_map(own);
        if last.is_some_and(|last| last >= report.interval) {
            // the clock was set back, so the stored intervals lie in the future
            intervals.clear();
        }
        let oldest = report.interval.saturating_sub(INTERVALS_MAX as u64 - 1);
        for number in last.map_or(report.interval, |last| last + 1).clamp(oldest, report.interval)..=report.interval {
            let interval = Arc::make_mut(intervals.entry(number).or_default());
            interval.add(me, &report.limits);
            self.idle.lock().iter().for_each(|peer| interval.add(peer, &[]));
            interval.node = report.limits.iter().cloned().collect();
        }
        *intervals = intervals.split_off(&oldest);
    }

    /// Adds the report of a peer. If the peer's clock is wrong and the report's interval is out of range, the report
    /// counts for the newest interval.
    pub fn add_peer_report(&self, peer: &Arc<str>, report: &Report) {
        if report.is_empty() {
            self.idle.lock().insert(peer.clone());
        } else {
            self.forget_peer(peer);
        }
        let mut intervals = self.intervals.lock();
        let Some((oldest, newest)) = intervals.keys().next().copied().zip(intervals.keys().next_back().copied()) else {
            return;
        };
        let number = if (oldest..=newest + 1).contains(&report.interval) { report.interval } else { newest };
        Arc::make_mut(intervals.entry(number).or_default()).add(peer, &report.limits);
    }

    /// Ends the last report of a peer, because the peer is gone.
    pub fn forget_peer(&self, peer: &str) {
        self.idle.lock().remove(peer);
    }

    /// The last `n` intervals, or as many as there are, oldest first. The newest one is left out while fewer nodes have
    /// reported it than the one before.
    #[must_use]
    pub fn last(&self, n: usize) -> Vec<Arc<Interval>> {
        let mut last: Vec<Arc<Interval>> = self.intervals.lock().values().rev().take(n + 1).cloned().collect();
        if last.len() > 1 && last[0].nodes.len() < last[1].nodes.len() {
            last.remove(0);
        }
        last.truncate(n);
        last.reverse();
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(granted: u64, allowed: u64, [a, b, c, d]: [u64; 4]) -> Tally {
        Tally { granted, allowed, denied: [a, b, c, d, 0], ..Tally::default() }
    }

    fn rates(n: u64) -> Rates {
        Rates::between(&Tally::default(), &tally(n, n, [0, 0, n, 0]), Duration::from_secs(1))
    }

    fn report(interval: u64, limits: &[(&str, u64)]) -> Report {
        Report::new(interval, limits.iter().map(|(name, n)| ((*name).to_owned(), rates(*n))))
    }

    /// The cluster's rate of allowed requests under `limit` in each interval.
    fn allowed(history: &History, limit: &str) -> Vec<f32> {
        history.last(usize::MAX - 1).iter().map(|i| i.cluster.get(limit).map_or(0.0, Rates::allowed)).collect()
    }

    #[test]
    fn an_empty_report_holds_until_the_next_report_or_until_its_node_is_gone() {
        let (history, me, [b, c]) = (History::default(), Arc::from("a"), ["b", "c"].map(Arc::from));
        for number in 1..=5 {
            history.add_own_report(&me, &report(number, &[]));
            match number {
                1 => [&b, &c].into_iter().for_each(|peer| history.add_peer_report(peer, &report(1, &[]))),
                2 => history.add_peer_report(&b, &report(2, &[("api", 1)])),
                3 => history.forget_peer(&c),
                _ => {}
            }
        }
        assert_eq!(history.last(5).iter().map(|interval| interval.nodes.len()).collect::<Vec<_>>(), [3, 3, 2, 1, 1]);
    }

    #[test]
    fn rates_count_what_came_since_the_last_reading() {
        let (before, after) = (tally(10, 5, [1, 2, 0, 0]), tally(40, 15, [3, 1, 0, 0]));
        let rates = Rates::between(&before, &after, Duration::from_secs(2));
        assert_eq!((rates.granted(), rates.allowed(), rates.requests()), (15.0, 5.0, 6.0));
        assert_eq!((rates.denied(Reason::OverLimit), rates.denied(Reason::Unconfirmed)), (1.0, 0.0));
    }

    #[test]
    fn reports_of_the_same_interval_are_added_up() {
        let (history, [a, b, c]) = (History::default(), ["a", "b", "c"].map(Arc::from));
        history.add_peer_report(&b, &report(7, &[("api", 5)]));
        for number in [10, 11] {
            history.add_own_report(&a, &report(number, &[("api", 1)]));
            history.add_peer_report(&b, &report(number, &[("api", 2), ("other", 3)]));
            // interval 99 is out of range, as from a node with a wrong clock
            history.add_peer_report(&c, &report(if number == 10 { 10 } else { 99 }, &[("api", 4)]));
        }
        assert_eq!((allowed(&history, "api"), allowed(&history, "other")), (vec![7.0, 7.0], vec![3.0, 3.0]));
        // a peer's report opens the next interval
        history.add_peer_report(&b, &report(12, &[("api", 2)]));
        history.add_own_report(&a, &report(12, &[("api", 1)]));
        assert_eq!(allowed(&history, "api"), [7.0, 7.0], "c has not reported yet");
        history.add_peer_report(&c, &report(12, &[]));
        assert_eq!(allowed(&history, "api"), [7.0, 7.0, 3.0]);
        let last = history.last(1);
        assert_eq!((last[0].node["api"], last[0].nodes[&b].allowed()), (rates(1), 2.0));
    }

    #[test]
    fn a_node_that_is_gone_delays_one_interval() {
        let (history, [a, b]) = (History::default(), ["a", "b"].map(Arc::from));
        history.add_own_report(&a, &report(1, &[]));
        history.add_peer_report(&b, &report(1, &[("api", 1)]));
        let nodes = |number: u64| {
            history.add_own_report(&a, &report(number, &[]));
            history.last(9).iter().map(|interval| interval.nodes.len()).collect::<Vec<_>>()
        };
        assert_eq!((nodes(2), nodes(3)), (vec![2], vec![2, 1, 1]));
    }

    #[test]
    fn missed_intervals_are_filled_in_and_old_ones_removed() {
        let (history, me) = (History::default(), Arc::from("a"));
        history.add_own_report(&me, &report(1, &[("api", 1)]));
        history.add_own_report(&me, &report(4, &[("api", 2)]));
        assert_eq!(allowed(&history, "api"), [1.0, 2.0, 2.0, 2.0]);
        history.add_own_report(&me, &report(1_000_000, &[("api", 3)]));
        assert_eq!(allowed(&history, "api"), [3.0; INTERVALS_MAX]);
        history.add_own_report(&me, &report(5, &[("api", 4)]));
        assert_eq!(allowed(&history, "api"), [4.0], "the clock was put back");
    }

    #[test]
    fn a_report_contains_the_busiest_limits_that_fit() {
        let all = Report::new(3, (0..1000).map(|i| (format!("limit-{i}"), rates(i))));
        let text = all.encode(4096);
        let told = Report::decode(&text).unwrap();
        assert!(text.len() <= 4096 && (100..LIMITS_MAX).contains(&told.limits.len()), "{}", told.limits.len());
        assert_eq!((told.interval, &told.limits[..]), (3, &all.limits[..told.limits.len()]));
        assert_eq!(told.limits[0], ("limit-999".to_owned(), rates(999)));
        let empty = report(3, &[]);
        assert_eq!(Report::decode(&empty.encode(4096)), Some(empty));
    }

    #[test]
    fn an_invalid_report_is_ignored() {
        for line in ["", "api", "api 1", "api 1 2 3 4 5 6 x", "api 1 2 3 4 5 6 -7", "api 1 2 3 4 5 6 inf"] {
            assert_eq!(Report::decode(&format!("5\n{line}\nok 1 2 3 4 5 6 7")), None, "{line}");
            assert_eq!(Report::decode(line), None, "{line}");
        }
    }
}
