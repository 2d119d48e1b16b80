//! A run's own counts on their way into its slots.

use super::{Counted, RunIndex, Slot};
use crate::time::Instant;

/// An increase of one of this node's slots that has not been reported.
#[derive(Clone, Copy, Debug)]
pub struct Pending {
    /// The part of the window in which it was counted.
    pub part: u64,
    pub counted: Counted,
    /// See [`Slot::is_restored`].
    pub is_restored: bool,
}

/// What a key needs to report its counts.
#[derive(Debug)]
pub struct Reporter<'a> {
    /// This node's run.
    pub run: RunIndex,
    /// The number of the report that this node is building.
    pub report: u64,
    /// The serial number of the last slot that this run has created.
    pub serial: &'a mut u32,
    /// When the member that has been silent the longest sent its last message.
    pub heard: Instant,
    /// Whether the run has left its cluster. The members may have folded its slots, so these must not grow.
    pub has_left: bool,
}

impl Reporter<'_> {
    /// Begins a slot of this node's run.
    pub fn new_slot(&mut self, part: u64, is_restored: bool) -> Slot {
        *self.serial = self.serial.wrapping_add(1);
        Slot { run: self.run, serial: *self.serial, part, is_restored, ..Slot::default() }
    }
}
