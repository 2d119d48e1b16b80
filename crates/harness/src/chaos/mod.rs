//! Runs five daemons under load and breaks everything: kill -9, paused processes, restarts, partitions of all kinds,
//! slow and lossy links, a full disk, reloads, random datagrams from strangers, and a Redis that is killed, stopped and
//! paused. After each round, it checks that no limit was exceeded by more than it promises, every process runs, no
//! response was late, all nodes have counted what callers were granted, and memory has not grown. At the end, the
//! nodes must grant exactly what is left of each quota.
//!
//! Each run of the tests has two short runs of this one. Long runs take about two minutes each:
//!
//! ```console
//! $ SPILLGATE_SEEDS=7 SPILLGATE_CHAOS_ROUNDS=12 cargo test --test integration chaos:: -- --nocapture
//! ```
//!
//! A failure prints the seed and all rounds so far.

mod faults;
mod limits;
mod load;
pub mod quota;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use self::faults::{Faults, Plan, Process, WELL, configured_as_before, data_dir, start_again};
use self::limits::{BURST, LIMITS, Limit, QUOTAS, RATE, ROOMY, configured};
use self::load::{Grant, Load, Seen};
use self::quota::{Quota, forgotten};
use crate::daemon::{Daemon, Setup, meet, until};
use crate::nodes::{behind, start_behind};
use crate::redis_node::mode;
use crate::redis_server::Redis;
use crate::relay::Relay;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The number of rounds in a short run.
const ROUNDS: u64 = 2;
/// The longest time that a daemon may hold a request: the longest default wait for peers, and the `timeout` of Redis.
const HELD_MAX: Duration = Duration::from_millis(905);
/// The delay that even an idle machine may add: two processes, and four ways through the kernel.
const MACHINE: Duration = Duration::from_millis(300);
/// How much a daemon's memory may grow after its first round. The allocator took half of that in twelve rounds.
const GROWN_MAX: u64 = 8 << 20;

/// The state of a run.
struct Run {
    relay: Relay,
    redis: Option<Redis>,
    daemons: Vec<Daemon>,
    load: Load,
    story: String,
    quotas: [Quota; 2],
    /// The resident bytes of each process after its first whole round, by process number.
    settled: BTreeMap<i32, u64>,
    worst: BTreeMap<&'static str, f64>,
    slowest: Duration,
}

impl Run {
    async fn begin(seed: u64, with_redis: bool) -> Self {
        let mut relay = Relay::new(seed);
        relay.set_all(WELL);
        let redis = if with_redis { Some(Redis::start().await) } else { None };
        let section = redis.as_ref().map(|redis| redis.section("")).unwrap_or_default();

        let directory = Arc::new(TempDir::new().unwrap());
        let setups = behind(&mut relay, &directory, &NAMES, &(configured(ROOMY) + &section)).await;
        let keep = |setup: Setup| {
            let directory = data_dir(&setup.name, directory.path());
            Setup { node: format!("data_dir = {directory:?}\nsnapshot_interval = \"200ms\""), ..setup }
        };
        let daemons = start_behind(&relay, &directory, setups.into_iter().map(keep).collect()).await;
        meet(&daemons).await;

        let load = Load::start(&daemons);
        let story = format!("SPILLGATE_SEEDS={seed} SPILLGATE_CHAOS_ROUNDS=");
        Self {
            relay,
            redis,
            daemons,
            load,
            story,
            quotas: QUOTAS.map(Quota::new),
            settled: BTreeMap::new(),
            worst: BTreeMap::new(),
            slowest: Duration::ZERO,
        }
    }

    async fn round(&mut self, plan: &Plan) {
        self.load.go_on();
        let begun = self.load.now();
        let switched = self.switched().await;
        if plan.warm {
            let strict = |g: &&Grant| g.limit == Limit::Strict;
            until("buckets are empty", async || self.load.count(strict) as f64 >= BURST + RATE / 4.0).await;
        }

        plan.carry_out(&self.daemons, &self.relay, self.redis.as_mut(), &self.load).await;
        let crashed_at = self.load.now();
        let gone = matches!(plan.process, Process::Killed | Process::Restarted).then_some(plan.victim);
        self.none_died(gone);

        start_again(plan, &mut self.daemons, &self.relay, &self.load).await;
        configured_as_before(&self.daemons).await;
        meet(&self.daemons).await;
        if self.redis.is_some() {
            for daemon in &self.daemons {
                until("the nodes decide", async || mode(daemon).await == "local").await;
            }
        }

        let by_redis =
            self.switched().await.iter().any(|(pid, times)| *times > switched.get(pid).copied().unwrap_or(0));
        self.all_grant().await;
        self.load.rest().await;
        let (seen, late) = self.load.take();

        let forgotten = forgotten(plan, &seen, begun, crashed_at);
        self.check_invariants(plan, &forgotten, &seen, late, by_redis);
        for quota in &mut self.quotas {
            quota.reckon(&seen, &forgotten);
            quota.all_have_counted(&self.daemons, &self.story).await;
        }

        self.none_died(None);
        self.memory_is_flat();
        self.all_are_full().await;
    }

