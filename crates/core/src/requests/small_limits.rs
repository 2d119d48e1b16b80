//! Finds out which limits are *small*, that is, have fewer tokens than the cluster has members.
//!
//! The keys of a small limit are divided among only a few members, see [`crate::escrow::portion`]. All members must
//! agree on which limits these are. So each member announces capacities of limits when it prepares a recount. A limit
//! is small if even the largest capacity that any member has announced for it is small.
//!
//! A node knows the configured limits in advance. It notices a limit that is defined in requests when it first searches
//! for that limit's tokens, or is asked for a lease.

use std::collections::BTreeMap;

use crate::cluster::membership::Membership;
use crate::cluster::wire::CAPACITIES_MAX;
use crate::escrow::portion::{Portion, is_small};
use crate::model::limit::{Catalog, LimitId, Origin, Rule};

/// A node stops noticing new small limits once it knows this many, because each one costs a recount.
const NOTICED_MAX: usize = CAPACITIES_MAX / 4;

/// The capacities of the limits that requests at this node have shown to be small, or to be small no longer.
#[derive(Debug, Default)]
pub struct SmallLimits {
    capacities: BTreeMap<LimitId, u64>,
}

impl SmallLimits {
    /// Asks for a recount if the last one has divided the keys of the rule's limit among too few members, or among too
    /// many, for the rule's capacity.
    pub fn notice(&mut self, rule: &Rule, portion: &Portion, catalog: &Catalog, membership: &mut Membership) {
        let owners = portion.owners(rule);
        if portion.owners_for(rule.capacity()) == owners || !membership.is_settled() {
            return;
        }
        let mut capacity = rule.capacity();
        // an override for a few keys does not make its limit small
        if rule.origin() == Origin::Configured
            && let Some(limit) = catalog.limits.find(rule.limit())
        {
            capacity = capacity.max(limit.rule().capacity());
        }
        let is_full = self.capacities.len().max(portion.small_limits()) >= NOTICED_MAX;
        let wanted = portion.owners_for(capacity);
        let is_equal = owners == usize::from(portion.members());
        let becomes_small = wanted < owners && is_equal && !is_full;
        let is_update = match self.capacities.get(&rule.limit_id()) {
            Some(known) => wanted > owners.max(portion.owners_for(*known)),
            None => wanted > owners || becomes_small,
        };
        if is_update {
            self.capacities.insert(rule.limit_id(), capacity);
            membership.request_recount();
        }
    }

    /// Asks for a recount if the new limits of `catalog` are to be divided in another way than the old ones.
    pub fn follow_limits(&mut self, before: &Catalog, catalog: &Catalog, membership: &mut Membership) {
        self.capacities.clear();
        if self.announced(before, membership.members()) != self.announced(catalog, membership.members()) {
            membership.request_recount();
        }
    }

    /// The capacities that this node announces in a recount among that many members.
    pub fn announced(&self, catalog: &Catalog, members: usize) -> Vec<(LimitId, u64)> {
        let rules = catalog.limits.iter().map(|(_, limit)| limit.rule()).filter(|rule| !rule.rate().is_fixed());
        let small = rules.filter(|rule| rule.is_sliced() && is_small(rule.capacity(), members));
        let mut all: BTreeMap<LimitId, u64> =
            small.map(|rule| (rule.limit_id(), rule.capacity())).take(CAPACITIES_MAX / 2).collect();
        all.extend(&self.capacities);
        all.into_iter().take(CAPACITIES_MAX).collect()
    }
}
