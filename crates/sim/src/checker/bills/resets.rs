//! Says what the resets of a customer allow.

use std::collections::{BTreeMap, BTreeSet};

use super::knowledge::Knowledge;
use super::ledger::Posting;

#[derive(Default)]
pub(super) struct Resets {
    /// The last reset of each customer.
    last: BTreeMap<u32, Posting>,
    with_late_refund: BTreeSet<u32>,
}

impl Resets {
    pub fn add(&mut self, customer: u32, reset: Posting) {
        self.last.insert(customer, reset);
    }

    /// Whether some node may have yet to hear of the customer's last reset.
    pub fn is_spreading(&self, knowledge: &Knowledge<'_>, customer: u32) -> bool {
        self.last.get(&customer).is_some_and(|reset| !knowledge.has_spread(reset))
    }

    /// Notes a refund at a node that may not have heard of the customer's last reset.
    pub fn note_late_refund(&mut self, customer: u32) {
        self.with_late_refund.insert(customer);
    }

    /// Whether the customer may have refunded a grant after its reset. Such a refund names no grant, so it takes tokens
    /// from later ones, as it would at a single node.
    pub fn has_late_refund(&self, customer: u32) -> bool {
        self.with_late_refund.contains(&customer)
    }
}
