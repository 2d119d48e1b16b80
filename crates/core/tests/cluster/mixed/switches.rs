//! Switches quotas off and on between the rounds of a trial.

use std::sync::Arc;

use spillgate_core::internals::records::Record;

use super::{MS, Trial, check};

impl Trial {
    /// Sends requests while a quota is off. All pass. A metered quota counts all, and any other those that fit.
    fn switch_off_and_on(&mut self) {
        let account = self.any_quota();
        let up = self.cluster.up();
        let is_inline = account.0 == "plan";
        let off = self.cluster.call(up[0], |node, now, _| node.records().switch_off(account.0, is_inline, None, now));
        self.publish_switches(vec![off]);

        let plan = Arc::clone(&self.plan);
        for _ in 0..6 {
            let i = self.pick(&up);
            let check = check(account, 1 + self.below(100), &plan);
            let usage = self.cluster.call(i, |node, now, _| node.usage(check.limit, check.key, now)).unwrap();

            let decision = self.send(i, &[check], 0)[0];
            assert!(decision.allowed, "{account:?}: {decision:?}");
            if usage.rule.is_metered() {
                self.reference.take(account, self.wall(), check.cost.cast_signed());
            } else if decision.reason.is_none() {
                self.reference.grant(account, self.wall(), check.cost);
            }
        }

        let pause = self.pick(&[0, 700 * MS]);
        self.cluster.run(pause);
        let on = self.cluster.call(up[0], |node, now, _| node.records().switch_on(account.0, now));
        self.publish_switches(on);
        self.compare();

        let too_many = self.left(account).max(0).unsigned_abs() + 1;
        assert!(up.iter().all(|i| !self.request(*i, &[(account, too_many)], 0)));
    }

    fn publish_switches(&mut self, records: Vec<Record>) {
        self.cluster.publish(records);
        for i in self.cluster.up() {
            self.cluster.call(i, |node, now, _| node.set_limits((*node.limits()).clone(), now));
        }
    }
}

#[test]
fn random_switches_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..40, |seed| {
        let mut trial = Trial::new(seed);
        for _ in 0..12 {
            trial.switch_off_and_on();
            trial.round();
        }
    });
}
