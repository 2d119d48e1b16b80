//! Creates the requests of a run: when they arrive, at which node, for which key and at which cost.

mod course;
mod place;

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use spillgate_core::time::Nanos;

use crate::cluster::Cluster;
use crate::observe::Request;
use crate::random::{Purpose, Random, Weighted};
use crate::scenario::{Arrivals, Cost, Endpoint, KeyChoice, KeyIndex, NodeChoice, Phases, Scenario, Shape, Workload};
use course::Course;
use place::Place;

/// All requests of a run in order of time. Each is drawn only when its time has come.
#[derive(Debug)]
pub struct Sources<'s> {
    scenario: &'s Scenario,
    sources: Vec<Source<'s>>,
    /// Select the nodes for clients that retry, one for each workload.
    retries: Vec<Place<'s>>,
    requests: u64,
}

/// One stream of requests.
#[derive(Debug)]
struct Source<'s> {
    workload: usize,
    spec: &'s Workload,
    course: Course<'s>,
    /// When the next burst begins, since the start of the workload, with the remaining fraction of a nanosecond. A
    /// single request is a burst of one.
    next: Option<(Nanos, f64)>,
    /// The times and keys of the remaining requests of the bursts that have begun.
    pending: BinaryHeap<Reverse<(Nanos, KeyIndex)>>,
    /// The remaining checks of the batch that has begun, the last one first.
    batch: Vec<Request>,
    /// The next row of a recorded workload.
    row: usize,
    place: Place<'s>,
    popularity: Option<Weighted>,
    random: Random,
}

impl<'s> Sources<'s> {
    /// Creates the sources of a scenario with a seed.
    #[must_use]
    pub fn new(scenario: &'s Scenario, seed: u64) -> Self {
        let mut sources = Vec::new();
        let mut retries = Vec::new();
        for (workload, spec) in scenario.workloads.iter().enumerate() {
            let mut add = |rate: f64, phase: Option<(usize, usize)>, place: Place<'s>| {
                let number = u32::try_from(sources.len()).unwrap_or(u32::MAX);
                sources.push(Source::new(
                    workload,
                    spec,
                    rate,
                    phase,
                    place,
                    Random::new(seed, Purpose::Workload(number)),
                ));
            };
            match (&spec.nodes, spec.phases) {
                (NodeChoice::Weighted(weights), Phases::PerNode) => {
                    let total: f64 = weights.iter().sum();
                    for (node, weight) in weights.iter().enumerate().filter(|(_, w)| **w > 0.0) {
                        add(spec.rate * weight / total, Some((node, weights.len())), Place::one(node));
                    }
                }
                _ => add(spec.rate, None, Place::new(&spec.nodes, scenario.nodes.all.len())),
            }
            retries.push(Place::new(&spec.nodes, scenario.nodes.all.len()));
        }

        Self { scenario, sources, retries, requests: 0 }
    }

    /// When the next request arrives, since the start of the workload, and its source.
    #[must_use]
    pub fn peek(&self) -> Option<(Nanos, usize)> {
        let mut first: Option<(Nanos, usize)> = None;
        for (place, source) in self.sources.iter().enumerate() {
            if let Some(at) = source.next_at()
                && first.is_none_or(|(earliest, _)| at < earliest)
            {
                first = Some((at, place));
            }
        }
        first
    }

    /// Returns the next request of a source.
    ///
    /// # Errors Returns the request as the error if no node accepts it.
    pub fn take(&mut self, source: usize, cluster: &Cluster, clients: &mut Random) -> Result<Request, Request> {
        self.requests += 1;
        let id = self.requests;
        let source = &mut self.sources[source];
        if let Some(check) = source.batch.pop() {
            let check = Request { id, first: id, ..check };
            return if cluster.nodes[check.node].serving { Ok(check) } else { Err(check) };
        }

        let at = source.next_at().unwrap_or_default();
        let pending_key = source.take_pending(at);
        let key = pending_key.unwrap_or_else(|| source.draw_key());
        let cost = source.draw_cost();
        let picked = source.recorded_node().unwrap_or_else(|| source.place.pick(at, key, &mut source.random));
        let node = source.place.serving(picked, cluster, clients);
        if pending_key.is_none() {
            source.begin_burst(at, key);
            source.advance();
        }

        let request = Request {
            id,
            first: id,
            attempt: 1,
            workload: source.workload as u16,
            limit: source.spec.limit,
            key,
            cost,
            node: node.unwrap_or(picked),
            at,
        };
        source.batch.extend((1..source.spec.burst.batch).rev().map(|n| Request { key: key + n, ..request }));
        if node.is_some() { Ok(request) } else { Err(request) }
    }

    /// Returns the next attempt of a client that retries `request`.
    ///
    /// # Errors Returns the new request as the error if no node accepts it.
    pub fn again(
        &mut self,
        request: Request,
        at: Nanos,
        cluster: &Cluster,
        clients: &mut Random,
    ) -> Result<Request, Request> {
        self.requests += 1;
        let workload = usize::from(request.workload);
        let place = &mut self.retries[workload];
        let picked = match self.scenario.workloads[workload].phases {
            Phases::Together => place.pick(at, request.key, clients),
            Phases::PerNode => request.node,
        };
        let node = place.serving(picked, cluster, clients);
        let request = Request { id: self.requests, at, node: node.unwrap_or(picked), ..request };
        if node.is_some() { Ok(request) } else { Err(request) }
    }

    /// A number for a request that belongs to no workload.
    pub(crate) const fn number(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }
}

