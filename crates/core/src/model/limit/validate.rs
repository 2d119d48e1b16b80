//! Validates the settings of a rule for its history and its leases.

use super::error::LimitError;
use super::rule::Origin;
use super::spec::{Accuracy, Algorithm, HISTORY_MAX, LEASE_TTL_MAX, RuleSpec};
use crate::model::time::Nanos;

impl RuleSpec {
    /// The number of ended periods that a rule of this origin keeps.
    pub(super) fn valid_history(&self, origin: Origin) -> Result<u8, LimitError> {
        let has_periods = matches!(self.algorithm, Algorithm::FixedWindow | Algorithm::CalendarWindow);
        let history = self.history_or_default();
        if history > HISTORY_MAX {
            return Err(LimitError::History(history.into()));
        }
        if history > 0 && !has_periods {
            return Err(LimitError::HistoryOfOther(self.algorithm.as_str()));
        }
        Ok(if origin == Origin::Configured { history } else { 0 })
    }

    pub(super) fn validate_leases(&self) -> Result<(), LimitError> {
        let is_concurrency = self.algorithm == Algorithm::Concurrency;
        let rate_fits_algorithm =
            is_concurrency == self.rate.concurrency().is_some() || self.rate.is_blocked_or_unlimited();
        let reject = |setting, why| Err(LimitError::NotForConcurrency(setting, why));
        if self.lease_ttl == Nanos::ZERO || self.lease_ttl > LEASE_TTL_MAX {
            Err(LimitError::LeaseTtl(self.lease_ttl))
        } else if !rate_fits_algorithm {
            Err(LimitError::Kind(self.rate))
        } else if !is_concurrency {
            Ok(())
        } else if self.burst.is_some() {
            reject("burst", "the concurrency is all that can be held")
        } else if self.accuracy == Accuracy::Gossip {
            reject("accuracy", "under \"gossip\" all nodes would grant each free token; use \"strict\" or \"bounded\"")
        } else if !self.reserve.is_empty() {
            reject("reserve", "requests are served in order of arrival")
        } else {
            Ok(())
        }
    }
}
