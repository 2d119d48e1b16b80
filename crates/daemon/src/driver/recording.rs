//! Gives requests and other changes of a key's tokens to the [recordings](spillgate_recording).

use std::cmp::Ordering;

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::lease::{LeaseView, State};
use spillgate_core::limit::Origin;
use spillgate_recording::{Action, Event, Recorder};

use super::Driver;

impl Driver {
    pub(crate) fn recorder(&self) -> &Recorder {
        &self.0.recorder
    }

    /// Adds an action to the recordings of its limit. A request comes with its final `decision`.
    #[inline(always)]
    pub(crate) fn add_to_recordings(&self, action: Action, check: &Check<'_>, decision: Option<&Decision>) {
        if self.0.recorder.is_active() {
            self.record_event(&Event { action, check, decision });
        }
    }

    #[cold]
    fn record_event(&self, event: &Event<'_>) {
        let is_undecided = event.decision.is_some_and(|decision| decision.reason == Some(Reason::Unavailable));
        // such as the repetition of a charge with an idempotency key
        let is_empty = event.check.cost == 0 && !matches!(event.action, Action::Check | Action::Count | Action::Reset);
        if !is_undecided && !is_empty {
            self.0.recorder.add(&self.0.node, event, || self.now());
        }
    }

    /// Records the tokens that a settlement or a release has taken or given back.
    pub(super) fn record_lease_change(&self, before: &LeaseView, after: &LeaseView) {
        let cost = |lease: &LeaseView| if lease.state == State::Released { 0 } else { lease.cost };
        let action = match cost(after).cmp(&cost(before)) {
            Ordering::Greater => Action::Surcharge,
            Ordering::Less => Action::Refund,
            Ordering::Equal => return,
        };

        let rule = &after.rule;
        let limit = match rule.origin() {
            Origin::Inline => LimitRef::Inline(rule),
            Origin::Configured => LimitRef::Named(rule.limit()).or_plan(rule.asked_plan().map(|plan| &**plan)),
        };
        let check = Check { limit, key: &after.key, cost: cost(after).abs_diff(cost(before)), priority: "normal" };
        self.add_to_recordings(action, &check, None);
    }
}
