//! Lets the later change win, if a caller has set a limit whose configured rate changes too.
//!
//! While a caller's limit is in force, each node records which configured rate it replaces. A node that gets another rate
//! deletes the caller's limit for the cluster.

use spillgate_config::limit_difference;
use spillgate_core::internals::records::{LimitChange, Source};
use spillgate_core::limit::Limit;
use spillgate_responses::ChangeRow;

use super::{LiveLimits, State};

/// What a configuration says about the rate and the burst of a limit. The text is the key of a record, so it is never empty.
pub(super) fn rate_of(limit: Option<&Limit>) -> String {
    limit.map_or_else(|| "none".to_owned(), |limit| format!("{} {}", limit.rule().rate(), limit.rule().capacity()))
}

impl LiveLimits {
    /// Deletes the callers' limits whose configured rates have changed while this node was stopped. The node must have the
    /// cluster's records. `is_new` says whether a limit's configuration may be newer than a time in milliseconds.
    pub(in crate::daemon) fn yield_at_start(&self, is_new: impl Fn(&str, u64) -> bool) -> Vec<ChangeRow> {
        let state = self.state.lock();
        let is_outdated = |change: &&LimitChange| {
            let replaced = self.driver.node().records().replaced_rates(change, self.driver.now());
            let own = rate_of(state.configured.find(&change.name));
            !replaced.is_empty() && !replaced.contains(&own) && is_new(&change.name, change.at)
        };
        let changes = state.set_limits().map(|(change, _)| change);
        let outdated = Vec::from_iter(changes.filter(is_outdated).map(|change| change.name.clone()));
        drop(state);

        let rows = self.yield_to_file(&outdated);
        let mut state = self.state.lock();
        state.has_started = true;
        self.record_replaced_rates(&state);
        rows
    }

    /// Deletes the callers' limits of these `names`, as `limit delete` does. A limit stays that the configuration no longer
    /// has. Returns the rows for the journal, which lack `by`.
    pub(super) fn yield_to_file(&self, names: &[String]) -> Vec<ChangeRow> {
        let mut rows = Vec::new();
        for name in names.iter().filter(|name| self.state.lock().configured.find(name).is_some()) {
            let before = self.driver.limits();
            if let Err(error) =
                self.check_deletion(name).and_then(|()| self.change(name, None, Some("the configuration")))
            {
                tracing::error!(
                    limit = name,
                    error,
                    "the configured rate has changed, but the caller's limit stays in force"
                );
                continue;
            }

            let is_secret = self.driver.node().records().has_secret_mark(name);
            let after = self.driver.limits();
            let [before, after] = limit_difference([before.find(name), after.find(name)], is_secret, None);
            let action = "limit delete".to_owned();
            rows.push(ChangeRow { action, limit: Some(name.clone()), before, after, ..ChangeRow::default() });
        }
        rows
    }

    /// Records this node's configured rate of each limit that a caller has set.
    pub(super) fn record_replaced_rates(&self, state: &State) {
        let records = self.driver.node().records();
        let now = self.driver.now();
        let record = |(change, _): (&LimitChange, _)| {
            let own = rate_of(state.configured.find(&change.name));
            (!records.replaced_rates(change, now).contains(&own)).then(|| records.new_replaced_rate(change, &own, now))
        };

        let new = Vec::from_iter(state.set_limits().filter(|_| state.has_started).filter_map(record));
        if let Err(error) = self.driver.merge(new, Source::Own) {
            tracing::error!(%error, "the rates that callers have replaced can't be stored");
        }
    }
}
