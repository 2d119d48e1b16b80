//! Draws the customers of a metered limit.

use super::Draw;
use crate::scenario::Action;

impl Draw {
    /// Each seed leaves some of the `allowed` actions out, because one kind of action can hide the faults of another.
    pub(super) fn billing(&mut self, allowed: &[Action]) {
        // a limit whose period is a minute or more is reported sooner, and its tokens are recounted
        let (period, long_period) = self.one_of(&[(1, 4), (2, 6), (3, 3600), (60, 3600), (86_400, 30 * 86_400)]);
        let every = self.magnitude(15, 150);
        let history = self.one_of(&[1, 2, 36, 36]);
        self.line(format_args!("\n[billing]\nevery = \"{every}ms\"\nhistory = {history}"));
        self.line(format_args!("period = \"{period}s\"\nlong_period = \"{long_period}s\""));
        let mut actions = vec![Action::Check.as_str(); 4];
        for action in allowed {
            let is_frequent =
                matches!(action, Action::Check | Action::Charge | Action::Refund | Action::Lease | Action::Retry);
            if self.random.happens(0.5) {
                actions.extend(std::iter::repeat_n(action.as_str(), if is_frequent { 5 } else { 1 }));
            }
        }
        self.line(format_args!("actions = [\"{}\"]", actions.join("\", \"")));
    }
}
