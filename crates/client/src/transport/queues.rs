//! Holds the requests that are not sent yet, and forms batches of them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::health::Health;
use super::job::{Failure, Job, Lane};
use crate::error::NoResponse;

/// The most requests in one write. It bounds how many wait behind a slow one, and how many a broken connection fails.
const BATCH_MAX: usize = 64;
/// If a batch takes longer than this, the next one does not wait for it, and gets another connection.
const BATCH_TIME: Duration = Duration::from_millis(5);
/// The most batches of one queue that are under way, except in [`Lane::Alone`].
const BATCHES_MAX: usize = 8;

/// Requests that are under way together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batch {
    pub lane: Lane,
    pub timeout: Duration,
    started: Instant,
}

/// The unsent requests of one lane that have the same timeout, so that none waits behind a longer timeout.
struct Queue {
    lane: Lane,
    timeout: Duration,
    jobs: VecDeque<Job>,
    /// When each batch that is under way was started, the latest one last.
    batches: Vec<Instant>,
}

impl Queue {
    /// When the next batch may start. Returns `None` if there is none, or if it must wait for another to finish.
    fn next_start(&self, now: Instant) -> Option<Instant> {
        if self.jobs.is_empty() {
            return None;
        }
        match self.batches.last() {
            Some(latest) if self.lane != Lane::Alone => {
                (self.batches.len() < BATCHES_MAX).then(|| *latest + BATCH_TIME)
            }
            _ => Some(now),
        }
    }
}

/// All queues that have requests, unsent or under way.
#[derive(Default)]
pub(super) struct Queues(Vec<Queue>);

impl Queues {
    fn position(&self, lane: Lane, timeout: Duration) -> Option<usize> {
        self.0.iter().position(|queue| (queue.lane, queue.timeout) == (lane, timeout))
    }

    /// The queue in which `job` belongs.
    pub fn of(&mut self, job: &Job) -> &mut VecDeque<Job> {
        let lane = job.timing.lane;
        let timeout = job.timing.timeout;
        let at = self.position(lane, timeout).unwrap_or_else(|| {
            self.0.push(Queue { lane, timeout, jobs: VecDeque::new(), batches: Vec::new() });
            self.0.len() - 1
        });
        &mut self.0[at].jobs
    }

    /// When the next batch of any queue may start.
    pub fn next_start(&self) -> Option<Instant> {
        let now = Instant::now();
        self.0.iter().filter_map(|queue| queue.next_start(now)).min()
    }

    /// Takes a batch that may start now. Fails the requests for whose timeout the daemon has been silent already.
    pub fn start(&mut self, health: &Health) -> Option<(Batch, VecDeque<Job>)> {
        self.0.retain_mut(|Queue { timeout, jobs, batches, .. }| {
            if health.hangs(*timeout) {
                let failure = Failure::Unsent(NoResponse::Timeout(*timeout));
                jobs.drain(..).for_each(|mut job| job.fail(failure.clone()));
            }
            while jobs.pop_front_if(|job| job.is_cancelled()).is_some() {}
            !jobs.is_empty() || !batches.is_empty()
        });
        let now = Instant::now();
        let queue = self.0.iter_mut().find(|queue| queue.next_start(now).is_some_and(|start| start <= now))?;
        let size = if queue.lane == Lane::Alone { 1 } else { queue.jobs.len().min(BATCH_MAX) };
        queue.batches.push(now);
        Some((Batch { lane: queue.lane, timeout: queue.timeout, started: now }, queue.jobs.drain(..size).collect()))
    }

    pub fn finish(&mut self, batch: Batch) {
        let Some(at) = self.position(batch.lane, batch.timeout) else { return };
        let batches = &mut self.0[at].batches;
        if let Some(at) = batches.iter().rposition(|started| *started == batch.started) {
            batches.remove(at);
        }
    }
}
