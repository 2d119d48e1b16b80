//! Decides a batch of all or none. Memcached can't change several values together.
//!
//! So all counts are tried first, and a batch that is denied then has written nothing. If another request takes the
//! last tokens of one count after the trial, the batch gives back what it has taken from the others.

use futures_util::future::join_all;
use indexmap::IndexMap;
use spillgate_core::decision::{Check, Decision, Reason};
use spillgate_core::internals::key::KeyId;
use spillgate_core::internals::requests::SharedRequest;
use spillgate_core::internals::store::StoreOp;
use spillgate_core::node::Attempt;

use super::Memcached;
use super::job::Reply;
use crate::driver::{BatchError, Driver, StoreDecisions};

/// The checks of one count.
#[derive(Default)]
struct Group {
    indices: Vec<usize>,
    requests: Vec<SharedRequest>,
    reply: Option<Reply>,
}

struct Batch<'b> {
    driver: &'b Driver,
    checks: &'b [Check<'b>],
    attempts: Vec<Attempt>,
    decisions: Vec<Option<Decision>>,
    groups: IndexMap<KeyId, Group>,
    /// The indices of the checks that the node has yet to decide, because no server keeps their counts or responds.
    local: Vec<usize>,
    is_denied: bool,
}

const fn denies(decision: &Decision) -> bool {
    !decision.allowed && decision.reason.is_some()
}

impl Memcached {
    pub(super) async fn all(&self, driver: &Driver, checks: &[Check<'_>], attempts: &[Attempt]) -> StoreDecisions {
        let mut batch = Batch::new(driver, checks, attempts)?;
        if batch.groups.is_empty() {
            return Ok(batch.decisions);
        }
        batch.ask_node(true)?;
        if batch.is_denied || batch.groups.len() > 1 {
            batch.ask_servers(self, true).await;
        }
        if !batch.is_denied {
            batch.ask_servers(self, false).await;
        }
        batch.ask_node(batch.is_denied)?;

        let mut decisions = batch.conclude();
        excuse_peers(driver, checks, &mut decisions);
        Ok(decisions)
    }
}

/// If a server has denied the batch, nobody waits for the peers. So a check that lacks their tokens is not at fault.
fn excuse_peers(driver: &Driver, checks: &[Check<'_>], decisions: &mut [Option<Decision>]) {
    let is_final = |decision: &Decision| denies(decision) && !decision.reason.is_some_and(Reason::awaits_peers);
    if !decisions.iter().flatten().any(is_final) {
        return;
    }

    for (check, decision) in checks.iter().zip(decisions) {
        if let Some(decision) = decision.as_mut().filter(|decision| decision.reason == Some(Reason::Unconfirmed)) {
            driver.node().table().forget_attempt(check, decision, driver.now());
            *decision = Decision { allowed: false, reason: None, ..*decision };
        }
    }
}

impl<'b> Batch<'b> {
    fn new(driver: &'b Driver, checks: &'b [Check<'b>], attempts: &[Attempt]) -> Result<Self, BatchError> {
        let mut groups: IndexMap<KeyId, Group> = IndexMap::new();
        let mut local = Vec::new();
        for (index, check) in checks.iter().enumerate() {
            let request = driver.node().limiter().shared_request(check, StoreOp::Check, driver.now());
            let Some(request) = request.map_err(|error| BatchError { index, error })? else {
                local.push(index);
                continue;
            };
            let group = groups.entry(request.id).or_default();
            group.indices.push(index);
            group.requests.push(request);
        }
        let decisions = vec![None; checks.len()];
        Ok(Self { driver, checks, attempts: attempts.to_vec(), decisions, groups, local, is_denied: false })
    }

    fn ask_node(&mut self, is_trial: bool) -> Result<(), BatchError> {
        let checks: Vec<_> = self.local.iter().map(|index| (self.checks[*index], self.attempts[*index])).collect();
        let decided = self.driver.node().limiter().check_part(&checks, is_trial, self.driver.now());
        let decisions = decided.map_err(|(index, error)| BatchError { index: self.local[index], error })?;
        for (&index, decision) in self.local.iter().zip(decisions) {
            self.is_denied |= denies(&decision);
            self.decisions[index] = Some(decision);
            // a further decision replaces this one in the statistics
            if decision.reason.is_some() || self.attempts[index] != Attempt::First {
                self.attempts[index] = Attempt::Again(decision.reason);
            }
        }
        if self.is_denied {
            self.local.clear();
        }
        Ok(())
    }

    async fn ask_servers(&mut self, memcached: &Memcached, is_trial: bool) {
        let sent: Vec<_> = self.groups.values().map(|group| memcached.send(group.requests.clone(), is_trial)).collect();
        for (reply, group) in join_all(sent).await.into_iter().zip(self.groups.values_mut()) {
            match &reply {
                Some(reply) => self.is_denied |= reply.results.iter().any(|(_, result)| denies(&result.decision)),
                None => self.local.extend(&group.indices),
            }
            group.reply = reply;
        }
        self.groups.retain(|_, group| group.reply.is_some());
    }

    /// The replies of a denied batch are dropped, which gives their tokens back.
    fn conclude(mut self) -> Vec<Option<Decision>> {
        let limiter = self.driver.node().limiter();
        let now = self.driver.now();
        for Group { indices, reply, .. } in self.groups.into_values() {
            let Some(reply) = reply else { continue };
            for (index, (request, result)) in indices.into_iter().zip(&reply.results) {
                let mut decision = result.decision;
                if self.is_denied {
                    decision = limiter.deny_shared(request, &reply.before, decision.reason, now);
                }
                limiter.note_shared(request, &decision, self.attempts[index], now);
                self.decisions[index] = Some(decision);
            }
            if !self.is_denied {
                reply.keep();
            }
        }
        self.decisions
    }
}
