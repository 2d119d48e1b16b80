//! The calls that list and change metered usage. See [`crate::metering`].
//!
//! A *row* is what a key has used in one period. It is *final* once its usage can no longer change.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Node;
use crate::crdt::lease_state::State;
use crate::metering::{Age, ExpiredRows, Import, Numbered, Row, USAGE_MAX, UsageError};
use crate::model::decision::{LimitRef, validate};
use crate::model::key::KeyId;
use crate::model::limit::{CAPACITY_MAX, Rule};
use crate::model::records::{Record, RowLength, TopUp};
use crate::model::time::{Nanos, Now, WallNanos};
use crate::store::limit_of;
use crate::table::Entry;

/// The cluster is locked for this many imported keys at a time.
const IMPORTED_PER_LOCK: usize = 128;

/// The metered usage at a node.
#[derive(Clone, Copy, Debug)]
pub struct Metering<'a>(pub(super) &'a Node);

/// The state from which it follows whether a row is final.
struct RowFinality {
    /// All members have reported their counts up to this wall-clock time.
    complete_until: u64,
    /// For each key, the grant time of its oldest lease that may still change its usage.
    open_since: BTreeMap<Arc<str>, u64>,
}

impl RowFinality {
    fn mark(&self, key: &str, row: &mut Row) {
        let is_settled = self.open_since.get(key).is_none_or(|granted| *granted >= row.period.ends);
        let has_all_counts = row.age != Age::Current && row.period.ends <= self.complete_until;
        row.is_final = has_all_counts && is_settled;
    }
}

impl Node {
    /// Gives access to the metered usage.
    #[must_use]
    pub const fn metering(&self) -> Metering<'_> {
        Metering(self)
    }
}

