//! Counts requests by their final outcome, for the metrics and the history.
//!
//! The node counts a waiting request as denied, and takes that back when it decides the request again. Here such
//! denials are left out, and no count ever falls. Prometheus would take a fall for a restart.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision};
use spillgate_core::node::{OpenDenial, Tally};

use super::Driver;

/// A denied request begins to wait some microseconds after its denial. So a denial counts only if a second reading,
/// this much later, still has it.
const CONFIRMED_AFTER: Duration = Duration::from_millis(1);

/// The statistics of each limit, by its name.
pub type Counts = HashMap<String, Tally>;

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The denials of the requests that wait for a store, by a ticket.
    open: Mutex<HashMap<u64, Vec<OpenDenial>>>,
    /// The last result of [`Driver::final_counts`].
    reported: Mutex<Counts>,
}

/// Keeps the denials of a request that waits outside the node out of the final counts, until it is dropped.
pub(super) struct OpenRequest<'a> {
    driver: &'a Driver,
    ticket: u64,
}

impl<'a> OpenRequest<'a> {
    pub fn new(driver: &'a Driver, checks: &[Check<'_>], decisions: &[Decision]) -> Self {
        let request = Self { driver, ticket: driver.0.tickets.fetch_add(1, Relaxed) };
        request.note_attempt(checks, decisions);
        request
    }

    pub fn note_attempt(&self, checks: &[Check<'_>], decisions: &[Decision]) {
        let denials = self.driver.0.node.table().open_denials(checks, decisions);
        self.driver.0.outcomes.open.lock().insert(self.ticket, denials);
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.driver.0.outcomes.open.lock().remove(&self.ticket);
    }
}

impl Driver {
    /// The statistics of each limit, without the requests that still wait. The keys are not counted.
    pub async fn final_counts(&self) -> Counts {
        let mut counts = self.read_counts();
        if has_more_denials(&counts, &self.0.outcomes.reported.lock()) {
            tokio::time::sleep(CONFIRMED_AFTER).await;
            combine_denials(&mut counts, &self.read_counts(), u64::min);
        }

        let mut reported = self.0.outcomes.reported.lock();
        combine_denials(&mut counts, &reported, u64::max);
        reported.clone_from(&counts);
        counts
    }

    fn read_counts(&self) -> Counts {
        let open = self.0.outcomes.open.lock();
        self.0.node.final_counts(open.values().flatten().copied()).into_iter().collect()
    }
}

/// The counts that have the attempts of waiting requests.
fn denials(tally: &mut Tally) -> impl Iterator<Item = &mut u64> {
    tally.denied.iter_mut().chain([&mut tally.would_deny, &mut tally.unavailable])
}

fn has_more_denials(counts: &Counts, before: &Counts) -> bool {
    counts.iter().any(|(name, tally)| {
        let (mut tally, mut before) = (*tally, before.get(name).copied().unwrap_or_default());
        denials(&mut tally).zip(denials(&mut before)).any(|(count, before)| count > before)
    })
}

fn combine_denials(counts: &mut Counts, others: &Counts, choose: fn(u64, u64) -> u64) {
    for (name, tally) in counts {
        let mut other = others.get(name).copied().unwrap_or_default();
        denials(tally).zip(denials(&mut other)).for_each(|(count, other)| *count = choose(*count, *other));
    }
}
