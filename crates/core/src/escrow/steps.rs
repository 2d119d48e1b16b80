//! The steps by which a recount changes all slices.
//!
//! A recount shares out each key's remaining tokens among the members anew. A node first *closes* its slices: it cuts
//! them down, and stops exchanging pieces. When all members have closed, each node *divides*: it replaces each slice
//! with its share of the tokens that are left.
//!
//! A takeover replaces only the slices of the limits that continue: first with nothing, and then with the node's share
//! among the living members.
//!
//! Steps are applied lazily, so that no step has to walk the table. An entry remembers how many steps it has taken. It
//! takes the missed steps when it is next used, before anything else is applied to it.

use std::sync::Arc;

use super::portion::Portion;
use super::share::Share;
use crate::model::limit::{OnPartition, Rule};
use crate::model::time::Now;

/// The [`Step::recount`] of a step that belongs to no recount. Recounts are numbered from 1.
pub const NO_RECOUNT: u32 = 0;

/// The keys to which a step applies. The fields are the cluster's `on_partition`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// The keys whose rule [continues](Rule::continues).
    Continuing(Option<OnPartition>),
    /// The keys whose rule does not.
    Others(Option<OnPartition>),
}

impl Scope {
    pub fn includes(self, rule: &Rule) -> bool {
        match self {
            Self::All => true,
            Self::Continuing(default) => rule.continues(default),
            Self::Others(default) => !rule.continues(default),
        }
    }
}

/// What a step of a recount does to every slice. Below, `share` is the share of the key that the recount gives this
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// The slice keeps only the fraction `share` of its share and of its tokens. So whatever it grants until the
    /// division, its new slice is sure to be able to pay for that.
    Close,
    /// Like `Close`, after a close for the same shares that no member has divided. The tokens that were cut off then are
    /// still in no slice. So a slice stays as it is, unless it has been reopened.
    CloseAgain(Reopened),
    /// The slice gets back the share that it had before it was closed, up to `share`. This happens when the recount has
    /// stalled, and only under a rule that [gains from it](is_worth_widening).
    Widen,
    /// The slice is replaced with the fraction `share` of the tokens that are left of the whole limit.
    Divide,
}

impl StepKind {
    /// Whether all slices are closed after the step.
    pub const fn closes(self) -> bool {
        matches!(self, Self::Close | Self::CloseAgain(_))
    }
}

/// Whether a stalled recount widens the slices under `rule`.
///
/// A wider slice only refills faster, and the next close cuts its tokens again. A slow limit would lose more than it gains.
pub fn is_worth_widening(rule: &Rule) -> bool {
    !rule.is_slow() && !rule.is_concurrency()
}

/// The slices that have grown since they were closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reopened {
    /// Whether the slices have been widened.
    pub by_widening: bool,
    /// The keys whose slices a takeover has replaced.
    pub by_takeover: Option<Scope>,
}

impl Reopened {
    pub fn includes(self, rule: &Rule) -> bool {
        self.by_widening && is_worth_widening(rule) || self.by_takeover.is_some_and(|scope| scope.includes(rule))
    }
}

/// A step of a recount.
#[derive(Clone, Debug)]
pub struct Step {
    pub change: StepKind,
    /// The share of each key that the recount gives this node.
    pub portion: Arc<Portion>,
    /// The number of the recount at this node.
    pub recount: u32,
    pub scope: Scope,
    pub at: Now,
}

impl Step {
    /// A step that gives the node `share` of every key, without a recount.
    pub fn uniform(share: Share, at: Now) -> Self {
        Self::at_once(Arc::new(Portion::uniform(share)), Scope::All, at)
    }

    /// A step that gives the node its `portion` of the keys in `scope`, without a recount.
    pub const fn at_once(portion: Arc<Portion>, scope: Scope, at: Now) -> Self {
        Self { change: StepKind::Divide, portion, recount: NO_RECOUNT, scope, at }
    }

    /// Whether the step replaces the slices of all keys.
    pub fn divides_all(&self) -> bool {
        self.change == StepKind::Divide && self.scope == Scope::All
    }
}

/// The last step that has divided all limits anew, and the later steps: those of takeovers, and of recounts that have not
/// got that far.
#[derive(Clone, Debug)]
pub struct Steps {
    division: Step,
    since: Vec<Step>,
    /// The index in `since` of the last step of a takeover.
    takeover: Option<usize>,
    /// Whether `since` has a step of a recount.
    is_closed: bool,
    /// The number of all steps so far, modulo 256.
    taken: u8,
}

impl Steps {
    /// The most steps that an entry may miss. An entry numbers its steps in one byte, so a much larger gap would wrap
    /// around.
    pub const MISSED_MAX: u8 = 128;

    /// Creates the steps of a node that has `share` of every key.
    pub fn new(share: Share) -> Self {
        let division = Step::uniform(share, Now::at(crate::model::time::Nanos::ZERO));
        Self { division, since: Vec::new(), takeover: None, is_closed: false, taken: 0 }
    }

    pub fn push(&mut self, step: Step) {
        if step.divides_all() {
            *self = Self { division: step, since: Vec::new(), takeover: None, is_closed: false, taken: self.taken };
        } else {
            match step.change {
                StepKind::Divide => self.takeover = Some(self.since.len()),
                StepKind::Close | StepKind::CloseAgain(_) | StepKind::Widen => self.is_closed = true,
            }
            self.since.push(step);
        }
        self.taken = self.taken.wrapping_add(1);
    }

    /// The number that an entry remembers once it has taken all steps.
    #[inline]
    pub const fn taken(&self) -> u8 {
        self.taken
    }

    /// The last step that has replaced all slices, which is the end of the last finished recount.
    pub const fn division(&self) -> &Step {
        &self.division
    }

    /// The last step that has replaced the slices under `rule`, with the number of steps since [`Self::division`].
    #[inline]
    pub fn division_for(&self, rule: &Rule) -> (&Step, usize) {
        let takeover = self.takeover.filter(|index| self.since[*index].scope.includes(rule));
        takeover.map_or((&self.division, 0), |index| (&self.since[index], index + 1))
    }

    /// The steps that apply to `rule` after [`Self::division_for`]. They belong to recounts that have not divided.
    #[inline]
    pub fn since_division(&self, rule: &Rule) -> impl DoubleEndedIterator<Item = &Step> {
        self.since[self.division_for(rule).1..].iter().filter(|step| step.scope.includes(rule))
    }

    /// The last step, if a recount has closed the slices under `rule` and has not divided yet.
    #[inline]
    pub fn closed(&self, rule: &Rule) -> Option<&Step> {
        if self.is_closed { self.since_division(rule).next_back() } else { None }
    }

    /// Whether a recount has closed some slices, and has not divided yet.
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// The steps that an entry has yet to apply, if it has `taken` steps so far. Steps before the last division are
    /// left out, because a division replaces the slice anyway.
    pub fn missed(&self, taken: u8) -> impl Iterator<Item = &Step> {
        let missed = self.taken.wrapping_sub(taken);
        debug_assert!(missed <= Self::MISSED_MAX);
        let known = (self.since.len() + 1).saturating_sub(missed.into());
        std::iter::once(&self.division).chain(&self.since).skip(known)
    }
}
