//! Decides requests at a node that has no share, for callers that would otherwise let them pass.
//!
//! Such a *provisional* decision is that of a limiter without peers. It has the node's limits, settings and bans. A key
//! has no more tokens in it than in the node's own table, so the node allows each key its remaining tokens once more.
//!
//! The node's own table never hears of a grant under a limit that is not metered. After ten minutes of such grants, a
//! charge would deny the key for ten more. Metered grants wait in the [`Ledger`] until the node has joined.

mod ledger;

pub(crate) use self::ledger::Ledger;
pub use self::ledger::ProvisionalGrants;
use super::Limiter;
use crate::model::decision::{Check, LimitRef};
use crate::model::limit::{Catalog, Rule};
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Table};

impl Limiter {
    /// A limiter without peers and without counts, as large as the one that has `table`.
    pub(crate) fn beside(table: &Table) -> Self {
        Self::new(table.empty_twin(), false, Nanos::ZERO)
    }

    /// Prepares this limiter for a provisional decision on `check`. `known` are copies of the entries that the node has
    /// for the key.
    pub(crate) fn follow(&self, check: &Check<'_>, known: impl IntoIterator<Item = Entry>, now: Now) {
        let id = self.table.key_id(check.limit, check.key);
        let shard = &mut *self.table.lock(id);
        shard.mark_stale(id);

        // the decision reports an unknown limit or plan
        let Ok(rule) = shard.catalog().rule(check.limit, check.key, now).map(|rule| rule.into_owned()) else { return };
        if rule.has_counts() && !rule.is_concurrency() && rule.banned_until().is_none() {
            known.into_iter().for_each(|entry| shard.take_lower_level(id, &rule, check.key, entry, now));
        }
    }
}

/// Gives `check` its limit's largest plan, for a node that does not know which plan the key has. A key with an override
/// keeps that, and so does one whose own rate is as large.
pub(crate) fn with_largest_plan<'a>(catalog: &'a Catalog, check: Check<'a>) -> Check<'a> {
    let Ok((asked, Some(limit))) = catalog.asked_rule(check.limit, check.key) else { return check };
    if asked.source().pattern.is_some() {
        return check;
    }

    let larger = limit.plans().filter(|(_, rule)| size(rule) > size(asked));
    match larger.reduce(|one, other| if size(other.1) > size(one.1) { other } else { one }) {
        Some((plan, _)) => Check { limit: LimitRef::Plan(check.limit.name(), plan), ..check },
        None => check,
    }
}

/// Orders rules by their tokens a second, and then by their capacities.
fn size(rule: &Rule) -> (f64, u64) {
    let per_second = if rule.rate().is_unlimited() { f64::INFINITY } else { rule.rate().per_second() };
    (per_second, rule.capacity())
}
