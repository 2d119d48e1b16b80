//! The steps by which recounts change all slices.
//!
//! No step walks the table. An entry remembers how many steps it has taken. It takes the missed steps when it is next
//! touched, before anything else is applied to it.

use std::sync::Arc;

use super::portion::Portion;
use super::share::Share;
use crate::time::Now;

/// What a step does to every slice. Below, `share` is the share of the key in the step's portion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The slice keeps only the fraction `share` of its share and of its tokens. Until the division, the slice then
    /// grants no more than the division is sure to give it.
    Close,
    /// The slice gets its share back, up to `share`, because the recount has stalled.
    Widen,
    /// The slice becomes the fraction `share` of what the counts leave.
    Divide,
}

/// A step of a recount.
#[derive(Clone, Debug)]
pub struct Step {
    pub change: Change,
    /// What the recount gives this node.
    pub portion: Arc<Portion>,
    /// The number of the recount at this node.
    pub recount: u32,
    pub at: Now,
}

impl Step {
    /// A division without a recount, which gives the node `share` of every key.
    pub fn uniform(share: Share, at: Now) -> Self {
        Self { change: Change::Divide, portion: Arc::new(Portion::uniform(share)), recount: 0, at }
    }
}

/// The last division, and the steps since.
#[derive(Clone, Debug)]
pub struct Steps {
    division: Step,
    since: Vec<Step>,
    /// The number of all steps so far, modulo 256.
    taken: u8,
}

impl Steps {
    /// An entry must not miss more steps than this.
    pub const MISSED_MAX: u8 = 128;

    /// Creates the steps of a node that has `share` of every key.
    pub fn new(share: Share) -> Self {
        Self { division: Step::uniform(share, Now::at(crate::time::Nanos::ZERO)), since: Vec::new(), taken: 0 }
    }

    pub fn push(&mut self, step: Step) {
        if step.change == Change::Divide {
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

    /// The last division.
    pub const fn division(&self) -> &Step {
        &self.division
    }

    /// The last step, if the slices are closed.
    #[inline]
    pub fn closed(&self) -> Option<&Step> {
        self.since.last()
    }

    /// The steps since the last division.
    pub fn since_division(&self) -> &[Step] {
        &self.since
    }

    /// The steps that an entry has missed if it has `taken` steps so far. A division makes all earlier steps
    /// irrelevant.
    pub fn missed(&self, taken: u8) -> impl Iterator<Item = &Step> {
        let missed = self.taken.wrapping_sub(taken);
        debug_assert!(missed <= Self::MISSED_MAX);
        let known = (self.since.len() + 1).saturating_sub(missed.into());
        std::iter::once(&self.division).chain(&self.since).skip(known)
    }
}
