//! The faults of a round. None of them may lose a token, and each has ended when its function returns.

use spillgate_core::decision::{Check, LimitRef};

use super::Trial;
use crate::network::{FORGET, MS, SECOND};

impl Trial {
    pub(super) fn fault(&mut self) {
        let (up, i) = (self.cluster.up(), self.any_node());
        let others: Vec<usize> = up.iter().copied().filter(|other| *other != i).collect();
        self.traffic(&up);

        match self.cluster.random.below(10) {
            0 => self.cut_off(i, &up, SECOND),
            1 => self.cut_off(i, &up, FORGET + SECOND),
            2 => self.cluster.restart(i),
            3 => {
                self.cluster.run(600 * MS);
                self.cluster.isolate(i);
                self.request(i, ("unlimited", self.named[2]), 7, 0);
                let count = self.any_count();
                self.request(i, count, 3, 0);
                let saved = self.cluster.stop(i);
                self.cluster.heal();
                self.cluster.start_from(i, &saved);
            }
            4 => {
                self.cluster.run(600 * MS);
                self.cluster.crash(i);
                self.traffic(&others);
                self.cluster.run(FORGET);
                self.cluster.start((0..5).find(|new| !up.contains(new)).unwrap());
            }
            5 => self.crash_all(&up),
            6 => self.flood(i),
            _ => {}
        }

        self.cluster.run(500 * MS);
        self.traffic(&self.cluster.up());
    }

    fn cut_off(&mut self, i: usize, up: &[usize], time: u64) {
        self.cluster.run(200 * MS);
        self.cluster.isolate(i);
        self.traffic(up);
        self.cluster.run(time);
        self.traffic(up);
        self.cluster.heal();
    }

    /// All nodes crash while idle, and start again after some time.
    fn crash_all(&mut self, up: &[usize]) {
        self.cluster.run(600 * MS);
        let saved: Vec<_> = up.iter().map(|i| self.cluster.saved(*i)).collect();
        up.iter().for_each(|i| self.cluster.crash(*i));
        let time = self.pick(&[0, 5 * SECOND]);
        self.cluster.run(time);
        self.cluster.start_all(&saved);
    }

    /// More keys arrive than the tables hold.
    fn flood(&mut self, i: usize) {
        for key in 0..200 {
            self.cluster
                .ask(i, &Check { limit: LimitRef::Named("flood"), key: &key.to_string(), cost: 1, priority: "normal" });
            self.cluster.run(MS);
        }
    }
}
