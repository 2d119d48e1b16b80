//! The faults of a round. Each has ended when its function returns.

use std::sync::Arc;

use super::{Trial, WINDOW, accounts, check};
use crate::network::{FORGET, MS, SECOND};

/// A node has sent a grant to its peers within this time: 50 ms under a slow limit, or else 500 ms, and the way.
const fn sent_within(limit: &str) -> u64 {
    if matches!(limit.as_bytes(), b"window" | b"expiring") { 550 * MS } else { 100 * MS }
}

impl Trial {
    pub(super) fn fault(&mut self) {
        let up = self.cluster.up();
        let i = self.pick(&up);
        let others: Vec<usize> = up.iter().copied().filter(|other| *other != i).collect();
        let j = self.pick(&others);
        self.refund(j);
        match self.below(14) {
            0 | 1 => self.crash(i, &others),
            2 => self.replace(i, &others),
            3 => self.partition(i, &others, SECOND),
            4 => self.partition(i, &others, FORGET + SECOND),
            5 => self.pause(i, &others),
            6 => self.flood(i, j),
            7 => {
                self.traffic(&up);
                self.cluster.lose(i, j);
                self.traffic(&up);
            }
            _ => self.traffic(&up),
        }
    }

    /// A node crashes, perhaps after it was cut off from some peers. It is restarted or forgotten.
    fn crash(&mut self, i: usize, others: &[usize]) {
        self.cluster.run(200 * MS);
        let unreached = self.below(others.len() as u64 + 1) as usize;
        others[..unreached].iter().for_each(|other| self.cluster.cut(i, *other));
        self.traffic(&self.cluster.up());
        self.cluster.crash(i);
        let since =
            if unreached == others.len() { 0 } else { self.cluster.now - self.cluster.delay.0 - self.cluster.delay.1 };
        self.holders.iter_mut().for_each(|holders| holders.lose(i, since));
        for (at, node, account, cost) in self.taken.clone() {
            if node == i && (unreached == others.len() || at + sent_within(account.0) >= self.cluster.now) {
                self.reference.doubt(account, self.wall(), cost.cast_signed());
                self.reference.doubt_window(account);
                self.forgettable.push((account, cost));
            }
        }
        self.cluster.heal();
        if self.below(2) == 0 {
            self.traffic(others);
            self.cluster.run(FORGET);
        }
        self.cluster.start(i);
        self.traffic(&self.cluster.up());
    }

    /// A node leaves and another joins, while requests and refunds go on.
    fn replace(&mut self, i: usize, others: &[usize]) {
        let new = (0..5).find(|new| !self.cluster.up().contains(new)).unwrap();
        self.cluster.begin_leaving(i);
        let moment = self.below(4 * (self.cluster.delay.0 + self.cluster.delay.1));
        self.cluster.run(moment);
        self.cluster.start(new);
        let moment = self.below(12 * (self.cluster.delay.0 + self.cluster.delay.1));
        self.cluster.run(moment);
        self.refund(others[0]);
        self.traffic(others);
        self.cluster.run(SECOND);
    }

    /// A node is cut off for that time. If the two sides forget each other, each has all that was left.
    fn partition(&mut self, i: usize, others: &[usize], time: u64) {
        self.cluster.run(200 * MS);
        for other in others {
            self.cluster.cut(i, *other);
            self.cluster.cut(*other, i);
        }
        self.cluster.run(time);
        if time > FORGET {
            self.holders.iter_mut().for_each(|holders| holders.is_split = true);
            // the requests fit one window
            self.cluster.run(WINDOW - self.wall() % WINDOW);
            for account in accounts() {
                let left = self.left(account);
                self.reference.doubt(account, self.wall(), left);
            }
        }
        self.traffic(&self.cluster.up());
        self.cluster.heal();
    }

    fn pause(&mut self, i: usize, others: &[usize]) {
        let time = self.pick(&[SECOND, FORGET + SECOND]);
        self.cluster.pause(i, time);
        self.traffic(others);
        self.cluster.run(time);
        self.traffic(&self.cluster.up());
    }

    /// Node `i` borrows tokens of more keys than the tables hold. A few windows later, each key has its whole limit.
    fn flood(&mut self, i: usize, j: usize) {
        let (keys, plan): (Vec<String>, _) = ((0..140).map(|key| key.to_string()).collect(), Arc::clone(&self.plan));
        for key in &keys {
            self.cluster.ask(i, &check(("flood", key), 8, &plan));
            self.cluster.run(2 * MS);
        }
        self.traffic(&self.cluster.up());
        self.cluster.run(3 * WINDOW - self.wall() % WINDOW + MS);
        for key in keys.iter().step_by(20) {
            assert!(self.send(j, &[check(("flood", key), 10, &plan)], 0)[0].allowed, "flood key {key} has lost tokens");
            assert!(
                !self.send(i, &[check(("flood", key), 1, &plan)], 0)[0].allowed,
                "flood key {key} has gained tokens"
            );
        }
    }
}
