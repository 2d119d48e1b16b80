//! Bills the provisional grants under metered limits, once the node has joined.

use std::sync::Arc;

use super::Provisional;
use crate::crdt::lease_state::{LeaseId, REMEMBERED};
use crate::model::limit::Rule;
use crate::model::records::Record;
use crate::model::time::Now;
use crate::node::cluster::Cluster;
use crate::node::{Knowledge, Node, Outbox};
use crate::requests::provisional::{Ledger, ProvisionalGrants};

/// The most sums that one call of [`Provisional::bill`] bills.
const BILLED_PER_CALL: usize = 512;

/// The batch that is being billed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Billing {
    batch: u64,
    tokens: u64,
    status: BatchStatus,
}

/// What the cluster knows of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchStatus {
    /// The leases tell which of its tokens are billed, if any are.
    Open,
    Billed,
    /// An earlier copy of the disk has brought some of its tokens, and the cluster has forgotten which.
    Unclear,
}

impl Node {
    /// Lets a central store that decides catch up with the tokens that this node has just billed by itself.
    pub(in crate::node) fn tell_store_of_billed(&self) {
        if self.limiter.store_decides()
            && let Some(store) = self.store()
        {
            store.fall_behind();
        }
    }
}

impl Provisional<'_> {
    /// Whether [`Self::bill`] has work: the node has joined, and has provisional grants under metered limits.
    #[must_use]
    pub fn can_bill(&self) -> bool {
        let summary = self.0.summary();
        let has_joined = summary.is_ready() && summary.knowledge == Knowledge::Leases;
        has_joined && !self.0.provisional.lock().ledger.is_empty() && self.0.lock().replication.has_table()
    }

    /// Bills some of the provisional grants, if it [can](Self::can_bill). Must follow each tick.
    ///
    /// Returns a record once a batch is complete. The caller has to [merge](super::Node::merge) and save it.
    pub fn bill(&self, now: Now, outbox: &mut impl Outbox) -> Option<Record> {
        if !self.can_bill() {
            return None;
        }

        let mut state = self.0.provisional.lock();
        let mut cluster = self.0.lock();
        if !cluster.replication.has_table() {
            return None;
        }

        let billing = state.billing.or_else(|| self.begin_batch(&mut state.ledger, now))?;
        for (grants, rule) in std::iter::from_fn(|| state.ledger.take_to_bill(billing.batch)).take(BILLED_PER_CALL) {
            self.bill_sum(&mut cluster, &grants, rule.as_ref(), billing.status, now);
        }
        let is_complete = !state.ledger.has_batch(billing.batch);
        state.billing = (!is_complete).then_some(billing);
        drop(state);

        self.0.advance_and_send(cluster, now, outbox);
        self.0.tell_store_of_billed();

        let is_new = is_complete && billing.status != BatchStatus::Billed;
        is_new.then(|| self.0.records.note_billed(billing.batch, billing.tokens, now))
    }

    fn begin_batch(&self, ledger: &mut Ledger, now: Now) -> Option<Billing> {
        let (batch, tokens) = ledger.close_batch()?;
        let status = match self.0.records.billed(batch, now) {
            Some((billed, _)) if billed >= tokens => BatchStatus::Billed,
            Some((_, age)) if age.times(2) >= REMEMBERED => BatchStatus::Unclear,
            Some(_) | None => BatchStatus::Open,
        };
        Some(Billing { batch, tokens, status })
    }

    /// Bills one sum, or else notes that its tokens are missing from the usage.
    fn bill_sum(
        &self,
        cluster: &mut Cluster,
        grants: &ProvisionalGrants,
        rule: Option<&Arc<Rule>>,
        status: BatchStatus,
        now: Now,
    ) {
        let is_billed = match (status, &grants.key) {
            (BatchStatus::Billed, _) => true,
            (BatchStatus::Open, Some(key)) => {
                let id = LeaseId::of_sum(&(grants.batch, &grants.limit, key, &grants.plan, grants.first));
                cluster.with_leases(&self.0.limiter, |leases, cx| leases.bill(cx, id, grants, key, rule, now)).is_ok()
            }
            (BatchStatus::Open, None) | (BatchStatus::Unclear, _) => false,
        };

        if !is_billed {
            self.0.table().note_unbilled(&grants.limit, grants.first..=grants.ends, grants.tokens);
        }
    }
}
