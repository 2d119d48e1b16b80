//! The calls that decide provisionally. See [`crate::requests::provisional`].

mod billing;
mod disk;

use std::sync::Arc;

use self::billing::Billing;
use super::{Attempt, Knowledge, Node, NodeConfig};
use crate::model::decision::{Check, CheckError, Decision, LimitRef, Reason};
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::Limiter;
use crate::requests::provisional::{Ledger, with_largest_plan};

/// A node keeps its provisional counts until it has been ready for this long. So one that loses its share again and again
/// does not allow a key's remaining tokens each time.
const COUNTS_KEPT: Nanos = Nanos::from_secs(60);

/// The provisional decisions of a node.
#[derive(Clone, Copy, Debug)]
pub struct Provisional<'a>(&'a Node);

/// How many provisional decisions a node has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProvisionalTally {
    /// The checks that it has allowed.
    pub allowed: u64,
    /// The checks that it has denied.
    pub denied: u64,
}

#[derive(Debug)]
pub(super) struct State {
    /// `None` while it has no counts.
    limiter: Option<Limiter>,
    /// When the node was last seen without a share.
    unready_at: Instant,
    has_stored_records: bool,
    tally: ProvisionalTally,
    ledger: Ledger,
    billing: Option<Billing>,
}

impl State {
    pub fn new(config: &NodeConfig) -> Self {
        Self {
            limiter: None,
            unready_at: Instant::START,
            has_stored_records: false,
            tally: ProvisionalTally::default(),
            ledger: Ledger::new(&config.replica, config.max_keys),
            billing: None,
        }
    }
}

impl Node {
    /// Gives access to the decisions that replace "allow everything" while the node has no share.
    #[must_use]
    #[doc(hidden)]
    pub const fn provisional(&self) -> Provisional<'_> {
        Provisional(self)
    }

    /// Drops the provisional counts when their time is up. Returns whether provisional grants have yet to be billed.
    pub(super) fn tick_provisional(&self, now: Now) -> bool {
        let mut state = self.provisional.lock();
        if !self.summary().is_ready() {
            state.unready_at = now.at;
        } else if now.at.since(state.unready_at) >= COUNTS_KEPT {
            state.limiter = None;
        }
        !state.ledger.is_empty()
    }
}

/// No denial counts toward a ban, and no request waits.
impl Provisional<'_> {
    /// Tells a starting node that it has restored the settings of keys, even if there are none. Until it has them, each key
    /// gets its limit's largest plan.
    pub fn note_stored_records(&self) {
        self.0.provisional.lock().has_stored_records = true;
    }

    /// Decides a check that [`Node::check`] has found unavailable.
    ///
    /// # Errors
    /// [`CheckError`]. The cluster may have a limit or a plan that this node lacks.
    pub fn check(&self, check: &Check<'_>, now: Now) -> Result<Decision, CheckError> {
        let state = &mut *self.0.provisional.lock();
        let decision = self.with_limiter(state, &[*check], now, |own, all| own.check(&all[0], now, Attempt::First))?;
        self.note_outcome(state, &[*check], decision.allowed, now);
        Ok(decision)
    }

    /// Decides checks together, all or none.
    ///
    /// # Errors
    /// As for [`Node::check_all`].
    pub fn check_all(&self, checks: &[Check<'_>], now: Now) -> Result<Vec<Decision>, (usize, CheckError)> {
        let state = &mut *self.0.provisional.lock();
        let decisions = self.with_limiter(state, checks, now, |own, all| own.check_all(all, now, &[]))?;
        self.note_outcome(state, checks, decisions.iter().all(|decision| decision.allowed), now);
        Ok(decisions)
    }

    /// Takes the cost of `check` even if its key has fewer tokens, like [`Node::charge`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn charge(&self, check: &Check<'_>, now: Now) -> Result<Decision, CheckError> {
        let state = &mut *self.0.provisional.lock();
        let decision = self.charge_limiter(state, check, now)?;
        self.add_to_ledger(state, check, now);
        Ok(decision)
    }

    /// Takes the cost of a check that was provisionally `denied`, like [`Node::count_denied`].
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn count_denied(&self, check: &Check<'_>, denied: &Decision, now: Now) -> Result<Decision, CheckError> {
        let state = &mut *self.0.provisional.lock();
        let decision = self.with_limiter(state, &[*check], now, |own, all| own.count_denied(&all[0], denied, now))?;

        // a dry run has allowed the check, and so has billed it
        if !denied.allowed && denied.reason != Some(Reason::Banned) {
            self.add_to_ledger(state, check, now);
        }
        Ok(decision)
    }

    /// Bills a check that a dry run has allowed although the node was unavailable.
    pub fn note_dry_run(&self, check: &Check<'_>, now: Now) {
        self.add_to_ledger(&mut self.0.provisional.lock(), check, now);
    }

    /// How many checks the node has decided provisionally.
    #[must_use]
    pub fn tally(&self) -> ProvisionalTally {
        self.0.provisional.lock().tally
    }

    fn charge_limiter(&self, state: &mut State, check: &Check<'_>, now: Now) -> Result<Decision, CheckError> {
        let charge = |own: &Limiter, all: &[Check<'_>]| own.charge(all[0].limit, check.key, check.cost, now);
        self.with_limiter(state, &[*check], now, charge).map(|(decision, _)| decision)
    }

    /// Brings the provisional limiter up to date for the keys of `checks`. Then passes it to `call`, with the checks as it
    /// has to decide them.
    fn with_limiter<T>(
        &self,
        state: &mut State,
        checks: &[Check<'_>],
        now: Now,
        call: impl FnOnce(&Limiter, &[Check<'_>]) -> T,
    ) -> T {
        let table = self.0.table();
        let catalog = Arc::clone(&table.catalog());
        state.unready_at = now.at;
        let limiter = state.limiter.get_or_insert_with(|| Limiter::beside(table));
        limiter.table().use_catalog(&catalog, now);

        let knows_plans = state.has_stored_records || self.0.summary().knowledge > Knowledge::Nothing;
        let with_plan = |check| if knows_plans { check } else { with_largest_plan(&catalog, check) };
        let checks: Vec<Check<'_>> = checks.iter().copied().map(with_plan).collect();

        for check in &checks {
            // while a member's table is being copied, the counts of the disk are in the previous one
            let id = table.key_id(check.limit, check.key);
            let cluster = self.0.lock();
            let previous = cluster.replication.previous_entry(table, id).cloned();
            let present = table.lock(id).entry(id).cloned();
            drop(cluster);
            limiter.follow(check, previous.into_iter().chain(present), now);
        }
        call(limiter, &checks)
    }

    fn note_outcome(&self, state: &mut State, checks: &[Check<'_>], is_allowed: bool, now: Now) {
        for check in checks.iter().filter(|check| check.cost > 0) {
            if is_allowed {
                state.tally.allowed += 1;
                self.add_to_ledger(state, check, now);
            } else {
                state.tally.denied += 1;
            }
        }
    }

    fn add_to_ledger(&self, state: &mut State, check: &Check<'_>, now: Now) {
        if check.cost > 0
            && let Some(rule) = self.metered_rule(check.limit, check.key, now)
        {
            state.ledger.add(check, &rule, now);
        }
    }

    /// The rule under which the usage of a key is counted. `None` unless it is metered.
    fn metered_rule(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Option<Arc<Rule>> {
        let catalog = self.0.table().catalog();
        let rule = catalog.rule(limit, key, now).ok().filter(|rule| rule.is_metered())?;
        Some(rule.for_counting().unwrap_or_else(|| rule.into_owned()))
    }
}
