//! The faults of a round. Each has ended when its function returns.

use std::sync::Arc;

use spillgate_core::decision::Check;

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
        match self.below(19) {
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
            8 => self.restart_beside_a_dead_node(i, &others),
            9 => self.break_link(i, j),
            10 => self.wrong_clock(i, j),
            11 => self.restart_while_cut_off(i),
            12 => self.reset_while_cut_off(i, j),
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

    fn restart_beside_a_dead_node(&mut self, i: usize, others: &[usize]) {
        self.cluster.run(200 * MS);
        self.cluster.crash(i);
        for other in others {
            self.cluster.restart(*other);
            let time = self.pick(&[500 * MS, 3 * SECOND]);
            self.cluster.run(time);
            self.traffic(others);
        }
        self.cluster.start(i);
    }

    /// Two nodes lose each other for so long that one steps out.
    fn break_link(&mut self, i: usize, j: usize) {
        self.cluster.cut_link(i, j);
        self.traffic(&self.cluster.up());
        self.cluster.run(FORGET + SECOND);
        assert_eq!(self.cluster.ready().len(), 2);
        self.traffic(&self.cluster.up());
        self.cluster.heal();
    }

    /// The clock of node `i` is in another year for a while, and node `j` restarts meanwhile.
    fn wrong_clock(&mut self, i: usize, j: usize) {
        self.cluster.machines[i].ahead = self.pick(&[-400, 400]) * 86_400 * SECOND.cast_signed();
        self.traffic(&self.cluster.up());
        self.cluster.restart(j);
        self.cluster.run(500 * MS);
        self.traffic(&self.cluster.up());
        self.cluster.machines[i].ahead = 0;
    }

    /// A node grants from quotas while it is cut off, and only its snapshot has these grants.
    fn restart_while_cut_off(&mut self, i: usize) {
        self.cluster.run(600 * MS);
        self.cluster.isolate(i);
        for _ in 0..5 {
            let wanted = (self.any_quota(), 1 + self.below(30));
            self.request(i, &[wanted], 0);
        }
        let saved = self.cluster.stop(i);
        self.cluster.heal();
        self.cluster.start_from(i, &saved);
    }

    /// One side of a long partition resets a quota that the other side has just granted from.
    fn reset_while_cut_off(&mut self, i: usize, j: usize) {
        self.cluster.run(600 * MS);
        self.cluster.isolate(i);
        let (account, (granting, resetting)) = (self.any_quota(), self.pick(&[(i, j), (j, i)]));
        self.request(granting, &[(account, 5)], 0);
        let Check { limit, key, .. } = check(account, 0, &self.plan);
        self.cluster.call(resetting, |node, now, _| node.reset(limit, key, now)).unwrap();
        self.reference.reset(account);
        self.cluster.run(9 * FORGET);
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
