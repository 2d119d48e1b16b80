//! What a division gives a node of each key.
//!
//! Most limits are divided equally. That would leave no node a whole token of a **small** limit, which has fewer tokens
//! than the cluster has members. So each key of such a limit is divided among three **holders**, which its hash selects.
//! Other nodes ask those first.
//!
//! The members agree on the small limits in each recount. Shares therefore add up to the whole, whichever rule each node
//! has for a key.

use std::sync::Arc;

use super::share::{Share, WHOLE};
use crate::key::KeyId;
use crate::limit::{LimitId, Rule};

/// The number of members that share a key of a small limit.
const HOLDERS: usize = 3;

/// Whether a limit of that capacity is small in a cluster of that size.
pub const fn is_small(capacity: u64, members: usize) -> bool {
    members > HOLDERS && capacity < members as u64
}

/// A node's share of each key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    /// Its share of a limit that is not small.
    equal: Share,
    /// The members in the order of their names, and the index of this node.
    members: Vec<Arc<str>>,
    own: usize,
    /// The small limits, sorted.
    small: Vec<LimitId>,
}

impl Portion {
    /// The same share of every key.
    pub fn uniform(share: Share) -> Self {
        Self { equal: share, ..Self::default() }
    }

    /// The portion of the member with the index `own`. `small` must be sorted.
    pub fn new(members: Vec<Arc<str>>, own: usize, small: Vec<LimitId>) -> Self {
        debug_assert!(own < members.len() && small.is_sorted() && (small.is_empty() || members.len() > HOLDERS));
        Self { equal: equal_share(own, members.len()), members, own, small }
    }

    /// The number of members that have divided. 0 without a recount.
    #[inline]
    pub const fn members(&self) -> u16 {
        self.members.len() as u16
    }

    /// The number of small limits.
    pub const fn small_limits(&self) -> usize {
        self.small.len()
    }

    /// Whether the keys of the rule's limit are divided among holders.
    #[inline]
    pub fn has_holders(&self, rule: &Rule) -> bool {
        !self.small.is_empty() && self.small.binary_search(&rule.limit_id()).is_ok()
    }

    /// This node's share of a key.
    #[inline]
    pub fn share(&self, key: KeyId, rule: &Rule) -> Share {
        if !self.has_holders(rule) {
            return self.equal;
        }
        self.holder_places(key).position(|place| place == self.own).map_or(0, |rank| equal_share(rank, HOLDERS))
    }

    /// The names of a key's holders. Empty unless its limit is small.
    pub fn holders(&self, key: KeyId, rule: &Rule) -> Vec<&str> {
        if !self.has_holders(rule) {
            return Vec::new();
        }
        self.holder_places(key).map(|place| &*self.members[place]).collect()
    }

    fn holder_places(&self, key: KeyId) -> impl Iterator<Item = usize> {
        let first = (key.0 >> 32) as u32 as usize;
        (first..first + HOLDERS).map(|place| place % self.members.len())
    }
}

/// One of `n` equal shares. The first also gets the remainder of the division.
const fn equal_share(rank: usize, n: usize) -> Share {
    let n = n as Share;
    WHOLE / n + if rank == 0 { WHOLE % n } else { 0 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limit::{Algorithm, Origin, RuleSpec};

    proptest! {
        #[test]
        fn the_shares_of_all_members_add_up_to_the_whole(members in 4..40usize, key: u128, is_small: bool) {
            let spec = RuleSpec::new(Algorithm::TokenBucket, "2/s".parse().expect("a rate"));
            let rule = Rule::new("login", Origin::Inline, spec).expect("a rule");
            let names: Vec<Arc<str>> = (0..members).map(|n| format!("n{n:02}").into()).collect();
            let small: Vec<LimitId> = is_small.then(|| rule.limit_id()).into_iter().collect();
            let share = |own| Portion::new(names.clone(), own, small.clone()).share(KeyId(key), &rule);
            let shares: Vec<u64> = (0..members).map(share).map(u64::from).filter(|share| *share > 0).collect();
            prop_assert_eq!(shares.iter().sum::<u64>(), u64::from(WHOLE));
            prop_assert_eq!(shares.len(), if is_small { HOLDERS } else { members });
        }
    }
}
