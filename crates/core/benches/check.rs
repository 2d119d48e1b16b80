//! The time of a check in the core, compared to governor with the same keys: `cargo bench -p spillgate-core`.
//!
//! All subjects take turns in each round, and their times are divided by governor's time in the same round. So other
//! load on the machine affects both, and the medians of these ratios are comparable. The absolute times are not.
#![allow(missing_docs, clippy::disallowed_methods, clippy::disallowed_macros)] // a benchmark reads the clock and prints

use std::hint::black_box;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;

/// Keys in the tables.
const KEYS: usize = 1_000_000;
/// Checks of one subject in one round.
const CHECKS: usize = 100_000;
/// Rounds, over which medians are taken.
const ROUNDS: usize = 31;
/// Keys with unreported grants when a tick is timed.
const DIRTY: usize = 10_000;
/// Keys in the report whose processing is timed.
const TOLD: usize = 80;
/// The interval at which nodes report all grants.
const ALL_TOLD: Nanos = Nanos::from_millis(500);
/// So many tokens that no check is refused and even the busiest key is far from empty, as with governor.
const MANY: Quotas = (1_000_000_000, "1/h");
const TICK: Nanos = Nanos::from_millis(5);
/// The nodes' clock is slower than the real one by this factor.
const SLOWER: u64 = 32;

fn replica(name: &str) -> ReplicaId {
    ReplicaId { node: name.into(), incarnation: 1 }
}

/// The burst of a bucket, and the rate. With a high rate, keys are soon full again and leave the table.
type Quotas = (u64, &'static str);

fn node(name: &str, algorithm: Algorithm, accuracy: Accuracy, (burst, rate): Quotas, clustered: bool) -> Node {
    let burst = (!algorithm.windowed()).then_some(burst);
    let spec = RuleSpec { accuracy, burst, ..RuleSpec::new(algorithm, rate.parse().expect("a rate")) };
    let limits = Limits::new([Limit::new("api", spec, &[]).expect("a limit")]).expect("limits");
    let pace = Pace { interval: TICK, stale_after: Nanos::from_secs(9), forget_after: Nanos::from_secs(99) };
    let config =
        NodeConfig { replica: replica(name), hash_key: [3; 16], max_keys: 4 * KEYS, shards_max: 64, clustered, pace };
    Node::new(config, limits)
}

/// Messages to deliver.
#[derive(Default)]
struct Output(Vec<Vec<u8>>);

impl Outbox for Output {
    fn send(&mut self, _: &ReplicaId, bytes: Vec<u8>) {
        self.0.push(bytes);
    }

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

/// Runs a tick of `from`, and delivers its messages to `to`.
fn tell(from: &Node, to: &Node, now: Now) {
    let mut output = Output::default();
    from.tick(now, &mut output);
    deliver(output, from, to, now);
}

/// Delivers messages of `from` to `to`, and the responses of both.
fn deliver<'a>(mut output: Output, mut from: &'a Node, mut to: &'a Node, now: Now) {
    while !output.0.is_empty() {
        let mut answers = Output::default();
        for message in output.0 {
            to.receive(from.replica(), &message, now, &mut answers).expect("a good message");
        }
        (output, from, to) = (answers, to, from);
    }
}

/// Lets 400 ms pass, in which two nodes report the checks of a round to each other and confirm them. A node without a
/// peer ticks, too. So a uniform walk comes back to each key after about four seconds, and no key is dropped as idle.
fn settle(node: &Node, peer: Option<&Node>, clock: &Clock) {
    let mut now = clock.now();
    for _ in 0..80 {
        now = Now::at(now.at.since_start().plus(TICK));
        match peer {
            Some(peer) => {
                tell(node, peer, now);
                tell(peer, node, now);
            }
            None => node.tick(now, &mut Output::default()),
        }
    }
    clock.set(now);
}

/// The clock of all nodes. It is so slow that all checks of a round fall between two ticks.
struct Clock {
    clock: quanta::Clock,
    start: u64,
    /// How far it is ahead, in nanoseconds. Wraps around if it is behind.
    ahead: AtomicU64,
}

impl Clock {
    fn new() -> Self {
        let clock = quanta::Clock::new();
        Self { start: clock.raw(), clock, ahead: AtomicU64::new(0) }
    }

    fn passed(&self) -> u64 {
        self.clock.delta_as_nanos(self.start, self.clock.raw()) / SLOWER
    }

    fn now(&self) -> Now {
        Now::at(Nanos(self.passed().wrapping_add(self.ahead.load(Relaxed))))
    }

    /// Sets the clock.
    fn set(&self, now: Now) {
        self.ahead.store(now.at.since_start().0.wrapping_sub(self.passed()), Relaxed);
    }
}

/// Two nodes that have their shares.
fn pair(algorithm: Algorithm, accuracy: Accuracy, quotas: Quotas, clock: &Clock) -> (Node, Node) {
    let [a, b] = ["a", "b"].map(|name| node(name, algorithm, accuracy, quotas, true));
    let mut now = clock.now();
    for (node, peer) in [(&a, &b), (&b, &a)] {
        let mut output = Output::default();
        node.peer_up(peer.replica(), now, &mut output);
        node.set_discovering(false, now, &mut output);
        deliver(output, node, peer, now);
    }
    while !(a.summary().has_share && b.summary().has_share) {
        now = Now::at(now.at.since_start().plus(TICK));
        tell(&a, &b, now);
        tell(&b, &a, now);
    }
    clock.set(now);
    (a, b)
}

fn check(node: &Node, key: &str, now: Now) -> bool {
    let check = Check { limit: LimitRef::Named("api"), key, cost: 1, priority: "normal" };
    node.check(&check, now, Attempt::First).expect("a decision").allowed
}

/// The order in which keys are checked.
struct Walk {
    name: &'static str,
    places: Vec<u32>,
}

/// A number from 0 to 1: the high bits of Knuth's linear congruential generator. It makes each run use the same keys.
fn dice(state: &mut u64) -> f64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 11) as f64 / (1_u64 << 53) as f64
}

