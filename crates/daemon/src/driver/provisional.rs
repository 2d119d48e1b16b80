//! Decides for callers that would let their requests pass while the node has no share. See
//! [`spillgate_core::node::Provisional`].

use spillgate_core::decision::{Check, CheckError, Decision};
use spillgate_core::internals::records::Source;
use spillgate_core::node::Knowledge;

use super::{BatchError, Driver};

impl Driver {
    /// Whether checks are unavailable for now, because the node is joining its cluster or stays out of it.
    #[must_use]
    pub fn lacks_share(&self) -> bool {
        let summary = self.0.node.summary();
        !summary.is_ready() && (summary.knowledge < Knowledge::Counts || self.decides_alone())
    }

    /// Decides a check that the node has found unavailable.
    ///
    /// # Errors
    /// [`CheckError`]. Nothing was changed then.
    pub fn check_provisionally(&self, check: &Check<'_>) -> Result<Decision, CheckError> {
        let decision = self.0.node.provisional().check(check, self.now());
        self.wake_after_decision();
        decision
    }

    /// Like [`Self::check_provisionally`], for checks that are decided together, all or none.
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn check_all_provisionally(&self, checks: &[Check<'_>]) -> Result<Vec<Decision>, BatchError> {
        let decisions = self.0.node.provisional().check_all(checks, self.now());
        self.wake_after_decision();
        Ok(decisions?)
    }

    /// Bills some of the provisional grants, if the node has joined. Returns whether it has found any.
    pub(super) fn bill_provisional(&self) -> bool {
        let provisional = self.0.node.provisional();
        if !provisional.can_bill() {
            return false;
        }

        if let Some(record) = provisional.bill(self.now(), &mut &*self.0)
            && let Err(error) = self.merge(vec![record], Source::Own)
        {
            tracing::warn!(%error, "the cluster can't remember that this node's provisional grants are billed");
        }
        self.wake_after_decision();
        true
    }
}