impl<'s> Source<'s> {
    fn new(
        workload: usize,
        spec: &'s Workload,
        rate: f64,
        of: Option<(usize, usize)>,
        place: Place<'s>,
        mut random: Random,
    ) -> Self {
        let phase = of.map_or(0.0, |(node, nodes)| node as f64 / nodes as f64);
        let bursts_per_second = rate / f64::from(spec.burst.requests * spec.burst.batch);
        let course = Course::new(&spec.shape, bursts_per_second, phase, &mut random);
        let KeyChoice { count, skew, .. } = spec.keys;
        let popularity = (count > 1 && skew > 0.0).then(|| Weighted::zipf(count as usize, skew));

        let mut source = Self {
            workload,
            spec,
            course,
            next: Some((spec.span.0, 0.0)),
            pending: BinaryHeap::new(),
            batch: Vec::new(),
            row: 0,
            place,
            popularity,
            random,
        };

        if let Shape::Trace(rows) = &spec.shape {
            source.row = rows.partition_point(|row| row.at < spec.span.0);
            source.next = rows.get(source.row).map(|row| (row.at, 0.0));
            source.end();
        } else {
            while source.course.until <= spec.span.0 {
                source.course.advance(&mut source.random);
            }
            // evenly spaced sources do not all begin at the same moment
            let first = match spec.arrivals {
                Arrivals::Poisson => source.random.exponential(),
                Arrivals::Constant => source.random.unit(),
            };
            source.advance_by(first);
        }
        source
    }

    /// When the next request arrives.
    fn next_at(&self) -> Option<Nanos> {
        let of_batch = self.batch.last().map(|check| check.at);
        let of_burst = self.pending.peek().map(|Reverse((at, _))| *at);
        [of_batch, of_burst, self.next.map(|(at, _)| at)].into_iter().flatten().min()
    }

    /// Takes the request of a running burst that arrives at `at`, and returns its key.
    fn take_pending(&mut self, at: Nanos) -> Option<KeyIndex> {
        let Reverse((due, key)) = *self.pending.peek()?;
        if due > at {
            return None;
        }
        self.pending.pop();
        Some(key)
    }

    /// Draws the times of the requests that follow the first one of a burst.
    fn begin_burst(&mut self, at: Nanos, key: KeyIndex) {
        for _ in 1..self.spec.burst.requests {
            let due = at.plus(Nanos(self.random.between(0, self.spec.burst.within.0)));
            if due < self.spec.span.1 {
                self.pending.push(Reverse((due, key)));
            }
        }
    }

    /// Draws the key of the next burst. With batches, this is the first of the user's keys.
    fn draw_key(&mut self) -> KeyIndex {
        if let Shape::Trace(rows) = &self.spec.shape {
            return rows.get(self.row).map_or(0, |row| row.key);
        }
        let KeyChoice { first, count, .. } = self.spec.keys;
        let rank = match &self.popularity {
            Some(popularity) => popularity.pick(&mut self.random) as u32,
            None if count > 1 => self.random.below(u64::from(count)) as u32,
            None => 0,
        };
        first + rank - rank % self.spec.burst.batch
    }

    fn recorded_node(&self) -> Option<Endpoint> {
        let Shape::Trace(rows) = &self.spec.shape else { return None };
        rows.get(self.row)?.node
    }

    fn draw_cost(&mut self) -> u64 {
        if let Shape::Trace(rows) = &self.spec.shape {
            return rows.get(self.row).map_or(1, |row| row.cost);
        }
        match &self.spec.cost {
            Cost::OneOf(costs) if costs.len() == 1 => costs[0],
            Cost::OneOf(costs) => costs[self.random.below(costs.len() as u64) as usize],
            Cost::Between(least, most) => self.random.between(*least, *most),
        }
    }

    fn advance(&mut self) {
        if let Shape::Trace(rows) = &self.spec.shape {
            self.row += 1;
            self.next = rows.get(self.row).map(|row| (row.at, 0.0));
            return self.end();
        }
        let step = match self.spec.arrivals {
            Arrivals::Poisson => self.random.exponential(),
            Arrivals::Constant => 1.0,
        };
        self.advance_by(step);
    }

    /// Moves on until the rate has added up to `requests` more.
    fn advance_by(&mut self, mut requests: f64) {
        let Some((mut at, mut rest)) = self.next else { return };
        loop {
            if at >= self.spec.span.1 {
                self.next = None;
                return;
            }
            let room = (self.course.until.since(at).0 as f64 - rest) / 1e9 * self.course.rate;
            if requests <= room && self.course.rate > 0.0 {
                let passed = requests / self.course.rate * 1e9 + rest;
                let whole = passed.floor();
                at = at.plus(Nanos(whole as u64));
                rest = passed - whole;
                break;
            }
            requests -= room.max(0.0);
            at = self.course.until;
            rest = 0.0;
            if self.course.until < self.spec.span.1 {
                self.course.advance(&mut self.random);
            }
        }
        self.next = Some((at, rest));
        self.end();
    }

    /// Ends the source if its next request is after the end of the workload's time span.
    fn end(&mut self) {
        self.next = self.next.filter(|(at, _)| *at < self.spec.span.1);
    }
}
