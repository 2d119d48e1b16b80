//! The steps by which recounts change all slices.
//!
//! No step walks the table. An entry remembers how many steps it has taken, and takes the others when it is next
//! touched, before anything else is applied to it.

use super::share::Share;
use crate::time::Now;

/// What a step does to every slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Keeps only the part `share` of its share and of its tokens. Until the division, a slice then grants no more than
    /// the division is sure to give it.
    Close,
    /// Gets its share back, up to `share`, because the recount has stalled.
    Widen,
    /// Becomes the part `share` of what the counts leave.
    Divide,
}

/// A step of a recount.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub change: Change,
    /// The share that the recount's list gives this node.
    pub share: Share,
    /// The number of the recount at this node.
    pub recount: u32,
    pub at: Now,
}

/// The last division, and the steps since.
#[derive(Clone, Debug)]
pub struct Steps {
    division: Step,
    since: Vec<Step>,
    /// The number of all steps, wrapped around.
    taken: u8,
}

impl Steps {
    /// An entry must not miss more steps than this.
    pub const MISSED_MAX: u8 = 128;

    /// For a node that has `share` of every key.
    pub const fn new(share: Share) -> Self {
        let at = Now::at(crate::time::Nanos::ZERO);
        Self { division: Step { change: Change::Divide, share, recount: 0, at }, since: Vec::new(), taken: 0 }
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

    /// The steps that an entry has to take if it remembers `taken`. A division makes all earlier steps irrelevant.
    pub fn missed(&self, taken: u8) -> impl Iterator<Item = &Step> {
        let missed = self.taken.wrapping_sub(taken);
        debug_assert!(missed <= Self::MISSED_MAX);
        let known = (self.since.len() + 1).saturating_sub(missed.into());
        std::iter::once(&self.division).chain(&self.since).skip(known)
    }
}
