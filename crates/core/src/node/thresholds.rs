//! The calls that find the keys whose usage may have reached one of their limit's thresholds.

use std::sync::Arc;

use super::Metering;
use crate::crdt::RunId;
use crate::crdt::lease_state::State;
use crate::metering::{Denial, Numbered, Row};
use crate::model::key::KeyId;
use crate::model::limit::{Catalog, Period, Rule};
use crate::model::time::Now;
use crate::table::{Cursor, Entry};

/// A metered count with its rows.
#[derive(Clone, Debug)]
pub struct CountRows {
    /// The limit's name.
    pub limit: String,
    /// The key.
    pub key: String,
    /// The rows, the newest first. None is marked as final.
    pub rows: Vec<Row>,
}

impl CountRows {
    fn of(entry: &Entry, catalog: &Catalog, now: Now) -> Option<Self> {
        let key = entry.text()?.to_owned();
        Some(Self { limit: entry.rule().limit().to_owned(), key, rows: catalog.rows(entry, now) })
    }
}

/// The tokens of a lease that a row includes, and may yet get back.
#[derive(Clone, Debug)]
pub struct Estimate {
    /// The lease's rule.
    pub rule: Arc<Rule>,
    /// The key.
    pub key: Arc<str>,
    /// The period of the row.
    pub period: Period,
    /// The tokens.
    pub tokens: u64,
}

impl Metering<'_> {
    /// Returns the counts that [`Self::take_changes`] has saved since the last call, and that may have reached a
    /// [threshold](crate::limit::Limit::notify_at).
    #[must_use]
    pub fn take_near_thresholds(&self) -> Vec<KeyId> {
        self.0.table().take_near_thresholds()
    }

    /// The ids of all metered counts. This call reads the whole table.
    #[must_use]
    pub fn all_counts(&self) -> Vec<KeyId> {
        let mut cursor = Cursor::START;
        std::iter::from_fn(|| self.0.table().next_metered(&mut cursor)).flatten().collect()
    }

    /// The rows of a count. `None` if it is far from its thresholds, or if the key's text is unknown.
    #[must_use]
    pub fn rows_near_threshold(&self, id: KeyId, now: Now) -> Option<CountRows> {
        let catalog = Arc::clone(&self.0.table().catalog());
        self.0.table().read_if_near_threshold(id, now, |entry| CountRows::of(entry, &catalog, now))?
    }

    /// The rows of a count. `None` if the count or the key's text is unknown.
    #[must_use]
    pub fn rows_of_count(&self, id: KeyId, now: Now) -> Option<CountRows> {
        let catalog = Arc::clone(&self.0.table().catalog());
        self.0.table().read_current(id, now, |entry| CountRows::of(entry, &catalog, now))?
    }

    /// Returns the counts for which this node has denied several tokens at once since the last call. It only notes that
    /// under a limit with a threshold of 100 %.
    #[must_use]
    pub fn take_denials(&self) -> Vec<(KeyId, Denial)> {
        self.0.table().take_denials()
    }

    /// The open estimates of the metered keys for which `is_wanted` returns true. This call reads all leases.
    #[must_use]
    pub fn open_estimates(&self, is_wanted: impl Fn(&str) -> bool, now: Now) -> Vec<Estimate> {
        let hears_all = self.0.summary().silent == 0;
        let live = self.live_runs(now);

        let mut estimates = Vec::new();
        self.0.visit_leases(|lease| {
            if !lease.record.is_counted || !lease.rule.is_metered() || !is_wanted(&lease.record.key) {
                return;
            }

            // a lease that has expired here may have been renewed or settled at a silent member
            let state = lease.state(now.at);
            let may_change = state == State::Held || state == State::Expired && !hears_all;
            let unsettled = if may_change { lease.due_cost(now.at) } else { 0 };
            let unreported = if hears_all { 0 } else { lease.unreported_refunds(&live) };

            let tokens = unsettled + lease.unbooked(now.at).refunded + unreported;
            if tokens > 0 {
                let stay = Numbered { rule: &lease.rule, part: lease.record.part };
                let period = self.0.table().lock(lease.key).row_of(lease.key, stay);
                let key = Arc::clone(&lease.record.key);
                estimates.push(Estimate { rule: Arc::clone(&lease.rule), key, period, tokens });
            }
        });
        estimates
    }

    /// This node's run, and those of the members that respond.
    fn live_runs(&self, now: Now) -> Vec<RunId> {
        let peers = &self.0.lock().peers;
        let others = peers.live_members(now.at).map(|(peer, _)| peers[peer].run_id());
        others.chain([peers.membership().run_id()]).collect()
    }
}
