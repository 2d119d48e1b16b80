//! Draws faults that last until the nodes have to act on them.

use super::{Draw, FAULTS_FROM, JOINERS_MAX};

/// An outage begins within this time, in milliseconds.
const BEGUN_BY: u64 = 4000;

impl Draw {
    pub(super) fn outage(&mut self) {
        let at = self.random.between(FAULTS_FROM, BEGUN_BY);
        let lasts = if self.random.happens(0.6) { self.until - at } else { self.random.between(2000, self.until - at) };

        match self.random.below(7) {
            0..=2 => {
                self.silence(at, lasts);
                self.change_members(at, lasts);
            }
            3 | 4 => {
                self.cut_link(at, lasts);
                // with several, a node may reach the majority only through one other node
                while self.random.happens(0.3) {
                    self.cut_link(at, lasts);
                }
                if self.random.happens(0.5) {
                    self.change_members(at, lasts);
                }
            }
            5 => self.vanishing_machines(at),
            _ => {
                self.wrong_clock(at, lasts);
                if self.random.happens(0.5) {
                    self.change_members(at, lasts);
                }
            }
        }
    }

    pub(super) fn event(&mut self, at: u64, kind: &str, keys: std::fmt::Arguments<'_>) {
        self.line(format_args!("\n[[event]]\nat = \"{at}ms\"\nkind = \"{kind}\"\n{keys}"));
    }

    fn silence(&mut self, at: u64, lasts: u64) {
        let node = self.node();
        let side = self.side();
        match self.one_of(&["crash", "crash", "pause", "isolate", "partition"]) {
            "partition" => self.event(at, "partition", format_args!("sides = [[{side}]]\nfor = \"{lasts}ms\"")),
            kind => self.event(at, kind, format_args!("node = \"n{node}\"\nfor = \"{lasts}ms\"")),
        }
    }

    /// Some nodes restart one after the other, and new ones may join, while a fault lasts.
    fn change_members(&mut self, at: u64, lasts: u64) {
        let first = self.node();
        let mut next = at;
        for n in 0..self.random.between(1, self.nodes) {
            next += self.random.between(0, 2500);
            let node = (first - 1 + n) % self.nodes + 1;
            let back = self.magnitude(20, 500);
            if next + back >= at + lasts {
                return;
            } else if self.joiners < JOINERS_MAX && self.random.happens(0.2) {
                self.join(next);
            } else {
                self.event(next, "restart", format_args!("node = \"n{node}\"\nfor = \"{back}ms\""));
            }
        }
    }

    /// Cuts the links between one node and some others, in one direction or in both.
    fn cut_link(&mut self, at: u64, lasts: u64) {
        let node = self.node();
        let next = format!("\"n{}\"", node % self.nodes + 1);
        let others = if self.random.happens(0.7) { next } else { self.side() };
        let ends = [format!("\"n{node}\""), format!("[{others}]")];
        for sender in self.one_of(&[&[0][..], &[1], &[0, 1]]) {
            let from = &ends[*sender];
            let to = &ends[1 - sender];
            self.event(at, "one-way", format_args!("from = {from}\nto = {to}\nfor = \"{lasts}ms\""));
        }
    }

    /// One machine after the other vanishes for good, and a new one takes its place.
    fn vanishing_machines(&mut self, at: u64) {
        let first = self.node();
        let every = self.random.between(1500, 4500);
        for n in 0..JOINERS_MAX.saturating_sub(self.joiners).min(self.nodes) {
            self.joiners += 1;
            let old = (first - 1 + n) % self.nodes + 1;
            let new = self.nodes + self.joiners;
            let later = self.random.between(0, 1000);
            self.event(at + n * every, "crash", format_args!("node = \"n{old}\""));
            self.event(at + n * every + later, "join", format_args!("node = \"n{new}\""));
        }
    }

    /// A wall clock jumps into another day, because a run begins at midnight. It may be repaired.
    fn wrong_clock(&mut self, at: u64, lasts: u64) {
        let node = self.node();
        let hours = self.one_of(&[-2i64, -50, 26, 800]);
        self.event(at, "clock", format_args!("node = \"n{node}\"\nwall_jump = \"{hours}h\""));
        if self.random.happens(0.7) {
            self.event(at + lasts, "clock", format_args!("node = \"n{node}\"\nwall_jump = \"{}h\"", -hours));
        }
    }
}
