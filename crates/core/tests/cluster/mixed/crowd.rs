//! A crowd that waits at all nodes for the next windows, compared with the central limiter.

use spillgate_core::decision::{Check, LimitRef};

use super::reference::Account;
use super::{KEYS, Trial, WINDOW};
use crate::network::{EPOCH, MS};

impl Trial {
    /// Asks for more than a window has. All requests must be granted, and none in a later window than a younger one.
    /// The cluster must be idle.
    pub(super) fn crowd(&mut self) {
        let (account, up) = (("window", self.pick(&KEYS)), self.cluster.up());
        // the ticket and the cost of each request that waits, and the window in which it is granted
        let mut crowd: Vec<(u64, u64, Option<u64>)> = Vec::new();
        for _ in 0..4 {
            let (i, cost) = (self.pick(&up), 60 + self.below(100));
            let check = Check { limit: LimitRef::Named(account.0), key: account.1, cost, priority: "normal" };
            let first = self.cluster.ask(i, &check);
            let ticket = self.cluster.wait(i, &[check], &[first], 20 * WINDOW);
            assert!(first.allowed || ticket.is_some());
            crowd.push((ticket.unwrap_or(0), cost, first.allowed.then(|| self.count(account, cost, self.wall()))));
            (0..100).for_each(|_| self.take_turns(account, &mut crowd));
        }
        while crowd.iter().any(|(.., window)| window.is_none()) {
            self.take_turns(account, &mut crowd);
        }
        assert!(crowd.is_sorted_by_key(|(.., window)| *window), "{crowd:?}");
    }

    /// Lets a moment pass, and counts the grants of the crowd.
    fn take_turns(&mut self, account: Account, crowd: &mut [(u64, u64, Option<u64>)]) {
        self.cluster.run(2 * MS);
        for (at, _, ticket, decisions) in std::mem::take(&mut self.cluster.answers) {
            let (_, cost, window) = crowd.iter_mut().find(|(own, ..)| *own == ticket).expect("one of the crowd");
            assert!(decisions[0].allowed, "{decisions:?}");
            *window = Some(self.count(account, *cost, EPOCH + at));
        }
    }

    /// Counts a grant at the central limiter, and returns the number of its window.
    fn count(&mut self, account: Account, cost: u64, wall: u64) -> u64 {
        self.reference.grant(account, wall, cost);
        wall / WINDOW
    }
}

#[test]
fn random_crowds_are_served_in_order_and_within_the_central_limit() {
    spillgate_seeds::run(0..40, |seed| {
        let mut trial = Trial::new(seed);
        for _ in 0..4 {
            trial.round();
            trial.crowd();
            trial.compare();
        }
    });
}
