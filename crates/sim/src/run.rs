//! Runs a simulation from the first event to the last, or many simulations in parallel.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spillgate_core::time::Nanos;

use crate::checker::{self, Checker, RuleCoverage, Violation};
use crate::cluster::ProcessStatus;
use crate::measure::Measures;
use crate::names::DecidedBy;
use crate::observe::{Fault, Observation, Observer, Reason, Request, Verdict};
use crate::recorder::Recorder;
use crate::scenario::{Endpoint, EventKind, Scenario};
use crate::strategy::cloud_control::{self, Limiters};
use crate::strategy::{
    Registered, Strategy, central, demand_share, fixed_split, oracle, owner, owner_async, spillgate, window_counter,
};
use crate::workload::Sources;
use crate::world::{Event, LEAVE_MAX, PROBE, World};

/// How often a restarting node checks whether its old process has ended.
const START_AGAIN: Nanos = Nanos::from_millis(20);

/// The result of one run, as plain data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    /// The scenario's name.
    pub scenario: String,
    /// The question that the scenario asks; may be empty.
    #[serde(default)]
    pub question: String,
    /// The strategy's name.
    pub strategy: String,
    /// The seed.
    pub seed: u64,
    /// The hash of the trace, in hexadecimal. Runs with the same seed have the same hash.
    pub hash: String,
    /// The number of events, including arrivals of requests.
    pub events: u64,
    /// What was measured.
    pub measures: Measures,
    /// What the checkers found.
    pub violations: Vec<Violation>,
    /// How much the checkers have checked, by each of their rules.
    #[serde(default, rename = "judged")]
    pub checked: Vec<RuleCoverage>,
}

/// What watches a run, besides its measures.
#[derive(Default)]
pub struct Options<'o> {
    /// The checkers, which look for violations.
    pub checkers: Vec<Box<dyn Checker + 'o>>,
    /// Other observers.
    pub observers: Vec<Box<dyn Observer + 'o>>,
}

/// Runs a strategy through a scenario with all checkers. A swarm draws its scenario from the seed.
#[must_use]
pub fn run(scenario: &Scenario, strategy: &Registered, seed: u64) -> RunResult {
    let drawn = scenario.drawn(seed).map(|drawn| drawn.expect("tests check that every drawn scenario is valid"));
    let scenario = drawn.as_ref().unwrap_or(scenario);
    let options = Options { checkers: checker::all(scenario, strategy.name), observers: Vec::new() };
    run_watched(scenario, strategy, seed, options)
}

/// Runs a strategy through exactly this scenario, watched only by what `options` names.
#[must_use]
pub fn run_watched(scenario: &Scenario, strategy: &Registered, seed: u64, options: Options<'_>) -> RunResult {
    let run = match strategy.decided_by {
        DecidedBy::Oracle => run_with::<oracle::Oracle>,
        DecidedBy::Central => run_with::<central::Central>,
        DecidedBy::FixedSplit => run_with::<fixed_split::FixedSplit>,
        DecidedBy::WindowCounter => run_with::<window_counter::WindowCounter>,
        DecidedBy::DemandShare => run_with::<demand_share::DemandShare>,
        DecidedBy::Owner => run_with::<owner::Owner>,
        DecidedBy::OwnerAsync => run_with::<owner_async::OwnerAsync>,
        DecidedBy::GlobalTokenBucket => run_with::<Limiters<cloud_control::GlobalTokenBucket>>,
        DecidedBy::GlobalRandomDrop => run_with::<Limiters<cloud_control::GlobalRandomDrop>>,
        DecidedBy::FlowProportionalShare => run_with::<Limiters<cloud_control::FlowProportionalShare>>,
        DecidedBy::Spillgate => run_with::<spillgate::Spillgate>,
    };
    run(strategy.name, scenario, seed, options)
}

/// A run to make.
#[derive(Clone, Copy, Debug)]
pub struct Job<'s> {
    /// The scenario.
    pub scenario: &'s Scenario,
    /// The strategy.
    pub strategy: &'static Registered,
    /// The seed.
    pub seed: u64,
}

