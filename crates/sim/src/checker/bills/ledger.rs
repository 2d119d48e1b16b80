//! The list of all grants and refunds, and what each process has shown of them. It knows nothing of the core.

use std::collections::{BTreeMap, BTreeSet};

use spillgate_core::time::Nanos;

use crate::billing::{GRANTS_MAX, UsageRow, cost_of};
use crate::scenario::Endpoint;

/// A customer's number, and the number of one of its grants.
pub(super) type GrantId = (u32, u32);

/// A grant, or its refund.
#[derive(Clone, Debug)]
pub(super) struct Posting {
    pub at: Nanos,
    /// When `node` has counted it. That is later than `at` for a provisional grant, and `Nanos::MAX` until then.
    pub counted_at: Nanos,
    /// The wall clock of `node` at the time `at`.
    pub wall: u64,
    pub node: Endpoint,
    pub is_settlement: bool,
    /// Whether it may have died with a process, for good.
    pub may_be_lost: bool,
    /// The nodes whose disks may be the only ones that have it.
    pub on_disks: Vec<Endpoint>,
}

impl Posting {
    /// Whether it is a provisional grant that its node has yet to count.
    pub fn awaits_join(&self) -> bool {
        self.counted_at == Nanos::MAX
    }
}

#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub granted: Posting,
    pub refunded: Option<Posting>,
    /// A retry that a node has counted too.
    pub repeated: Option<Posting>,
    /// Whether it overlaps a reset, or one came after it.
    pub may_be_reset: bool,
    /// The running processes that have listed it.
    pub listed_by: BTreeSet<Endpoint>,
    /// Its row ends after this wall-clock time. That is the time of the grant, or of an earlier change that its node
    /// may have missed. Such a change takes the whole count of that node into a period that may have ended since.
    pub ends_after: u64,
    /// The earliest wall-clock time at which a row is dropped that has had it. `None` until a node has listed it.
    pub kept_until: Option<u64>,
    /// The least length of its row's period, in nanoseconds.
    pub shortest: u64,
    /// Whether it was refunded outside a lease, at a node that may have missed a change. Such a refund names no grant,
    /// and lowers the node's running row. The change may take the grant out of that row.
    pub may_part_from_refund: bool,
}

impl Grant {
    pub const fn new(granted: Posting, ends_after: u64, shortest: u64) -> Self {
        Self {
            granted,
            refunded: None,
            repeated: None,
            may_be_reset: false,
            listed_by: BTreeSet::new(),
            ends_after,
            kept_until: None,
            shortest,
            may_part_from_refund: false,
        }
    }

    pub fn postings(&self) -> impl Iterator<Item = &Posting> {
        std::iter::once(&self.granted).chain(&self.refunded).chain(&self.repeated)
    }

    pub fn postings_mut(&mut self) -> impl Iterator<Item = &mut Posting> {
        std::iter::once(&mut self.granted).chain(&mut self.refunded).chain(&mut self.repeated)
    }
}

/// Returns the row of each grant in the rows of one customer, who has had `grants` grants. Fails if the rows are not
/// made of whole grants, each counted once.
pub(super) fn rows_by_grant<'r>(rows: &[&'r UsageRow], grants: u32) -> Result<BTreeMap<u32, &'r UsageRow>, String> {
    let mut found = BTreeMap::new();
    for row in rows {
        let mut left = row.used;
        for grant in (0..grants.min(GRANTS_MAX)).filter(|grant| row.used / cost_of(*grant) % 4 == 1) {
            left -= cost_of(grant);
            if found.insert(grant, *row).is_some() {
                return Err(format!("grant {grant} in two rows"));
            }
        }
        if left > 0 {
            return Err(format!("{} tokens in a row, which is no sum of grants", row.used));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants_in(used: &[u64]) -> Result<Vec<u32>, String> {
        let row = |used: &u64| UsageRow {
            customer: 0,
            starts: 0,
            ends: 1,
            used: *used,
            plan: None,
            capacity: None,
            is_final: false,
        };
        let rows: Vec<UsageRow> = used.iter().map(row).collect();
        rows_by_grant(&Vec::from_iter(&rows), 3).map(|found| found.into_keys().collect())
    }

    #[test]
    fn rows_decode_to_their_grants_unless_one_is_doubled_split_or_made_up() {
        assert_eq!(grants_in(&[17, 4]), Ok(vec![0, 1, 2]));
        assert_eq!(grants_in(&[16]), Ok(vec![2]));
        assert_eq!(grants_in(&[17, 16]), Err("grant 2 in two rows".to_owned()));
        for used in [2, 15, 64] {
            assert_eq!(grants_in(&[used]), Err(format!("{used} tokens in a row, which is no sum of grants")));
        }
    }
}
