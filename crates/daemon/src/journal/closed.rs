//! The rows of one shard of the journal that no longer grow.

use std::collections::VecDeque;
use std::sync::Arc;

use super::row::Row;

/// The memory for these rows.
pub(super) const BYTES_MAX: usize = 3 << 20;

/// The oldest rows make room for new ones.
#[derive(Default)]
pub(super) struct Closed {
    /// In the order in which they were closed.
    rows: VecDeque<Arc<Row>>,
    bytes: usize,
    /// How many of the last rows the disk may lack.
    unsaved: usize,
    /// The time after the last denial whose row has made room.
    pub dropped_until: u64,
}

impl Closed {
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.rows.iter()
    }

    pub fn push(&mut self, row: Arc<Row>) {
        self.bytes += row.bytes();
        self.rows.push_back(row);
        self.unsaved += 1;

        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.rows.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.dropped_until = self.dropped_until.max(oldest.last.saturating_add(1));
        }
    }

    /// Forgets the rows that have ended before `time`.
    pub fn forget_before(&mut self, time: u64) {
        while let Some(oldest) = self.rows.pop_front_if(|row| row.last < time) {
            self.bytes -= oldest.bytes();
        }
    }

    /// Adds rows of any age.
    pub fn merge(&mut self, mut rows: Vec<Arc<Row>>) {
        rows.extend(self.rows.drain(..));
        rows.sort_by_key(|row| row.last);

        self.bytes = 0;
        rows.into_iter().for_each(|row| self.push(row));
    }

    /// Masks the keys of some rows, and returns whether there were any.
    pub fn mask(&mut self, is_chosen: impl Fn(&Row) -> bool) -> bool {
        let mut has_masked = false;
        for row in self.rows.iter_mut().filter(|row| is_chosen(row)) {
            self.bytes -= row.bytes();
            Arc::make_mut(row).mask();
            self.bytes += row.bytes();
            has_masked = true;
        }
        has_masked
    }

    /// Returns the rows that the disk lacks, or all.
    pub fn take_unsaved(&mut self, wants_all: bool) -> impl Iterator<Item = Arc<Row>> {
        let unsaved = std::mem::take(&mut self.unsaved);
        let start = if wants_all { 0 } else { self.rows.len().saturating_sub(unsaved) };
        self.rows.range(start..).filter(move |row| wants_all || !row.is_saved()).cloned()
    }
}
