//! Draws a scenario's text from a seed.

mod billing;
mod held;
mod outages;
mod redis;
mod stutter;
mod uneven;
mod users;

use std::fmt::Write as _;

use spillgate_core::internals::records::{COMPARE_EVERY, PULL_TIMEOUT};
use spillgate_core::limit::Algorithm;

use super::Swarm;
use crate::random::{Purpose, Random};

/// When faults start, in milliseconds since the start of the workload.
const FAULTS_FROM: u64 = 300;
/// When they end in a short run, and in a run with outages.
const FAULTS_UNTIL: u64 = 3300;
const OUTAGES_UNTIL: u64 = 18_300;
/// How long after that all links are healed, in milliseconds.
const HEALED_AFTER: u64 = 100;
/// How long after that requests still come, in milliseconds. Nodes need time under load to reconnect, join and exchange
/// messages.
const LOAD_AFTER: u64 = 1700;
/// One of this many seeds draws outages: faults that last until the nodes have to act on them.
const OUTAGES_EVERY: u64 = 3;
/// With one of this many seeds, callers change limits, settings and bans.
const CHANGES_EVERY: u64 = 4;

/// The part of the limits that are daily quotas.
const QUOTAS: f64 = 0.4;
/// The most nodes that join.
const JOINERS_MAX: u64 = 3;

struct Draw {
    random: Random,
    nodes: u64,
    /// Nodes that join later.
    joiners: u64,
    algorithm: Option<Algorithm>,
    continues: bool,
    /// When the faults end, in milliseconds.
    until: u64,
    text: String,
}

/// The text of a seed's scenario.
pub(super) fn draw(swarm: &Swarm, seed: u64) -> String {
    let mut random = Random::new(seed, Purpose::Swarm);
    let nodes = random.between(swarm.nodes.0, swarm.nodes.1);
    let has_outages = seed.is_multiple_of(OUTAGES_EVERY) && swarm.faults.1 > 0;
    let until = if has_outages || swarm.has_stutter { OUTAGES_UNTIL } else { FAULTS_UNTIL };
    let Swarm { algorithm, continues, .. } = *swarm;
    let mut draw = Draw { random, nodes, joiners: 0, algorithm, continues, until, text: String::new() };

    let duration = draw.duration();
    let healed = until + HEALED_AFTER;
    let strategies = swarm.strategies.join("\", \"");
    draw.line(format_args!("question = \"what does the swarm find under seed {seed}?\"\nseed = {seed}"));
    draw.line(format_args!("strategies = [\"{strategies}\"]"));
    draw.line(format_args!("duration = \"{duration}ms\"\nwarmup = \"2s\""));
    draw.changes(seed % CHANGES_EVERY == 1 || !swarm.billing.is_empty());

    draw.cluster(if swarm.has_held_node { "gateway" } else { "running" });
    draw.network();
    let limits = draw.limits();
    // a long run has no more requests than a short one
    draw.workloads(&limits, (swarm.rate_max * FAULTS_UNTIL / until).max(10));

    let windowed = limits.iter().any(|limit| limit.windowed);
    for n in 0..draw.random.between(swarm.faults.0.max(has_outages.into()), swarm.faults.1) {
        if has_outages && n % 2 == 0 { draw.outage() } else { draw.fault(windowed) }
    }
    if swarm.has_held_node {
        draw.held_node(&limits[0]);
    }
    draw.line(format_args!("\n[[event]]\nat = \"{healed}ms\"\nkind = \"heal\""));

    if !swarm.billing.is_empty() {
        draw.billing(&swarm.billing);
    }
    if swarm.has_redis {
        draw.redis();
    }
    if swarm.has_users {
        draw.users(swarm.has_redis);
    }
    if swarm.has_users && swarm.faults.1 == 0 && seed % 2 == 1 {
        draw.short_pauses();
    }
    if swarm.has_users {
        draw.uneven_users();
    }
    if swarm.has_stutter {
        draw.stutter();
    }
    draw.text
}

/// The values of a limit that the workloads depend on.
struct Limit {
    windowed: bool,
    rate: u64,
    capacity: u64,
}

