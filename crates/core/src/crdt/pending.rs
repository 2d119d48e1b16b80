//! The types with which a run moves its new grants and refunds into its cells, when it builds a report for its peers.

use super::{Cell, Counted, RunIndex};
use crate::model::time::Instant;

/// Grants and refunds that this node has made, but has not yet added to one of its cells and reported.
#[derive(Clone, Copy, Debug)]
pub struct Pending {
    /// The part of the window in which the tokens were granted or refunded.
    pub part: u64,
    pub counted: Counted,
    /// See [`Cell::is_restored`].
    pub is_restored: bool,
}

/// The state of this node's run that an entry needs to add its new grants and refunds to a report.
#[derive(Debug)]
pub struct Reporter<'a> {
    /// This node's run.
    pub run: RunIndex,
    /// The number of the report that this node is building.
    pub report: u64,
    /// The serial number of the last cell that this run has created.
    pub serial: &'a mut u32,
    /// When the member that has been silent the longest sent its last message. That member may have missed the reports
    /// since then.
    pub heard: Instant,
    /// Whether the run has left its cluster.
    ///
    /// The members may then have dropped the run's cells. If one of these grew, they would take it for a new cell and
    /// count all its tokens again. So further tokens go into new cells.
    pub has_left: bool,
}

impl Reporter<'_> {
    /// Begins a cell of this node's run.
    pub fn new_cell(&mut self, part: u64, is_restored: bool) -> Cell {
        *self.serial = self.serial.wrapping_add(1);
        Cell { run: self.run, serial: *self.serial, part, is_restored, ..Cell::default() }
    }
}
