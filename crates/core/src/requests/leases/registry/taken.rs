//! The sums of the leases of one key under a concurrency limit.

use std::sync::Arc;

use super::Lease;
use crate::crdt::lease_state::LeaseState;
use crate::escrow::share::{Share, part_of};
use crate::model::amount::Amount;
use crate::model::limit::Rule;

/// The tokens that leases take of one key under a concurrency limit.
#[derive(Debug)]
pub(super) struct Taken {
    rule: Arc<Rule>,
    held: u64,
    paid: Vec<Paid>,
}

/// The tokens that slices pay for some leases of a key.
#[derive(Debug)]
struct Paid {
    /// The division in which the leases were granted.
    division: u64,
    /// Whether this node has granted them.
    is_own: bool,
    tokens: u64,
}

impl Taken {
    pub const fn new(rule: Arc<Rule>) -> Self {
        Self { rule, held: 0, paid: Vec::new() }
    }

    pub const fn rule(&self) -> &Arc<Rule> {
        &self.rule
    }

    pub const fn held(&self) -> u64 {
        self.held
    }

    pub const fn is_empty(&self) -> bool {
        self.paid.is_empty()
    }

    /// See [`super::Registry::paid`].
    pub fn paid(&self, division: Option<u64>, share: Share) -> Amount {
        self.paid.iter().map(|paid| own_part(paid, division, share)).sum()
    }

    /// Must be called before `lease` gets its new state.
    pub fn change(&mut self, lease: &Lease, is_held: bool, is_paid: bool) {
        let LeaseState { cost, division, .. } = lease.record;
        let is_own = lease.is_own();
        let changed = |sum: u64, was: bool, is: bool| sum + cost * u64::from(is) - cost * u64::from(was);
        self.held = changed(self.held, lease.is_held, is_held);
        match self.paid.iter_mut().find(|paid| paid.division == division && paid.is_own == is_own) {
            Some(paid) => paid.tokens = changed(paid.tokens, lease.is_paid, is_paid),
            None => self.paid.push(Paid { division, is_own, tokens: changed(0, lease.is_paid, is_paid) }),
        }
        self.paid.retain(|paid| paid.tokens > 0);
    }
}

/// The tokens of `paid` that this node's slice pays for, if the slice has that `share` in that `division`.
fn own_part(paid: &Paid, division: Option<u64>, share: Share) -> Amount {
    let tokens = Amount::tokens(paid.tokens);
    if Some(paid.division) != division {
        part_of(tokens, share)
    } else if paid.is_own {
        tokens
    } else {
        Amount::ZERO
    }
}