impl Draw {
    /// How long requests come, in milliseconds.
    const fn duration(&self) -> u64 {
        self.until + LOAD_AFTER
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // writing to a string can't fail
        let _ = self.text.write_fmt(line);
        self.text.push('\n');
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// A random number between these two. Small magnitudes are as likely as large ones.
    fn magnitude(&mut self, least: u64, most: u64) -> u64 {
        let span = crate::math::ln(most as f64 / least as f64);
        ((least as f64 * crate::math::exp(span * self.random.unit())) as u64).clamp(least, most)
    }

    fn node(&mut self) -> u64 {
        self.random.between(1, self.nodes)
    }

    /// The names of some nodes, at most half of them but at least one.
    fn side(&mut self) -> String {
        let most = self.nodes / 2;
        let count = self.random.between(1, most.max(1));
        let first = self.node();
        let names: Vec<String> = (0..count).map(|i| format!("\"n{}\"", (first - 1 + i) % self.nodes + 1)).collect();
        names.join(", ")
    }

    /// Lets callers change records, or not. If they do, the run goes on until each node has pulled from all others.
    fn changes(&mut self, has_changes: bool) {
        if has_changes {
            let settle = PULL_TIMEOUT.plus(COMPARE_EVERY.times(self.nodes + JOINERS_MAX));
            self.line(format_args!("settle = \"{}ms\"\nchange_every = \"100ms\"", settle.as_millis_ceil()));
        } else {
            self.line(format_args!("settle = \"3s\""));
        }
    }

    fn cluster(&mut self, traffic: &str) {
        let nodes = self.nodes;
        self.line(format_args!("\n[nodes]\ncount = {nodes}\ntraffic = \"{traffic}\""));
        let interval = self.one_of(&[5, 10, 10, 10, 20]);
        self.line(format_args!("gossip_interval = \"{interval}ms\""));
        if self.until == OUTAGES_UNTIL {
            let seconds = self.one_of(&[2, 5, 5, 60, 60]);
            self.line(format_args!("forget_after = \"{seconds}s\""));
        } else if self.random.happens(0.15) {
            // if a partition lasts longer, both sides go on with the whole limit
            self.line(format_args!("forget_after = \"600ms\""));
        }
        if self.random.happens(0.2) {
            let keys = self.one_of(&[4, 64]);
            self.line(format_args!("max_keys = {}", keys * 16));
        }
    }

    fn network(&mut self) {
        let latency = self.magnitude(50, 60_000);
        self.line(format_args!("\n[network]\nlatency = [\"{}us\", \"{latency}us\"]", latency / 2));
        if self.random.happens(0.5) {
            let loss = self.magnitude(1, 30);
            let double = self.random.between(0, 20);
            let late = self.random.between(0, 30);
            self.line(format_args!("loss = \"{loss}%\"\nduplicate = \"{double}%\"\nreorder = \"{late}%\""));
            let by = self.magnitude(1, 100);
            self.line(format_args!("reorder_by = \"{by}ms\""));
        }
        if self.random.happens(0.15) {
            let bandwidth = self.magnitude(500, 20_000);
            self.line(format_args!("bandwidth = \"{bandwidth}kbit/s\""));
        }
    }

    fn limits(&mut self) -> Vec<Limit> {
        let count = self.one_of(&[1, 1, 2]);
        (0..count).map(|i| self.limit(i)).collect()
    }

    fn limit(&mut self, i: u64) -> Limit {
        let algorithm =
            self.one_of(&["token-bucket", "token-bucket", "leaky-bucket", "fixed-window", "sliding-window"]);
        let algorithm = self.algorithm.map_or(algorithm, Algorithm::as_str);
        let rate = self.magnitude(2, 2000);
        if self.random.happens(QUOTAS) {
            return self.quota(i, algorithm, rate);
        }

        self.line(format_args!("\n[[limit]]\nname = \"l{i}\"\nalgorithm = \"{algorithm}\"\nrate = \"{rate}/s\""));
        let mut capacity = rate;
        if algorithm.ends_with("bucket") {
            capacity = match self.random.below(4) {
                0 => self.random.between(1, 2 * self.nodes),
                1 => (rate / 10).max(1),
                2 => rate * 2,
                _ => rate,
            };
            self.line(format_args!("burst = {capacity}"));
        }

        let policy = self.one_of(&["share", "share", "share", "deny"]);
        let policy = if self.continues { "continue" } else { policy };
        self.line(format_args!("on_partition = \"{policy}\""));
        if self.random.happens(0.3) {
            let wait = self.one_of(&[0, 5, 50, 200]);
            self.line(format_args!("confirm_wait = \"{wait}ms\""));
        }
        Limit { windowed: !algorithm.ends_with("bucket"), rate, capacity }
    }

    /// A limit that hardly refills during the run. Requests at `rate` use it up by the end of the workload.
    fn quota(&mut self, i: u64, algorithm: &str, rate: u64) -> Limit {
        let capacity = rate * self.duration() / 1000;
        self.line(format_args!("\n[[limit]]\nname = \"l{i}\"\nalgorithm = \"{algorithm}\"\nrate = \"{capacity}/d\""));
        if self.continues {
            self.line(format_args!("on_partition = \"continue\""));
        }
        Limit { windowed: !algorithm.ends_with("bucket"), rate, capacity }
    }

    fn workloads(&mut self, limits: &[Limit], rate_max: u64) {
        let count = self.one_of(&[1, 2, 3]);
        for _ in 0..count {
            let place = self.random.below(limits.len() as u64) as usize;
            let limit = &limits[place];
            let keys = self.one_of(&[1, 1, 1, 3, 200]);
            let cost = if self.random.happens(0.2) { self.random.between(1, limit.capacity.min(10)) } else { 1 };
            let percent = self.magnitude(20, 1000);
            let rate = (limit.rate * percent * keys.min(3) / 100 / cost).clamp(1, rate_max / count);

            self.line(format_args!("\n[[workload]]\nlimit = \"l{place}\"\nrate = \"{rate}/s\"\ncost = {cost}"));
            if keys > 1 {
                self.line(format_args!("keys = {keys}"));
            }
            self.shape();

            let spread = self.one_of(&["even", "zipf", "round-robin", "sticky", "moving", "one"]);
            let node = if spread == "one" { format!("n{}", self.node()) } else { spread.to_owned() };
            self.line(format_args!("nodes = \"{node}\""));

            if self.random.happens(0.2) {
                let wait = self.one_of(&[10, 100, 500]);
                self.line(format_args!("wait = \"{wait}ms\""));
            }
            if self.random.happens(0.2) {
                let heed = self.random.happens(0.5);
                let after = self.one_of(&[10, 50, 200]);
                self.line(format_args!("retry = {{ attempts = 3, after = \"{after}ms\", heed_retry_after = {heed} }}"));
            }
        }
    }

    fn shape(&mut self) {
        match self.random.below(4) {
            0 => {
                let on = self.magnitude(50, 2000);
                let off = self.magnitude(50, 2000);
                self.line(format_args!("shape = \"on-off\"\non = \"{on}ms\"\noff = \"{off}ms\""));
            }
            1 => {
                let at = self.random.between(0, self.duration());
                let lasts = self.magnitude(50, 2000);
                self.line(format_args!("shape = \"flash\"\nsurge_at = \"{at}ms\"\nsurge_for = \"{lasts}ms\""));
                self.line(format_args!("surge_factor = 5"));
            }
            _ => {}
        }
    }

    /// A new node joins. At almost the same time, another one may join, or an old one may leave or restart.
    fn join(&mut self, at: u64) {
        self.joiners += 1;
        let new = self.nodes + self.joiners;
        self.line(format_args!("\n[[event]]\nat = \"{at}ms\"\nkind = \"join\"\nnode = \"n{new}\""));
        let next = at + self.random.between(0, 40);
        let node = self.node();
        match self.random.below(4) {
            0 if self.joiners < JOINERS_MAX => self.join(next),
            1 => self.line(format_args!("\n[[event]]\nat = \"{next}ms\"\nkind = \"leave\"\nnode = \"n{node}\"")),
            2 => self.line(format_args!(
                "\n[[event]]\nat = \"{next}ms\"\nkind = \"restart\"\nnode = \"n{node}\"\nfor = \"100ms\""
            )),
            _ => {}
        }
    }

    fn fault(&mut self, windowed: bool) {
        let at = self.random.between(FAULTS_FROM, self.until - 100);
        let lasts = self.magnitude(20, self.until - at);
        let node = self.node();
        let other = self.node();
        if self.joiners < JOINERS_MAX && self.random.happens(0.15) {
            return self.join(at);
        }

        self.line(format_args!("\n[[event]]\nat = \"{at}ms\""));
        match self.random.below(11) {
            // all nodes crash: the first one that is back starts the cluster
            10 => {
                let stagger = if self.nodes + self.joiners > 1 { "\nstagger = \"20ms\"" } else { "" };
                self.line(format_args!("kind = \"crash\"\nnode = \"*\"\nfor = \"{lasts}ms\"{stagger}"));
            }
            0 => self.line(format_args!("kind = \"crash\"\nnode = \"n{node}\"\nfor = \"{lasts}ms\"")),
            1 => self.line(format_args!("kind = \"restart\"\nnode = \"n{node}\"\nfor = \"{lasts}ms\"")),
            2 => self.line(format_args!("kind = \"pause\"\nnode = \"n{node}\"\nfor = \"{lasts}ms\"")),
            // windows follow the wall clock: a node whose clock is ahead starts the next window too early
            3 if !windowed => {
                let ppm = self.random.between(0, 400).cast_signed() - 200;
                self.line(format_args!("kind = \"clock\"\nnode = \"n{node}\"\nclock_ppm = {ppm}"));
            }
            4 => {
                let side = self.side();
                self.line(format_args!("kind = \"partition\"\nsides = [[{side}]]\nfor = \"{lasts}ms\""));
            }
            5 => self.line(format_args!("kind = \"isolate\"\nnode = \"n{node}\"\nfor = \"{lasts}ms\"")),
            6 if node != other => {
                self.line(format_args!(
                    "kind = \"one-way\"\nfrom = \"n{node}\"\nto = \"n{other}\"\nfor = \"{lasts}ms\""
                ));
            }
            7 => self.line(format_args!("kind = \"clog\"\nfrom = \"n{node}\"\nto = \"*\"\nfor = \"{lasts}ms\"")),
            8 => {
                let loss = self.random.between(0, 90);
                let latency = self.magnitude(1, 200);
                self.line(format_args!("kind = \"network\"\nfrom = \"n{node}\"\nto = \"*\"\nfor = \"{lasts}ms\""));
                self.line(format_args!("loss = \"{loss}%\"\nlatency = \"{latency}ms\""));
            }
            _ => self.line(format_args!("kind = \"suspect\"\nnode = \"n{node}\"\nfor = \"{lasts}ms\"")),
        }
    }
}