impl<'s> Job<'s> {
    /// Every strategy with every seed: first all strategies with the first seed.
    pub fn all(
        scenario: &'s Scenario,
        strategies: &'s [&'static Registered],
        seeds: &'s [u64],
    ) -> impl Iterator<Item = Self> {
        seeds
            .iter()
            .flat_map(move |seed| strategies.iter().map(move |strategy| Job { scenario, strategy, seed: *seed }))
    }
}

/// Runs every strategy with every seed on `threads` threads. The results are in the order of [`Job::all`]. `done` is
/// called after each run, with the number of finished runs.
pub fn run_all(
    scenario: &Scenario,
    strategies: &[&'static Registered],
    seeds: &[u64],
    threads: usize,
    done: &(dyn Fn(usize) + Sync),
) -> Vec<RunResult> {
    let jobs: Vec<Job<'_>> = Job::all(scenario, strategies, seeds).collect();
    let finished = AtomicUsize::new(0);
    run_jobs(&jobs, threads, &|_| done(finished.fetch_add(1, Relaxed) + 1))
}

/// Makes all these runs on `threads` threads. The results are in the order of the jobs. `done` is called after each
/// run, with the index of its job.
pub fn run_jobs(jobs: &[Job<'_>], threads: usize, done: &(dyn Fn(usize) + Sync)) -> Vec<RunResult> {
    let next = AtomicUsize::new(0);
    let results: Mutex<Vec<Option<RunResult>>> = Mutex::new(vec![None; jobs.len()]);
    let work = || {
        while let Some((place, job)) = {
            let place = next.fetch_add(1, Relaxed);
            jobs.get(place).map(|job| (place, job))
        } {
            let result = run(job.scenario, job.strategy, job.seed);
            results.lock()[place] = Some(result);
            done(place);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads.max(1) {
            scope.spawn(work);
        }
        work();
    });
    let results = results.into_inner();
    results.into_iter().flatten().collect()
}

/// Runs the strategy `S` once.
pub fn run_with<S: Strategy>(name: &'static str, scenario: &Scenario, seed: u64, options: Options<'_>) -> RunResult {
    run_prepared(S::new(name, scenario), name, scenario, seed, options)
}

/// Runs a strategy that the caller has made for this scenario.
pub(crate) fn run_prepared<S: Strategy>(
    strategy: S,
    name: &'static str,
    scenario: &Scenario,
    seed: u64,
    options: Options<'_>,
) -> RunResult {
    let recorder = Recorder::new(scenario, options.checkers, options.observers);
    let mut run =
        Run { strategy, sources: Sources::new(scenario, seed), world: World::new(scenario, seed, recorder), events: 0 };
    run.begin();
    run.go(name, seed);

    let Run { world, events, .. } = run;
    let World { stage, recorder, .. } = world;
    let Recorder { hash, measure, mut checkers, .. } = recorder;
    let found = checkers.iter_mut().filter_map(|c| c.at_end(&stage).map(|finding| (c.name(), finding)));
    let violations = found.map(|(checker, what)| Violation::new(checker, what, scenario, name, seed)).collect();

    RunResult {
        scenario: scenario.name.clone(),
        question: scenario.question.clone(),
        strategy: name.to_owned(),
        seed,
        hash: format!("{:016x}", hash.value()),
        events,
        measures: measure.finish(),
        violations,
        checked: checkers.iter().flat_map(|c| c.tallies().into_iter().map(|tally| tally.result(c.name()))).collect(),
    }
}

struct Run<'s, S: Strategy> {
    strategy: S,
    sources: Sources<'s>,
    world: World<'s, S::Message>,
    events: u64,
}

impl<S: Strategy> Run<'_, S> {
    /// Starts the initial nodes, and schedules the events that are known from the beginning.
    fn begin(&mut self) {
        let scenario = self.world.scenario();
        for (node, spec) in scenario.nodes.all.iter().enumerate() {
            if spec.initial {
                self.world.start_process(node);
            }
        }
        for (place, event) in scenario.events.iter().enumerate() {
            self.world.queue.push(scenario.start().plus(event.at), Event::Scheduled(place));
        }
        self.world.queue.push(scenario.start(), Event::Sample);
        (0..scenario.nodes.all.len())
            .for_each(|node| self.world.queue.push(scenario.probe_at(node), Event::Probe(node)));
        self.tell_faults();
    }

    fn go(&mut self, name: &'static str, seed: u64) {
        let scenario = self.world.scenario();
        let start = scenario.start();
        let end = scenario.end();
        let mut began = false;

        loop {
            let arrival = self.sources.peek().map(|(at, source)| (start.plus(at), source));
            let event = self.world.queue.next_at();
            // events come before requests of the same instant
            let arrives = arrival.filter(|(at, _)| event.is_none_or(|event| *at < event));
            let Some(at) = arrives.map(|(at, _)| at).or(event).filter(|at| *at <= end) else { break };

            self.world.set_now(at);
            if !began && at >= start {
                began = true;
                self.world.recorder.on = true;
                self.world.observe(&Observation::Began { scenario, strategy: name, seed });
            }

            self.events += 1;
            match arrives {
                Some((_, source)) => {
                    let drawn = self.sources.take(source, &self.world.stage.cluster, &mut self.world.clients);
                    self.arrive(drawn);
                }
                None => {
                    if let Some((_, event)) = self.world.queue.pop() {
                        self.happen(event);
                    }
                }
            }
            self.tell_faults();
        }

        self.world.set_now(end);
        self.world.abandon(None);
        self.strategy.sample(&mut self.world);
    }

    /// Requests one token of every watched key at a node, if the node accepts requests.
    fn probe(&mut self, node: Endpoint) {
        let state = &self.world.stage.cluster.nodes[node];
        if !state.serving || state.paused {
            return;
        }
        for (limit, key) in self.world.scenario().watched() {
            let id = self.sources.number();
            let at = self.world.stage.scenario_time();
            let request = Request { id, first: id, attempt: 1, workload: PROBE, limit, key, cost: 1, node, at };
            self.world.begin_arrival(&request);
            self.strategy.arrival(&mut self.world, &request);
            self.world.end_arrival(&request);
        }
    }

    fn tell_faults(&mut self) {
        while !self.world.faults.is_empty() {
            for fault in std::mem::take(&mut self.world.faults) {
                let at = self.world.stage.scenario_time();
                self.world.observe(&Observation::Fault { at, fault });
                self.strategy.fault(&mut self.world, fault);
            }
        }
    }

    fn arrive(&mut self, drawn: Result<Request, Request>) {
        let (request, taken) = match drawn {
            Ok(request) => (request, true),
            Err(request) => (request, false),
        };
        self.world.begin_arrival(&request);
        self.world.observe(&Observation::Offered(&request));
        if !taken {
            self.world.decide(&request, Verdict::denied(Reason::Unanswered));
        } else if self.world.stage.cluster.nodes[request.node].paused {
            self.world.end_arrival(&request);
            self.world.backlog[request.node].push(Event::Retry(request));
        } else {
            self.strategy.arrival(&mut self.world, &request);
            self.world.end_arrival(&request);
        }
    }

    /// The node that handles an event. While the node is paused, the event waits.
    fn handler(event: &Event<S::Message>) -> Option<Endpoint> {
        match event {
            Event::Deliver(packet, _) => Some(packet.to),
            Event::Timer { node, .. } | Event::Look(node, _) | Event::Unsuspect(node, _) => Some(*node),
            _ => None,
        }
    }

    fn happen(&mut self, event: Event<S::Message>) {
        if let Some(node) = Self::handler(&event)
            && self.world.stage.cluster.nodes.get(node).is_some_and(|n| n.paused)
        {
            self.world.backlog[node].push(event);
            return;
        }

        let world = &mut self.world;
        match event {
            Event::Deliver(packet, position) => {
                let ready = match position {
                    Some(position) => world.arrived(packet, position),
                    None => vec![packet],
                };
                for packet in ready {
                    if world.runs(packet.to) && world.incarnation(packet.to) == packet.incarnation {
                        self.strategy.deliver(world, packet.from, packet.to, &packet.message.body);
                    }
                }
            }
            Event::Resend(link, position, tries) => {
                if let Some(packet) = world.streams.again(link, position, tries) {
                    world.transmit(packet, Some(position), tries);
                }
            }
            Event::Timer { node, incarnation, token } => {
                if world.runs(node) && world.incarnation(node) == incarnation {
                    self.strategy.timer(world, node, token);
                }
            }
            Event::Retry(request) => {
                let at = world.stage.scenario_time();
                let drawn = self.sources.again(request, at, &world.stage.cluster, &mut world.clients);
                self.arrive(drawn);
            }
            Event::Scheduled(place) => {
                let what = world.scenario().events[place].what.clone();
                self.scheduled(&what);
            }
            // wait until the old process has left
            Event::Start(node) if world.stage.cluster.nodes[node].status == ProcessStatus::Leaving => {
                world.queue.push(world.now().plus(START_AGAIN), Event::Start(node));
            }
            Event::Start(node) => world.start_process(node),
            Event::Resume(node, incarnation) => self.resume(node, incarnation),
            Event::Restore(id) => world.restore_links(Some(id)),
            Event::Unsuspect(node, peer) | Event::Look(node, peer) => world.look(node, peer),
            Event::LeaveOver(node, incarnation) => {
                if world.incarnation(node) == incarnation {
                    world.end_leaving(node);
                }
            }
            Event::Probe(node) => self.probe(node),
            Event::Sample => {
                self.strategy.sample(world);
                let next = world.now().plus(world.scenario().sample_every);
                world.queue.push(next, Event::Sample);
            }
        }
    }

    fn scheduled(&mut self, what: &EventKind) {
        let world = &mut self.world;
        let now = world.now();

        match what {
            EventKind::Start(node) => world.start_process(*node),
            EventKind::Leave(node) => self.leave(*node),
            EventKind::Restart(node, back) => {
                self.leave(*node);
                self.world.queue.push(now.plus(*back), Event::Start(*node));
            }
            EventKind::Crash(node, back) => {
                world.end_process(*node, false);
                if let Some(back) = back {
                    world.queue.push(now.plus(*back), Event::Start(*node));
                }
            }
            EventKind::Pause(node, lasts) => {
                let state = &mut world.stage.cluster.nodes[*node];
                if state.runs() && !state.paused {
                    state.paused = true;
                    let incarnation = state.incarnation;
                    world.faults.push(Fault::Paused(*node));
                    world.queue.push(now.plus(*lasts), Event::Resume(*node, incarnation));
                }
            }
            EventKind::Clock { node, ppm, jump } => {
                world.stage.cluster.nodes[*node].clock.change(now, *ppm, *jump);
            }
            EventKind::Links(change, lasts) => world.change_links(change, *lasts),
            EventKind::Heal => world.restore_links(None),
            // the model of Redis follows the scenario by itself
            EventKind::Redis(_) => {}
            EventKind::Suspect { node, by, lasts } => {
                for one in by.iter().filter(|one| *one != node) {
                    world.suspect(*one, *node, *lasts);
                }
            }
        }
    }

    fn leave(&mut self, node: Endpoint) {
        let world = &mut self.world;
        let state = &mut world.stage.cluster.nodes[node];
        if state.status == ProcessStatus::Up {
            state.status = ProcessStatus::Leaving;
            state.serving = false;
            let incarnation = state.incarnation;
            world.faults.push(Fault::Leaving(node));
            world.queue.push(world.now().plus(LEAVE_MAX), Event::LeaveOver(node, incarnation));
        }
    }

    /// Resumes a paused node. It gets everything that came in the meantime, in the same order.
    fn resume(&mut self, node: Endpoint, incarnation: u64) {
        let state = &mut self.world.stage.cluster.nodes[node];
        if state.incarnation != incarnation || !state.paused {
            return;
        }
        state.paused = false;
        self.world.faults.push(Fault::Resumed(node));
        self.tell_faults();
        let timeout = self.world.scenario().nodes.client_timeout;
        let now: Nanos = self.world.stage.scenario_time();
        for event in std::mem::take(&mut self.world.backlog[node]) {
            match event {
                // the client has waited, or has given up
                Event::Retry(request) if now.since(request.at) <= timeout => self.wake(&request),
                Event::Retry(request) => self.world.decide(&request, Verdict::denied(Reason::Unanswered)),
                event => self.happen(event),
            }
            self.tell_faults();
        }
    }

    fn wake(&mut self, request: &Request) {
        self.strategy.arrival(&mut self.world, request);
    }
}
