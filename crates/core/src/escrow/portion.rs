//! Which share of each key a recount gives a node.
//!
//! Most limits are divided equally. A **small** limit has fewer tokens than the cluster has members, so equal shares
//! would leave no node a whole token. Each key of a small limit is therefore divided among only three **owners**
//! (`holders` in the code), which the key's hash selects. Other nodes ask the owners first.
//!
//! A limit of one or two tokens has one owner for each token. A token that was split into thirds would be out of reach
//! as soon as any of the three nodes is silent.
//!
//! The members agree on the small limits in each recount. Shares therefore add up to the whole, whichever rule each
//! node has for a key.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::share::{Share, WHOLE};
use crate::model::key::KeyId;
use crate::model::limit::{LimitId, Rule};

/// The most members that share a key of a small limit.
const HOLDERS_MAX: usize = 3;

/// Whether a limit with `capacity` tokens is small in a cluster of `members` nodes.
pub const fn is_small(capacity: u64, members: usize) -> bool {
    capacity < members as u64
}

/// A node's share of each key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    /// The node's share of a limit that is not small.
    equal: Share,
    /// The members in the order of their names. `own` is the index of this node among them.
    members: Vec<Arc<str>>,
    own: usize,
    /// The limits with fewer tokens than there are members, sorted by id. Each comes with the number of members that
    /// share one of its keys.
    small: Vec<(LimitId, usize)>,
}

impl Portion {
    /// The same share of every key.
    pub fn uniform(share: Share) -> Self {
        Self { equal: share, ..Self::default() }
    }

    /// The portion of the member at the index `own` in `members`. `capacities` has the largest capacity that any member
    /// has announced for each limit that may be small.
    pub fn new(members: Vec<Arc<str>>, own: usize, capacities: BTreeMap<LimitId, u64>) -> Self {
        debug_assert!(own < members.len());
        debug_assert_eq!(
            (0..members.len()).map(|member| equal_share(member, members.len())).sum::<Share>(),
            WHOLE,
            "a recount hands out the whole limit"
        );

        let portion = Self { equal: equal_share(own, members.len()), members, own, small: Vec::new() };
        let holders = capacities.into_iter().map(|(limit, capacity)| (limit, portion.owners_for(capacity)));
        Self { small: holders.filter(|(_, holders)| *holders < portion.members.len()).collect(), ..portion }
    }

    /// Among how many members a limit with the given capacity should be divided.
    pub fn owners_for(&self, capacity: u64) -> usize {
        if is_small(capacity, self.members.len()) {
            (capacity as usize).clamp(1, HOLDERS_MAX)
        } else {
            self.members.len()
        }
    }

    /// Among how many members the keys of the rule's limit are divided.
    pub fn owners(&self, rule: &Rule) -> usize {
        self.holder_count(rule).unwrap_or(self.members.len())
    }

    /// The number of members that share the limits. 0 for a portion that no recount has made.
    #[inline]
    pub const fn members(&self) -> u16 {
        self.members.len() as u16
    }

    /// The number of small limits.
    pub const fn small_limits(&self) -> usize {
        self.small.len()
    }

    /// The number of members that share each key, if the rule's limit is small.
    #[inline]
    fn holder_count(&self, rule: &Rule) -> Option<usize> {
        let found = self.small.binary_search_by(|(limit, _)| limit.cmp(&rule.limit_id()));
        found.ok().map(|position| self.small[position].1)
    }

    /// This node's share of a key.
    #[inline]
    pub fn share(&self, key: KeyId, rule: &Rule) -> Share {
        let Some(holders) = self.holder_count(rule) else { return self.equal };
        let rank = self.holder_positions(key, holders).position(|position| position == self.own);
        rank.map_or(0, |rank| equal_share(rank, holders))
    }

    /// The names of the few members that share a key of a small limit. Empty for any other limit.
    pub fn holders(&self, key: KeyId, rule: &Rule) -> Vec<&str> {
        self.holder_positions(key, self.holder_count(rule).unwrap_or(0))
            .map(|position| &*self.members[position])
            .collect()
    }

    fn holder_positions(&self, key: KeyId, holders: usize) -> impl Iterator<Item = usize> {
        let first = (key.0 >> 32) as u32 as usize;
        (first..first + holders).map(|position| position % self.members.len())
    }
}

/// One of `n` equal shares. The share with rank 0 also gets the remainder.
const fn equal_share(rank: usize, n: usize) -> Share {
    let n = n as Share;
    WHOLE / n + if rank == 0 { WHOLE % n } else { 0 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::limit::{Algorithm, Origin, RuleSpec};

    proptest! {
        #[test]
        fn the_shares_of_all_members_add_up_to_the_whole(
            members in 1..40usize, capacity in 1..6u64, key: u128,
        ) {
            let spec = RuleSpec::new(Algorithm::TokenBucket, "2/s".parse().expect("a rate"));
            let rule = Rule::new("login", Origin::Inline, spec).expect("a rule");
            let names: Vec<Arc<str>> = (0..members).map(|n| format!("n{n:02}").into()).collect();
            let portion = |own| Portion::new(names.clone(), own, [(rule.limit_id(), capacity)].into());
            let share = |own| portion(own).share(KeyId(key), &rule);
            let shares: Vec<u64> = (0..members).map(share).map(u64::from).filter(|share| *share > 0).collect();
            prop_assert_eq!(shares.iter().sum::<u64>(), u64::from(WHOLE));
            let holders = capacity.min(3) as usize;
            prop_assert_eq!(shares.len(), if capacity < members as u64 { holders } else { members });
        }
    }
}
