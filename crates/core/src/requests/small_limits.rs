//! Finds out which limits are *small*, that is, have fewer tokens than the cluster has members.
//!
//! The keys of a small limit are divided among only a few members, see [`crate::escrow::portion`]. All members must
//! agree on which limits these are. So each member announces capacities of limits when it prepares a recount. A limit
//! is small if even the largest capacity that any member has announced for it is small.
//!
//! A node knows the configured limits in advance. It notices a limit that is defined in requests when it first searches
//! for that limit's tokens, or is asked for a lease.
//!
//! A key with a larger plan, override or definition has the same few owners as the other keys, and borrows from them. If
//! it made the whole limit large, every single slot would be split, and be out of reach while any member is dead.

use std::collections::BTreeMap;

use crate::cluster::membership::Membership;
use crate::cluster::wire::CAPACITIES_MAX;
use crate::escrow::portion::{Portion, is_small};
use crate::model::limit::{Catalog, Limit, LimitId, Origin, Rule};
use crate::model::time::{Instant, Nanos};

/// A node stops noticing new small limits once it knows this many, because each one costs a recount.
const NOTICED_MAX: usize = CAPACITIES_MAX / 4;

/// A limit stays small for this long after this node has last seen a small rule of it, whatever other rules it sees.
const SMALL_FOR: Nanos = Nanos::from_secs(600);

/// A limit that requests at this node have shown to be small.
#[derive(Clone, Copy, Debug)]
struct Noticed {
    capacity: u64,
    /// When this node last saw a small rule of the limit.
    seen: Instant,
}

/// The small limits that this node has noticed.
#[derive(Debug, Default)]
pub struct SmallLimits {
    noticed: BTreeMap<LimitId, Noticed>,
}

impl SmallLimits {
    /// Notes a rule that is in use. `portion` must be settled. Returns whether the rule's limit needs a recount, because
    /// it has become small or is small no longer.
    pub fn notice(&mut self, rule: &Rule, portion: &Portion, catalog: &Catalog, now: Instant) -> bool {
        let configured = catalog.limits.find(rule.limit()).filter(|_| rule.origin() == Origin::Configured);
        let own_rule = configured.map(Limit::rule).filter(|own| !own.rate().is_blocked_or_unlimited());
        let capacity = own_rule.map_or(rule.capacity(), |own| own.capacity());
        let wanted = portion.owners_for(capacity);
        let owners = portion.owners(rule);

        let is_full = self.noticed.len().max(portion.small_limits()) >= NOTICED_MAX;
        match self.noticed.get_mut(&rule.limit_id()) {
            Some(noticed) if wanted <= owners => {
                noticed.seen = now;
                false
            }
            Some(noticed) if now.since(noticed.seen) >= SMALL_FOR => self.noticed.remove(&rule.limit_id()).is_some(),
            None if wanted < owners && owners == usize::from(portion.members()) && !is_full => {
                self.noticed.insert(rule.limit_id(), Noticed { capacity, seen: now });
                true
            }
            _ => false,
        }
    }

    /// Asks for a recount if the new limits of `catalog` are to be divided in another way than the old ones.
    pub fn follow_limits(&mut self, before: &Catalog, catalog: &Catalog, membership: &mut Membership) {
        self.noticed.clear();
        if self.announced(before, membership.members()) != self.announced(catalog, membership.members()) {
            membership.request_recount();
        }
    }

    /// The capacities that this node announces in a recount among that many members.
    pub fn announced(&self, catalog: &Catalog, members: usize) -> Vec<(LimitId, u64)> {
        let rules =
            catalog.limits.iter().map(|(_, limit)| limit.rule()).filter(|rule| !rule.rate().is_blocked_or_unlimited());
        let small = rules.filter(|rule| rule.is_sliced() && is_small(rule.capacity(), members));
        let mut all: BTreeMap<LimitId, u64> =
            small.map(|rule| (rule.limit_id(), rule.capacity())).take(CAPACITIES_MAX / 2).collect();
        all.extend(self.noticed.iter().map(|(limit, noticed)| (*limit, noticed.capacity)));
        all.into_iter().take(CAPACITIES_MAX).collect()
    }
}