impl Metering<'_> {
    /// Passes each metered count of `limit` to `visit`, until `visit` returns false.
    ///
    /// `visit` gets the count's id, the key's text if it is known, and the rows, the newest first. A shard of the table
    /// is locked while it runs. The counts come in the order of their ids, which is the same at all nodes. The list
    /// begins after the id `after`.
    ///
    /// Counts without rows are skipped. If a key's text is unknown, none of its rows is marked as final.
    ///
    /// Returns which rows are missing for their age.
    pub fn list(
        &self,
        limit: &str,
        after: Option<KeyId>,
        now: Now,
        mut visit: impl FnMut(KeyId, Option<&str>, Vec<Row>) -> bool,
    ) -> ExpiredRows {
        let finality = self.finality(Some(limit), now);
        let catalog = Arc::clone(&self.0.table().catalog());
        let until = |length| self.0.records.rows_expired_until(limit, length);
        let mut shorter = until(RowLength::Shorter);
        let mut usual = until(RowLength::Usual);

        self.0.table().visit_metered(limit, after, now, |entry| {
            for period in entry.periods().expired(entry.running(), now) {
                let is_shorter = catalog.row_length(limit, period) == RowLength::Shorter;
                let until = if is_shorter { &mut shorter } else { &mut usual };
                *until = period.ends.max(*until);
            }

            let mut rows = catalog.rows(entry, now);
            if let Some(key) = entry.text() {
                for row in &mut rows {
                    finality.mark(key, row);
                }
            }
            rows.is_empty() || visit(entry.key(), entry.text(), rows)
        });

        let previous = catalog.limits.find(limit).and_then(|limit| catalog.previous_period(limit.rule(), now));
        let in_previous = previous.is_some_and(|previous| shorter > previous.starts);
        ExpiredRows { until: shorter.max(usual), in_previous }
    }

    /// The rows of one key, the newest first.
    #[must_use]
    pub fn rows(&self, limit: &str, key: &str, now: Now) -> Vec<Row> {
        // Finality is determined before the rows are read. Otherwise tokens that arrive in between could be missing
        // from a row that is marked as final.
        let finality = self.finality(Some(limit), now);
        let mut rows = self.0.table().rows_of(limit, key, now);
        for row in &mut rows {
            finality.mark(key, row);
        }
        rows.sort_by_key(|row| std::cmp::Reverse((row.age == Age::Current, row.period.ends)));
        rows
    }

    /// Whether a member may have counts that this node lacks, for the periods of `limit` that have ended by the
    /// wall-clock time `until`. Whole rows may then be missing. If so, the members are asked.
    #[must_use]
    pub fn awaits_counts(&self, limit: &str, until: WallNanos, now: Now) -> bool {
        let until = until.min(now.wall);
        let limits = self.0.limits();
        let rules = limits.find(limit).into_iter().flat_map(|limit| limit.rules());
        let ends = rules
            .filter(|rule| rule.is_metered() && rule.has_periods())
            .map(|rule| rule.part_start(rule.part_at(until)));
        let last_end = ends.filter(|ends| *ends <= until).max().unwrap_or(0);
        let has_silent_member = self.0.summary().silent > 0;

        // with its own billing day, a key's period can end at any time while a node is missing
        let replication = &mut self.0.lock().replication;
        let missed_until = if has_silent_member { now.wall } else { replication.missed_until() };
        let last_end = last_end.max(missed_until.min(until));

        let is_awaited = self.0.limiter.is_clustered() && last_end > replication.final_until();
        if is_awaited {
            replication.ask_for_counts(last_end);
        }
        is_awaited
    }

    /// Tells a joining node that some of its seeds have not responded. Those nodes may have newer saved usage.
    ///
    /// If this node begins a cluster, that cluster folds no cells for a day, so that the newer usage can still be
    /// merged. And no further period becomes final for `forget_after`, or until [`Self::note_all_seeds`].
    #[doc(hidden)]
    pub fn await_members(&self) {
        if self.0.limits().iter().any(|(_, limit)| limit.rule().is_metered()) {
            self.0.lock().replication.note_missing_seeds();
        }
    }

    /// Tells the node that it has heard of the nodes of all its seeds, through [`Node::peer_up`]. The caller should repeat
    /// this call for as long as that is so.
    #[doc(hidden)]
    pub fn note_all_seeds(&self, now: Now) {
        let cluster = &mut *self.0.lock();
        cluster.replication.note_all_seeds(&cluster.peers, now.at);
    }

    /// Sets for how long the rows of ended periods keep their cells. The default is a day. A simulation needs less to
    /// see them go.
    #[doc(hidden)]
    pub fn keep_cells_for(&self, time: Nanos) {
        self.0.lock().cells_kept = time;
    }

    /// The wall-clock time up to which the rows of all keys are final. This call reads all leases.
    pub(super) fn all_final_until(&self, now: Now) -> WallNanos {
        if !self.0.limiter.is_clustered() {
            return 0;
        }
        let RowFinality { complete_until, open_since } = self.finality(None, now);
        open_since.into_values().fold(complete_until, u64::min)
    }

    /// The finality of the rows under `limit`, or else under all limits.
    fn finality(&self, limit: Option<&str>, now: Now) -> RowFinality {
        let complete_until =
            if self.0.limiter.is_clustered() { self.0.lock().replication.final_until() } else { now.wall };
        let mut open_since = BTreeMap::<Arc<str>, u64>::new();
        self.0.visit_leases(|lease| {
            let is_booked = lease.unbooked(now.at) == Default::default() && lease.corrected_at <= complete_until;
            let is_open = lease.state(now.at) == State::Held || !is_booked;
            if is_open && lease.rule.is_metered() && limit.is_none_or(|limit| lease.rule.limit() == limit) {
                // A node that has not heard of a move may grant a lease whose tokens belong to a row that has already
                // ended. The grant time is clamped to that row, so that the lease keeps the row from becoming final.
                let stay = Numbered { rule: &lease.rule, part: lease.record.part };
                let row_ends = self.0.table().lock(lease.key).row_of(lease.key, stay).ends;
                let granted = lease.record.granted.min(row_ends.saturating_sub(1));
                if granted < complete_until {
                    let since = open_since.entry(Arc::clone(&lease.record.key)).or_insert(u64::MAX);
                    *since = granted.min(*since);
                }
            }
        });
        RowFinality { complete_until, open_since }
    }

    /// Returns the rule of the count that an administrator's request is about.
    ///
    /// An empty `plan` stands for requests without a plan. `None` stands for the plan of the key's last check.
    pub(super) fn rule(&self, limit: &str, key: &str, plan: Option<&str>, now: Now) -> Result<Arc<Rule>, UsageError> {
        validate(key, 0)?;
        let table = self.0.table();
        let named = LimitRef::Named(limit).or_plan(plan.filter(|plan| !plan.is_empty()));
        let last_plan = if plan.is_none() { table.last_plan(named, key, false, now) } else { None };
        let catalog = Arc::clone(&table.catalog());
        let mut rule = catalog.rule(named.or_plan(last_plan.as_deref()), key, now)?.into_owned();
        if catalog.has_rate_in_settings(limit, key, now) {
            // The key's settings choose its rate, so `plan` is ignored. It may come from an export, which lists the
            // plan of the settings. Taken as the plan of a request, it would still apply after the settings have ended.
            let last_plan = table.last_plan(LimitRef::Named(limit), key, false, now);
            rule = catalog.rule(LimitRef::Named(limit).or_plan(last_plan.as_deref()), key, now)?.into_owned();
        }
        if !rule.is_metered() {
            return Err(UsageError::NotMetered(limit.to_owned()));
        }
        if rule.has_counts() {
            return Ok(rule);
        }
        // A key with a rate of 0 counts nothing under its own rule, so its usage is kept under the limit's rule.
        match catalog.limits.find(limit).map(|limit| limit.rule()) {
            Some(of_limit) if of_limit.has_counts() && rule.count_tag() == 0 => Ok(Arc::clone(of_limit)),
            _ => Err(UsageError::Blocked),
        }
    }

    /// Returns the row of a key's running period, even if the key has used nothing.
    ///
    /// If `plan` is `None`, the plan of the key's last check applies.
    ///
    /// # Errors
    /// [`UsageError`].
    pub fn running(&self, limit: &str, key: &str, plan: Option<&str>, now: Now) -> Result<Row, UsageError> {
        let rule = self.rule(limit, key, plan, now)?;
        let id = self.0.key_id(limit_of(&rule), key);
        let catalog = Arc::clone(&self.0.table().catalog());

        let read = |entry: &Entry| catalog.running_row(Some(entry), &rule, now);
        let row = self.0.table().lock(id).read(id, &rule, key, now, read);
        Ok(row.unwrap_or_else(|| catalog.running_row(None, &rule, now)))
    }

    /// Raises the usage of the keys' running periods to at least the given numbers. It is safe to repeat this call, at
    /// any node. Adds the number of keys that had less to `raised`. [`Node::flush`] should follow.
    ///
    /// # Errors
    /// The index of the first key that was not imported, and why. No key has changed, unless the error is
    /// [`UsageError::Unavailable`] or the limits have just changed.
    pub fn import(
        &self,
        limit: &str,
        keys: &[Import<'_>],
        now: Now,
        raised: &mut usize,
    ) -> Result<(), (usize, UsageError)> {
        let rules =
            keys.iter().enumerate().map(|(i, import)| self.import_rule(limit, import, now).map_err(|error| (i, error)));
        let valid: Vec<_> = keys.iter().zip(rules.collect::<Result<Vec<_>, _>>()?).enumerate().collect();

        for some in valid.chunks(IMPORTED_PER_LOCK) {
            let cluster = self.0.lock();
            // An import needs a node that has joined, and whose slices are not closed for a recount. Otherwise the
            // members could disagree on which usage is in cells, and on which counts the recount divides. For the
            // same reason, the last division must be settled: until then, a peer may have folded runs before this node.
            let membership = cluster.peers.membership();
            let has_settled_division = membership.division().is_some() && !membership.is_division_unsettled();
            if self.0.limiter.is_clustered() && !has_settled_division {
                return Err((some[0].0, UsageError::Unavailable));
            }

            for (i, (import, rule)) in some {
                let Some(rule) = rule else { continue };
                if import.used == 0 {
                    continue;
                }
                let id = self.0.key_id(limit_of(rule), import.key);
                let mut shard = self.0.table().lock(id);
                let index = shard.locate_under(id, rule, import.key, now).map_err(|error| (*i, error.into()))?;
                let entry = shard.at(index, now);
                entry.retain_cells(|cell| !cluster.replication.runs().is_folded(cell.run));
                if entry.metered().raise(import.used, now) {
                    *raised += 1;
                    shard.note_urgent(id);
                }
            }
        }
        Ok(())
    }

    /// Makes the record that keeps a backup from being added to the usage that was just imported under `limit`. `None` at a
    /// node without a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn prepare_import_note(&self, limit: &str, now: Now) -> Option<Record> {
        let cluster = self.0.lock().replication.lineage().cluster;
        self.0.limiter.is_clustered().then(|| self.0.records.note_import(limit, cluster, now))
    }

    /// Validates an import, and returns its rule. `None` if the key is blocked and has no usage to import.
    pub(super) fn import_rule(
        &self,
        limit: &str,
        import: &Import<'_>,
        now: Now,
    ) -> Result<Option<Arc<Rule>>, UsageError> {
        let rule = self.rule(limit, import.key, import.plan, now);
        if import.used > USAGE_MAX {
            return Err(UsageError::TooMany(import.used));
        }
        match rule {
            Err(UsageError::Blocked) if import.used == 0 => Ok(None),
            rule => rule.map(Some),
        }
    }

    /// Makes the record that gives a key's running period a top-up of `tokens`, in place of an earlier one. Merging the
    /// record applies it.
    ///
    /// # Errors
    /// [`UsageError`].
    #[doc(hidden)]
    pub fn prepare_top_up(
        &self,
        limit: &str,
        key: &str,
        plan: Option<&str>,
        tokens: u64,
        now: Now,
    ) -> Result<Record, UsageError> {
        let rule = self.rule(limit, key, plan, now)?;
        if tokens > 0 && rule.rate().is_unlimited() {
            return Err(UsageError::Unlimited);
        }
        if tokens > 0 && rule.rate().is_blocked() {
            return Err(UsageError::Blocked);
        }
        if tokens > CAPACITY_MAX - rule.capacity() {
            return Err(UsageError::TooMany(tokens));
        }
        let plan = rule.asked_plan().map(|plan| plan.to_string());
        let count_tag = rule.count_tag();
        let period = rule.period(rule.part_at(now.wall));
        let top_up = TopUp { tokens, starts: period.starts, ends: period.ends, plan, count_tag };
        Ok(self.0.records.make_top_up(limit, key, &top_up, now))
    }
}
