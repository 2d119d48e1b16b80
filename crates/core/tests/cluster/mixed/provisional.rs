//! A node restarts, and decides provisionally until it meets its peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Trial, check};
use crate::network::MS;

impl Trial {
    /// The node allows each key exactly what the central limiter has left. Only the metered grants count afterwards.
    fn held_node(&mut self) {
        let i = self.pick(&self.cluster.up());
        let plan = Arc::clone(&self.plan);
        let mut disk = self.cluster.stop(i);
        self.cluster.boot(i, &disk);

        let mut unmetered = BTreeMap::new();
        let mut copy = None;
        for _ in 0..self.below(40) {
            let account = self.any_quota();
            let wanted = check(account, 1 + self.pick(&[0, 4, 30, 120]), &plan);
            let cost = wanted.cost.cast_signed();
            let forgettable = unmetered.entry(account).or_insert(0);

            let is_allowed = self.cluster.ask_provisionally(i, &wanted).allowed;
            assert_eq!(is_allowed, self.left(account) - *forgettable >= cost, "{cost} of {account:?}");
            let rule = self.cluster.node(i).table().rule_of(wanted.limit, wanted.key, self.cluster.present(i)).unwrap();
            match (is_allowed, rule.is_metered()) {
                (true, true) => self.reference.grant(account, self.wall(), wanted.cost),
                (true, false) => *forgettable += cost,
                (false, _) => {}
            }

            disk.provisional = self.cluster.node(i).provisional().all();
            match self.below(20) {
                0 => copy = Some(disk.clone()),
                1 => {
                    self.cluster.crash(i);
                    self.cluster.boot(i, &disk);
                    unmetered.clear();
                }
                _ => self.cluster.run(MS),
            }
        }

        self.cluster.join(i);
        if let Some(copy) = copy {
            self.cluster.leave(i);
            self.cluster.start_from(i, &copy);
        }
    }
}

#[test]
fn random_provisional_grants_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..40, |seed| {
        let mut trial = Trial::new(seed);
        for _ in 0..6 {
            trial.round();
            trial.held_node();
            trial.compare();
        }
    });
}
