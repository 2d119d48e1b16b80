//! What a round does with the jobs of one count: it decides them all on the stored value, and writes once.

use std::time::{Duration, Instant};

use spillgate_core::internals::store::{SharedCount, StoreOp, ValueError};
use spillgate_core::node::Limiter;
use spillgate_core::time::Now;
use tokio::sync::mpsc;

use super::claims::{self, Claim};
use super::connection::{Stored, Write};
use super::job::{Job, Reply};

/// After so many lost races, a node claims a turn.
const LOSSES_MAX: u32 = 2;

/// The jobs that wait for one count, in the order of their arrival.
pub(super) struct Waiting {
    pub jobs: Vec<Job>,
    pub since: Instant,
    pub losses: u32,
    claim: Option<Claim>,
}

/// What to do about a count that has been read.
pub(super) enum Step {
    /// The jobs have changed nothing.
    Reply(Decided),
    /// The decisions hold if this write succeeds.
    Write(Decided, Write),
    /// It is not this node's turn. The write adds its claim, unless it has one.
    Wait(Option<Write>),
}

/// The count after all jobs. For each job, its reply and whether it has changed the count.
pub(super) struct Decided {
    count: SharedCount,
    replies: Vec<(Reply, bool)>,
}

impl Decided {
    fn has_changes(&self) -> bool {
        self.replies.iter().any(|(_, has_changed)| *has_changed)
    }
}

impl Waiting {
    pub fn new() -> Self {
        Self { jobs: Vec::new(), since: Instant::now(), losses: 0, claim: None }
    }

    /// `trip` is the time that it has taken to read `stored`.
    pub fn step(
        &mut self,
        stored: Option<&Stored>,
        trip: Duration,
        limiter: &Limiter,
        now: Now,
    ) -> Result<Step, ValueError> {
        let (count, rest) = match stored {
            Some(stored) => SharedCount::from_bytes(&stored.value)?,
            None => (limiter.known_count(&self.jobs[0].requests[0], now), &[][..]),
        };

        let claims = claims::read(rest, now)?;
        let place = claims.iter().position(|claim| Some(*claim) == self.claim);
        if place.is_some_and(|place| place > 0) {
            return Ok(Step::Wait(None));
        }

        let decided = self.decide(count, limiter, now);
        // a node with a claim writes in any case, to remove it
        if place.is_none() && !decided.has_changes() {
            return Ok(Step::Reply(decided));
        }

        if place.is_none() && (!claims.is_empty() || self.losses >= LOSSES_MAX) {
            self.losses = 0;
            return Ok(Step::Wait(Some(Write::Append(
                self.claim.insert(claims::new(claims.len(), trip, now)).to_vec(),
            ))));
        }

        let mut value = decided.count.to_bytes();
        value.extend(claims.iter().skip(1).flatten());
        let write = Write::replacing(stored, value, decided.count.kept_until(), now);
        Ok(Step::Write(decided, write))
    }

    fn decide(&self, mut count: SharedCount, limiter: &Limiter, now: Now) -> Decided {
        let mut replies = Vec::with_capacity(self.jobs.len());
        for job in &self.jobs {
            let before = count.clone();
            let results = job.requests.iter().map(|one| (one.clone(), limiter.carry_out_shared(one, &mut count, now)));
            let results: Vec<_> = results.collect();
            let is_denied = results.iter().any(|(one, result)| one.op == StoreOp::Check && !result.decision.allowed);
            // a single denial takes nothing, but may bring a new rate
            if job.is_trial || is_denied && results.len() > 1 {
                count.clone_from(&before);
            }
            let has_changed = count != before;
            replies.push((Reply { results, before, changed: None }, has_changed));
        }
        Decided { count, replies }
    }

    /// Tells the node the count, and the callers their results. `queue` takes the jobs that undo these.
    pub fn reply(self, decided: Decided, limiter: &Limiter, queue: &mpsc::UnboundedSender<Job>, now: Now) {
        let with_callers = self.jobs.iter().zip(&decided.replies).filter(|(job, _)| job.caller.is_some());
        let results = with_callers.flat_map(|(_, (reply, _))| &reply.results);
        let unbooked = results.map(|(request, result)| request.unbooked(result)).sum();
        let writer = decided.replies.iter().rposition(|(_, has_changed)| *has_changed);
        limiter.adopt_shared(
            &self.jobs[writer.unwrap_or(0)].requests[0],
            &decided.count,
            writer.is_some(),
            unbooked,
            now,
        );

        for (job, (mut reply, has_changed)) in self.jobs.into_iter().zip(decided.replies) {
            reply.changed = has_changed.then(|| (job.name, queue.clone()));
            if let Some(caller) = job.caller {
                // the reply to a caller that has gone is dropped
                let _ = caller.send(reply);
            }
        }
    }
}
