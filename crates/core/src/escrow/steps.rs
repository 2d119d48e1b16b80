//! The steps by which a recount changes all slices.
//!
//! A recount shares out each key's remaining tokens among the members anew. A node first *closes* its slices: it cuts
//! them down, and stops exchanging pieces. When all members have closed, each node *divides*: it replaces each slice
//! with its share of the tokens that are left.
//!
//! Steps are applied lazily, so that no step has to walk the table. An entry remembers how many steps it has taken. It
//! takes the missed steps when it is next used, before anything else is applied to it.

use std::sync::Arc;

use super::portion::Portion;
use super::share::Share;
use crate::model::time::Now;

/// What a step of a recount does to every slice. Below, `share` is the share of the key that the recount gives this
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// The slice keeps only the fraction `share` of its share and of its tokens. So whatever it grants until the
    /// division, its new slice is sure to be able to pay for that.
    Close,
    /// The slice gets back the share that it had before it was closed, up to `share`. This happens when the recount has
    /// stalled.
    Widen,
    /// The slice is replaced with the fraction `share` of the tokens that are left of the whole limit.
    Divide,
}

/// A step of a recount.
#[derive(Clone, Debug)]
pub struct Step {
    pub change: StepKind,
    /// The share of each key that the recount gives this node.
    pub portion: Arc<Portion>,
    /// The number of the recount at this node.
    pub recount: u32,
    pub at: Now,
}

impl Step {
    /// A step that gives the node `share` of every key, without a recount.
    pub fn uniform(share: Share, at: Now) -> Self {
        Self { change: StepKind::Divide, portion: Arc::new(Portion::uniform(share)), recount: 0, at }
    }
}

/// The last step that has divided the limits anew, and the steps of later recounts that have not got that far.
#[derive(Clone, Debug)]
pub struct Steps {
    division: Step,
    since: Vec<Step>,
    /// The number of all steps so far, modulo 256.
    taken: u8,
}

impl Steps {
    /// The most steps that an entry may miss. An entry numbers its steps in one byte, so a much larger gap would wrap
    /// around.
    pub const MISSED_MAX: u8 = 128;

    /// Creates the steps of a node that has `share` of every key.
    pub fn new(share: Share) -> Self {
        Self { division: Step::uniform(share, Now::at(crate::model::time::Nanos::ZERO)), since: Vec::new(), taken: 0 }
    }

    pub fn push(&mut self, step: Step) {
        if step.change == StepKind::Divide {
            self.division = step;
            self.since.clear();
        } else {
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

    /// The last step, if a recount has closed the slices and has not divided yet.
    #[inline]
    pub fn closed(&self) -> Option<&Step> {
        self.since.last()
    }

    /// The steps since the last division.
    pub fn since_division(&self) -> &[Step] {
        &self.since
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