    /// Checks that no process has ended, except for the one that the plan ended.
    fn none_died(&mut self, gone: Option<usize>) {
        for (node, daemon) in self.daemons.iter_mut().enumerate().filter(|(node, _)| Some(*node) != gone) {
            assert!(daemon.runs(), "{} has died: {}; {}", NAMES[node], daemon.log(), self.story);
        }
    }

    /// How often each process has switched over to Redis.
    async fn switched(&self) -> BTreeMap<i32, u64> {
        let mut switched = BTreeMap::new();
        for daemon in self.daemons.iter().filter(|_| self.redis.is_some()) {
            let times = daemon.get("/v1/cluster").await["redis"]["switched_over"].as_u64().unwrap();
            switched.insert(daemon.pid(), times);
        }
        switched
    }

    /// Waits until every node and every limit grants requests again.
    async fn all_grant(&self) {
        let since = self.load.now();
        let granted = |node| move |g: &&Grant| g.node == node && g.limit == Limit::Roomy && g.sent > since;
        until("all nodes grant again", async || (0..self.daemons.len()).all(|node| self.load.count(granted(node)) > 0))
            .await;

        for limit in LIMITS {
            let is_new = |g: &&Grant| g.limit == limit && g.sent > since;
            until(&format!("{} grants again", limit.name()), async || self.load.count(is_new) > 0).await;
        }
    }

    fn check_invariants(&mut self, plan: &Plan, forgotten: &[Limit], seen: &Seen, late: Duration, by_redis: bool) {
        let mut told = Vec::new();
        for limit in LIMITS {
            let over = limit.over(&seen.grants, &plan.sides());
            let name = limit.name();
            let worst = self.worst.entry(name).or_default();
            *worst = worst.max(over);
            let promised = limit.promised(forgotten.iter().filter(|of| **of == limit).count());
            told.push(format!(
                "{name} {} granted, {over:.1} over",
                seen.grants.iter().filter(|g| g.limit == limit).count()
            ));
            assert!(
                over <= promised + 1e-6,
                "{name} is {over} over, {promised} are promised; {}\n{}",
                self.story,
                limit.timeline(&seen.grants)
            );
        }

        let latency_max = HELD_MAX + MACHINE + 4 * late;
        println!(
            "  {}; {} answers, {} none, slowest {:?}, machine {late:?}, Redis {by_redis}",
            told.join(", "),
            seen.responses,
            seen.unanswered.len(),
            seen.slowest
        );
        let slowest = seen.slowest;
        let response = &seen.slowest_response;
        assert!(
            slowest <= latency_max,
            "a response took {slowest:?}, at most {latency_max:?} ({response}); {}",
            self.story
        );
        self.slowest = self.slowest.max(seen.slowest);
    }

    fn memory_is_flat(&mut self) {
        for daemon in &self.daemons {
            let bytes = daemon.resident_bytes();
            let first = *self.settled.entry(daemon.pid()).or_insert(bytes);
            let grown = bytes.saturating_sub(first);

            assert!(grown <= GROWN_MAX, "{} has grown by {grown} bytes; {}", daemon.name, self.story);
        }
    }

    /// Checks that no bucket has lost tokens for good. So the next round starts with full buckets.
    async fn all_are_full(&self) {
        for daemon in &self.daemons {
            for limit in [Limit::Strict, Limit::Bounded, Limit::Continuing] {
                let path = format!("/v1/keys/{}/k", limit.name());
                until("buckets are full again", async || {
                    daemon.get(&path).await["level"].as_f64().unwrap() >= BURST - 1e-6
                })
                .await;
            }
        }
    }
}

/// Runs the rounds of one seed.
pub async fn run(seed: u64, with_redis: bool) {
    let rounds = rounds(ROUNDS);
    let mut run = Run::begin(seed, with_redis).await;
    run.story += &rounds.to_string();
    let mut faults = Faults::new(seed);
    for n in 1..=rounds {
        let plan = faults.draw(NAMES.len());
        println!("{n}: {plan:?}");
        run.story = format!("{}\n{n}: {plan:?}", run.story);
        run.round(&plan).await;
    }
    for quota in &run.quotas {
        quota.the_rest_is_granted(&run.daemons, &run.story).await;
    }
    println!(
        "chaos, seed {seed}, {rounds} rounds, Redis {with_redis}: {:?}, over {:?}, slowest {:?}",
        run.quotas, run.worst, run.slowest
    );
    run.load.finish().await;
}

/// The rounds of faults in a test of chaos. `SPILLGATE_CHAOS_ROUNDS` replaces the `usual` number.
pub fn rounds(usual: u64) -> u64 {
    std::env::var("SPILLGATE_CHAOS_ROUNDS").map_or(usual, |text| text.parse().expect("a number of rounds"))
}

/// Runs the `trial` of one seed in a runtime of its own.
pub fn block_on(trial: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(trial);
}