/// Each key once, in random order.
fn uniform() -> Walk {
    let mut state = 1;
    let mut places: Vec<u32> = (0..KEYS as u32).collect();
    for last in (1..KEYS).rev() {
        places.swap(last, (dice(&mut state) * (last + 1) as f64) as usize);
    }
    Walk { name: "uniform", places }
}

/// The frequency of the key with rank k is proportional to 1 / (k + 1).
fn zipf() -> Walk {
    let mut sums: Vec<f64> = Vec::with_capacity(KEYS);
    for k in 0..KEYS {
        sums.push(sums.last().unwrap_or(&0.0) + 1.0 / (k + 1) as f64);
    }
    let total = sums[KEYS - 1];
    let mut state = 2;
    let place = |_| {
        let drawn = dice(&mut state) * total;
        sums.partition_point(|sum| *sum < drawn) as u32
    };
    // scatter the ranks over the keys, or else the popular ones would be neighbours in memory
    let scatter = |rank: u32| (u64::from(rank) * 514_229 % KEYS as u64) as u32;
    Walk { name: "Zipf", places: (0..1 << 20).map(place).map(scatter).collect() }
}

/// Nanoseconds per check, with that many threads at once. The first fifth of the checks does not count, because it has
/// to refill the caches that other subjects have used.
fn timed(threads: usize, check: &(impl Fn(usize) -> bool + Sync)) -> f64 {
    let barrier = Barrier::new(threads);
    let checks = CHECKS / threads;
    let ask = |thread: usize, which: Range<usize>| {
        for i in which {
            black_box(check(thread * checks + i));
        }
    };
    let run = |thread: usize| {
        barrier.wait();
        ask(thread, 0..checks / 5);
        let start = used();
        ask(thread, checks / 5..checks);
        used() - start
    };
    let slowest = std::thread::scope(|scope| {
        let run = &run;
        let running: Vec<_> = (0..threads).map(|thread| scope.spawn(move || run(thread))).collect();
        running.into_iter().map(|r| r.join().expect("no check panics")).max()
    });
    slowest.unwrap_or_default() as f64 / ((checks - checks / 5) * threads) as f64
}

/// The CPU time of this thread, in nanoseconds. Unlike real time, it leaves out waiting for a core on a busy machine.
fn used() -> u64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    (used.tv_sec * 1_000_000_000 + used.tv_nsec).unsigned_abs()
}

fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}

/// Whether `tests/benchmark/run` has asked, with `--json`, for only the figures of docs/internals/benchmarks.md.
fn is_for_page() -> bool {
    std::env::args().any(|a| a == "--json")
}

fn report(name: &str, nanos: f64, ratio: Option<f64>) {
    let ratio = ratio.map_or_else(|| "null".to_owned(), |r| format!("{r:.3}"));
    if is_for_page() {
        println!("{{\"name\":\"{name}\",\"nanos\":{nanos:.1},\"ratio\":{ratio}}}");
    } else {
        println!("{name:<44} {nanos:>12.1} ns   {ratio:>7} of governor");
    }
}

