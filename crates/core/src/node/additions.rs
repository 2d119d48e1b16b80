//! Imports that add usage, once in the whole cluster.
//!
//! The usage of each key is billed like a charge with an idempotency key. So for some minutes, the leases say which keys
//! have been added, and undo what two nodes have both added. After that, a record says that the import is done.

use std::sync::Arc;

use super::cluster::Cluster;
use super::{Metering, Outbox};
use crate::crdt::lease_state::{LeaseId, REMEMBERED};
use crate::metering::{Import, UsageError};
use crate::model::limit::{CAPACITY_MAX, Rule};
use crate::model::records::{AdditionStep, Record};
use crate::model::time::Now;
use crate::requests::provisional::ProvisionalGrants;

/// The cluster is locked for this many keys at a time.
const ADDED_PER_LOCK: usize = 128;

/// An import that has been checked, and is not known to be done.
#[derive(Debug)]
pub struct Addition<'a> {
    limit: &'a str,
    /// A hash of the import's name.
    id: u128,
    /// The keys that have usage, each with its index, its lease and its rule.
    keys: Vec<(usize, LeaseId, Import<'a>, Arc<Rule>)>,
    /// The record that the caller has to merge and save before [`Metering::add`]. `None` if the import has begun before.
    pub begun: Option<Record>,
}

#[doc(hidden)]
impl Metering<'_> {
    /// Checks an import that is to add the usage of these `keys`, and changes nothing. Returns `None` if an import with that
    /// `name` is done.
    ///
    /// # Errors
    /// [`UsageError`], with the index of the first invalid key.
    pub fn prepare_addition<'a>(
        &self,
        limit: &'a str,
        name: &str,
        keys: &[Import<'a>],
        now: Now,
    ) -> Result<Option<Addition<'a>>, (Option<usize>, UsageError)> {
        let lease_of = |import: &Import<'_>| LeaseId::of_sum(&(name, limit, import.key, import.plan, import.used));
        let LeaseId(id) = LeaseId::of_sum(&name);
        let since = |step| self.0.records.since_addition(limit, id, step, now);
        if since(AdditionStep::Done).is_some() {
            return Ok(None);
        }
        if since(AdditionStep::Begun).is_some_and(|age| age.times(2) >= REMEMBERED) {
            return Err((None, UsageError::Interrupted));
        }

        let mut checked = Vec::new();
        for (index, import) in keys.iter().enumerate() {
            if import.used > CAPACITY_MAX {
                return Err((Some(index), UsageError::TooMany(import.used)));
            }
            let rule = self.import_rule(limit, import, now).map_err(|error| (Some(index), error))?;
            if let Some(rule) = rule
                && import.used > 0
            {
                checked.push((index, lease_of(import), *import, self.with_present_plan(limit, import.key, rule, now)));
            }
        }

        let mut begun = None;
        if since(AdditionStep::Begun).is_none() {
            let cluster = self.0.lock();
            require_table(&cluster).map_err(|error| (None, error))?;
            cluster.leases.find_room_for_idempotency_key().map_err(|error| (None, error.into()))?;
            begun = Some(self.0.records.note_addition(limit, id, AdditionStep::Begun, now));
        }
        Ok(Some(Addition { limit, id, keys: checked, begun }))
    }

    /// The rule of the plan that the key's checks name, if that has the same count as the `imported` one. A file is older than
    /// those checks, so it must not change the plan of the row.
    fn with_present_plan(&self, limit: &str, key: &str, imported: Arc<Rule>, now: Now) -> Arc<Rule> {
        let present = self.rule(limit, key, None, now).ok();
        present.filter(|rule| rule.asked_plan().is_some() && rule.has_same_parts(&imported)).unwrap_or(imported)
    }

    /// Adds the usage that no node is known to have added. Returns for how many keys, and the record which says that the
    /// import is done. The caller has to save the usage first, and then to merge and save that record.
    ///
    /// # Errors
    /// [`UsageError`], with the index of the first key that was not added. It is safe to repeat the import.
    pub fn add(
        &self,
        Addition { limit, id, keys, .. }: &Addition<'_>,
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Result<(usize, Record), (Option<usize>, UsageError)> {
        let mut added = 0;
        for some in keys.chunks(ADDED_PER_LOCK) {
            let mut cluster = self.0.lock();
            require_table(&cluster).map_err(|error| (None, error))?;

            for (index, lease, import, rule) in some {
                let grants = as_grants(import, rule, now);
                let billed = cluster
                    .with_leases(&self.0.limiter, |leases, cx| leases.bill(cx, *lease, &grants, import.key, None, now));
                let tokens = billed.map_err(|_| (Some(*index), UsageError::NotMetered((*limit).to_owned())))?;
                added += usize::from(tokens > 0);
            }
            self.0.advance_and_send(cluster, now, outbox);
        }

        self.0.tell_store_of_billed();
        Ok((added, self.0.records.note_addition(limit, *id, AdditionStep::Done, now)))
    }
}

fn require_table(cluster: &Cluster) -> Result<(), UsageError> {
    let may_change = cluster.replication.has_table() && !cluster.peers.membership().has_left();
    if may_change { Ok(()) } else { Err(UsageError::Unavailable) }
}

/// The usage of an import, as if it had just been granted.
fn as_grants(import: &Import<'_>, rule: &Rule, now: Now) -> ProvisionalGrants {
    ProvisionalGrants {
        batch: 0,
        limit: rule.limit().to_owned(),
        key: Some(import.key.to_owned()),
        plan: rule.asked_plan().map(|plan| plan.to_string()),
        first: now.wall,
        ends: rule.period(rule.part_at(now.wall)).ends,
        tokens: import.used,
    }
}