/// A name, a node, its peer if it has one, and their clock, which runs during the checks.
type Subject<'a> = (&'static str, &'a Node, Option<&'a Node>, &'a Clock);

/// Times governor and all subjects in turn, on warm keys.
fn beside_governor(
    walk: &Walk,
    threads: usize,
    keys: &[String],
    governor: &DefaultKeyedRateLimiter<String>,
    subjects: &[Subject<'_>],
) {
    let key = |i: usize| &keys[walk.places[i % walk.places.len()] as usize];
    let mut nanos = vec![Vec::new(); subjects.len() + 1];
    for first in (0..ROUNDS).map(|round| round * CHECKS) {
        subjects.iter().for_each(|(_, node, peer, clock)| settle(node, *peer, clock));
        // Each subject gets its own copy, in order, as a server has the key of a request at hand. Otherwise the first
        // subject would fetch the keys from memory, and the others would find them in the cache.
        let copy = || (first..first + CHECKS).map(|i| key(i).clone()).collect::<Vec<String>>();
        let asked = copy();
        nanos[0].push(timed(threads, &|i| governor.check_key(&asked[i]).is_ok()));
        for (nanos, (name, node, _, clock)) in nanos[1..].iter_mut().zip(subjects) {
            let asked = copy();
            nanos.push(timed(threads, &|i| check(node, &asked[i], clock.now())));
            let granted = check(node, key(0), clock.now());
            assert_eq!(granted, governor.check_key(key(0)).is_ok(), "{name} and governor decide differently");
        }
    }
    let base = nanos[0].clone();
    for (nanos, name) in nanos.into_iter().zip(["governor"].into_iter().chain(subjects.iter().map(|s| s.0))) {
        let ratio = median(nanos.iter().zip(&base).map(|(n, base)| n / base).collect());
        let plural = if threads == 1 { "thread" } else { "threads" };
        report(&format!("{name}, {} keys, {threads} {plural}", walk.name), median(nanos), Some(ratio));
    }
}

/// Puts every key into the table and reports it to the peer, so that the measured checks are of known keys. The order
/// is that of the uniform walk, so that no key is idle for long.
fn warm_up(node: &Node, peer: Option<&Node>, keys: &[String], clock: &Clock) {
    for places in uniform().places.chunks(CHECKS) {
        warm(node, places.iter().map(|place| &keys[*place as usize]), clock.now());
        settle(node, peer, clock);
    }
}

fn warm<'a>(node: &Node, keys: impl IntoIterator<Item = &'a String>, now: Now) {
    for key in keys {
        check(node, key, now);
    }
}

/// Times `strict` and `bounded` in the same rounds.
fn accuracies(keys: &[String], governor: &DefaultKeyedRateLimiter<String>) {
    let accuracies = [("token bucket, strict", Accuracy::Strict), ("token bucket, bounded", Accuracy::default())];
    let pairs = accuracies.map(|(name, accuracy)| {
        let clock = Clock::new();
        let (node, peer) = pair(Algorithm::TokenBucket, accuracy, MANY, &clock);
        warm_up(&node, Some(&peer), keys, &clock);
        (name, node, peer, clock)
    });
    let subjects = pairs.each_ref().map(|(name, node, peer, clock)| (*name, node, Some(peer), clock));
    beside_governor(&uniform(), 1, keys, governor, &subjects);
}

/// Times the first check of each key, which makes its entry. A flood from new addresses consists of such checks.
fn new_keys(keys: &[String]) {
    let mut nanos = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS * CHECKS / KEYS {
        let clock = Clock::new();
        let governor = RateLimiter::keyed(Quota::per_hour(NonZeroU32::MIN));
        let (node, peer) = pair(Algorithm::TokenBucket, Accuracy::default(), MANY, &clock);
        // Both tables grow in steps, so the sums over all keys are compared.
        let mut ours = 0.0;
        let mut theirs = 0.0;
        for asked in keys.chunks(CHECKS) {
            let start = used();
            for key in asked {
                black_box(governor.check_key(key).is_ok());
            }
            let between = used();
            for key in asked {
                black_box(check(&node, key, clock.now()));
            }
            ours += (used() - between) as f64;
            theirs += (between - start) as f64;
            settle(&node, Some(&peer), &clock);
        }
        nanos.push(ours / KEYS as f64);
        ratios.push(ours / theirs);
    }
    report("one of two nodes, new keys, 1 thread", median(nanos), Some(median(ratios)));
}

/// Times checks that are denied.
fn denials(keys: &[String]) {
    let (clock, governor) = (Clock::new(), RateLimiter::keyed(Quota::per_hour(NonZeroU32::MIN)));
    let (denying, peer) = pair(Algorithm::TokenBucket, Accuracy::default(), (1, "1/d"), &clock);
    for key in keys {
        let _ = governor.check_key(key);
    }
    warm_up(&denying, Some(&peer), keys, &clock);
    let subjects = [("one of two nodes", &denying, Some(&peer), &clock)];
    beside_governor(&Walk { name: "denied, uniform", ..uniform() }, 1, keys, &governor, &subjects);
}

/// Times how a node processes its peer's report of grants of 80 keys.
fn receive_report(keys: &[String]) {
    let clock = Clock::new();
    let (a, b) = pair(Algorithm::TokenBucket, Accuracy::default(), MANY, &clock);
    let (mut now, mut nanos) = (clock.now(), Vec::new());
    for _ in 0..1_000 {
        now = Now::at(now.at.since_start().plus(ALL_TOLD));
        warm(&b, &keys[..TOLD], now);
        let (mut output, mut answers) = (Output::default(), Output::default());
        b.tick(now, &mut output);
        let start = used();
        for bytes in output.0 {
            a.receive(b.replica(), &bytes, now, &mut answers).expect("a good message");
        }
        nanos.push((used() - start) as f64);
        deliver(answers, &a, &b, now);
        tell(&a, &b, now);
    }
    report("receiving grants of 80 keys", median(nanos), None);
}

/// Times a tick that reports grants of 10,000 keys to a peer, and the tick after it.
fn tick(keys: &[String]) {
    let clock = Clock::new();
    let (a, b) = pair(Algorithm::TokenBucket, Accuracy::default(), MANY, &clock);
    let (mut now, mut dirty, mut quiet) = (clock.now(), Vec::new(), Vec::new());
    for _ in 0..50 {
        now = Now::at(now.at.since_start().plus(ALL_TOLD));
        warm(&a, &keys[..DIRTY], now);
        for nanos in [&mut dirty, &mut quiet] {
            let mut output = Output::default();
            let start = used();
            a.tick(now, &mut output);
            nanos.push((used() - start) as f64);
            deliver(output, &a, &b, now);
            now = Now::at(now.at.since_start().plus(TICK));
        }
        tell(&b, &a, now);
    }
    report("tick with 10,000 dirty keys", median(dirty), None);
    report("tick with 10,000 keys charged a moment ago", median(quiet), None);
}

fn main() {
    let keys: Vec<String> = (0..KEYS).map(|i| format!("user:{i}")).collect();
    let quota = |n| Quota::per_second(NonZeroU32::new(n).expect("above zero"));
    let governor = RateLimiter::keyed(quota(1_000_000));
    for key in &keys {
        // only the entry matters, not the decision
        let _ = governor.check_key(key);
    }
    let (clock, single_clock) = (Clock::new(), Clock::new());
    let (clustered, peer) = pair(Algorithm::TokenBucket, Accuracy::default(), MANY, &clock);
    let single = node("s", Algorithm::TokenBucket, Accuracy::default(), MANY, false);
    warm_up(&clustered, Some(&peer), &keys, &clock);
    warm_up(&single, None, &keys, &single_clock);
    for walk in [uniform(), zipf()] {
        for threads in 1..=if is_for_page() { 1 } else { 2 } {
            let subjects =
                [("one of two nodes", &clustered, Some(&peer), &clock), ("single node", &single, None, &single_clock)];
            beside_governor(&walk, threads, &keys, &governor, &subjects);
        }
    }
    drop((clustered, peer, single, governor));

    let walk = uniform();
    let governor = RateLimiter::keyed(quota(1_000_000));
    for key in &keys {
        let _ = governor.check_key(key);
    }
    for (algorithm, quotas, name) in [
        // so slow that no key has drained, and left the table, before its next check
        (Algorithm::LeakyBucket, (1000, "1/m"), "leaky bucket"),
        (Algorithm::FixedWindow, (0, "1M/d"), "fixed window"),
        (Algorithm::SlidingWindow, (0, "1M/d"), "sliding window"),
    ] {
        let (node, peer) = pair(algorithm, Accuracy::default(), quotas, &clock);
        warm_up(&node, Some(&peer), &keys, &clock);
        beside_governor(&walk, 1, &keys, &governor, &[(name, &node, Some(&peer), &clock)]);
    }
    new_keys(&keys);
    if !is_for_page() {
        accuracies(&keys, &governor);
        denials(&keys);
        receive_report(&keys);
        tick(&keys);
    }
}
