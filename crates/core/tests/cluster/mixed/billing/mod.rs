//! Drives a metered limit with plans, peeks, changes, imports, leases and faults. After each round, every node must list
//! exactly the rows that follow from the central limiter's list of grants. The parts of each row must add up.

mod faults;
mod ledger;
mod scheduled;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::key_changes::{self, KeyChange};
use spillgate_core::lease::Change;
use spillgate_core::limit::{Algorithm, Anchor, KeySettings, Limit, Limits, PlanSpec, RuleSpec};
use spillgate_core::metering::Import;
use spillgate_core::time::Nanos;

use self::ledger::{LONG, Ledger, Line, SHORT, Settings};
use super::spec;
use crate::holders::wanted;
use crate::network::{Cluster, EPOCH, MS, SECOND};

const KEYS: [&str; 3] = ["a", "b", "unlimited"];
const PLANS: [Option<&str>; 4] = [None, Some("gold"), Some("long"), Some("top")];
/// The rows of this time are compared. The limit keeps them for longer.
const COMPARED: u64 = 60 * SECOND;

/// The local time of a second of January 1, 1970.
fn local_time(second: u64) -> String {
    format!("1970-01-01T00:00:{second:02}")
}

fn limits((capacity, starts): (u64, u64)) -> Limits {
    let anchor = Anchor { starts: local_time(starts).parse().unwrap(), ..Anchor::default() };
    let rule = spec(Algorithm::CalendarWindow, &format!("{capacity}/{SHORT}s"));
    let mut bill =
        Limit::new("bill", RuleSpec { anchor, history: Some(36), lease_ttl: Nanos(3600 * SECOND), ..rule }, &[])
            .unwrap();
    for (name, rate) in
        [("gold", format!("900/{SHORT}s")), ("long", format!("1200/{LONG}s")), ("top", "unlimited".into())]
    {
        bill.add_plan(&PlanSpec { name: name.into(), rate: rate.parse().ok(), ..PlanSpec::default() }).unwrap();
    }
    Limits::new([bill, Limit::new("flood", spec(Algorithm::FixedWindow, "10/2s"), &[]).unwrap()]).unwrap()
}

fn check<'a>(key: &'a str, plan: Option<&'a str>, cost: u64) -> Check<'a> {
    Check { limit: LimitRef::Named("bill").or_plan(plan), key, cost, priority: "normal" }
}

struct Trial {
    cluster: Cluster,
    ledger: Ledger,
    /// The plan that each key's requests name, unless they name `long`. It only changes while the cluster is idle.
    named: [Option<&'static str>; 3],
}

impl Trial {
    /// Three nodes on five machines.
    fn new(seed: u64) -> Self {
        let ledger = Ledger { limit: (300, 0), settings: Default::default(), grants: Vec::new() };
        let mut cluster = Cluster::new(5, limits(ledger.limit));
        (cluster.random.0, cluster.max_keys) = (seed, 80);
        cluster.delay = [(MS / 10, 0), (MS, 2 * MS), (4 * MS, 8 * MS)][seed as usize % 3];
        cluster.start_all(&vec![Default::default(); 3]);
        Self { cluster, ledger, named: [None, None, Some("top")] }
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.cluster.random.below(from.len() as u64) as usize]
    }

    fn any_node(&mut self) -> usize {
        self.pick(&self.cluster.up())
    }

    /// A key with a rate, and a plan that its requests may name now.
    fn any_count(&mut self) -> (&'static str, Option<&'static str>) {
        let key = self.pick(&[0, 1]);
        (KEYS[key], self.pick(&[self.named[key], self.named[key], Some("long")]))
    }

    fn wall(&self) -> u64 {
        EPOCH + self.cluster.now
    }

    fn request(&mut self, i: usize, (key, plan): (&'static str, Option<&'static str>), cost: u64, wait: u64) -> bool {
        let check = check(key, plan, cost);
        let first = self.cluster.ask(i, &check);
        let decision =
            self.cluster.wait(i, &[check], &[first], wait).map_or(first, |ticket| self.cluster.answer(ticket)[0]);
        if decision.allowed {
            self.ledger.add(key, plan, self.wall(), cost.cast_signed());
        }
        decision.allowed
    }

    /// Sends random requests to these nodes. Those that take no tokens name any plan.
    fn traffic(&mut self, nodes: &[usize]) {
        for _ in 0..=self.cluster.random.below(12) {
            let (i, count, cost, other) =
                (self.pick(nodes), self.any_count(), self.pick(&[1, 5, 30]), self.pick(&PLANS));
            let never = Check { limit: LimitRef::Named("flood"), cost: 11, ..check("k", None, 0) };
            match self.cluster.random.below(8) {
                0 => _ = self.cluster.ask(i, &check(count.0, other, 0)),
                1 => assert!(!self.cluster.ask(i, &check(count.0, other.filter(|plan| *plan != "top"), 5000)).allowed),
                2 => {
                    let batch = [check(count.0, other, 1), never];
                    assert!(!self.cluster.call(i, |node, now, _| node.check_all(&batch, now, &[])).unwrap()[1].allowed);
                }
                3 => assert!(self.request(i, (KEYS[2], self.named[2]), 1000 * cost, 0)),
                _ => _ = self.request(i, count, cost, 0),
            }
            let pause = self.pick(&[0, MS, 30 * MS, 300 * MS]);
            self.cluster.run(pause);
        }
    }

    /// Waits until a second has just begun, so that no period ends during the next steps.
    fn await_second(&mut self) {
        self.cluster.run(SECOND - self.wall() % SECOND + 20 * MS);
    }

    /// Makes `plan` the one that a key's last check has named, at all nodes.
    fn name_plan(&mut self, key: &'static str, plan: Option<&'static str>) {
        // a charge without a plan would keep the last one
        if plan.is_none() {
            let i = self.any_node();
            self.cluster.call(i, |node, now, _| node.reset(check(key, Some("gold"), 0).limit, key, now)).unwrap();
            self.ledger.running(key, Some("gold"), EPOCH + self.cluster.now).for_each(|grant| grant.tokens = 0);
            self.cluster.run(100 * MS);
            assert!(self.request(i, (key, None), 1, 200 * MS));
        } else {
            let i = self.any_node();
            self.cluster.call(i, |node, now, _| node.charge(check(key, plan, 1).limit, key, 1, now)).unwrap();
            self.ledger.add(key, plan, self.wall(), 1);
        }
        self.cluster.run(100 * MS);
    }

    fn change_settings(&mut self, index: usize) {
        let (key, i) = (KEYS[index], self.any_node());
        // which count gets the usage depends on the plan that was named last
        let plan = self.pick(&[self.named[index], Some("long")]);
        self.name_plan(key, plan);
        let has_extra = self.ledger.grants.iter().any(|grant| grant.extra.is_some() && grant.terms.ends > self.wall());
        let plans = if has_extra { &[self.ledger.settings.get(key).and_then(|own| own.plan)] } else { &PLANS[..3] };
        let own = Settings { plan: self.pick(plans), starts: self.pick(&[None, Some(1), Some(6)]) };
        let settings = KeySettings {
            plan: own.plan.map(Into::into),
            starts: own.starts.map(local_time),
            ..KeySettings::default()
        };
        let records = self.cluster.call(i, |node, now, _| {
            let change = KeyChange { key: key.into(), settings, ..KeyChange::default() };
            let prepared = key_changes::prepare(&node.limits(), node.records(), "bill", &[change], now);
            prepared.map_or_else(
                |_| key_changes::removal(node.records(), "bill", key, None, now),
                |prepared| prepared.records,
            )
        });
        self.cluster.publish(records);
        self.ledger.settings.insert(key, own);
        self.ledger.follow_change(self.wall());
        self.cluster.run(100 * MS);
        self.name_plan(key, self.named[index].or(Some("gold")));
        self.named[index] = self.named[index].or(Some("gold"));
    }

    fn change_limit(&mut self) {
        self.ledger.limit = (self.pick(&[300, 500]), self.pick(&[0, 2, 7]));
        self.cluster.limits = limits(self.ledger.limit);
        let limits = self.cluster.limits.clone();
        for i in self.cluster.up() {
            self.cluster.call(i, |node, now, _| node.set_limits(limits.clone(), now));
        }
        self.ledger.follow_change(self.wall());
    }

    /// Imports the same usage at two nodes at once.
    fn import(&mut self, (key, plan): (&'static str, Option<&'static str>)) {
        let (used, wall) = (self.cluster.random.below(200), self.wall());
        self.name_plan(key, plan);
        let lacking = used.cast_signed() - self.ledger.running(key, plan, wall).map(|grant| grant.tokens).sum::<i64>();
        for i in [self.any_node(), self.any_node()] {
            let import = [Import { key, plan, used }];
            self.cluster.call(i, |node, now, _| node.metering().import("bill", &import, now, &mut 0)).unwrap();
        }
        self.ledger.add(key, plan, wall, lacking.max(0));
    }

    fn top_up(&mut self, index: usize) {
        let (key, plan, tokens, i) = (KEYS[index], self.named[index], self.pick(&[0, 40, 700]), self.any_node());
        self.name_plan(key, plan);
        let record =
            self.cluster.call(i, |node, now, _| node.metering().prepare_top_up("bill", key, plan, tokens, now));
        self.cluster.publish(vec![record.unwrap()]);
        self.ledger.add(key, plan, self.wall(), 0).extra = Some(tokens);
    }

    /// Settles the leases of earlier rounds, and takes a new one.
    fn lease(&mut self, (key, plan): (&'static str, Option<&'static str>)) {
        for index in 0..self.ledger.grants.len() {
            let Some(id) = self.ledger.grants[index].lease.take() else { continue };
            let (i, cost) = (self.any_node(), self.cluster.random.below(20));
            self.cluster.change(i, id, Change::Settle(cost)).unwrap();
            self.ledger.grants[index].tokens = self.ledger.grants[index].tokens.min(cost.cast_signed());
        }
        let (i, mut request) = (self.any_node(), wanted("bill", key, 20, 0));
        request.check = check(key, plan, 20);
        if let Ok(id) = self.cluster.lease(i, request) {
            self.ledger.add(key, plan, self.wall(), 20).lease = Some(id);
        }
    }

    /// Takes all that is left of a count.
    fn drain(&mut self, (key, plan): (&'static str, Option<&'static str>)) {
        let (wall, [i, j]) = (self.wall(), [self.any_node(), self.any_node()]);
        let (used, extra) = self
            .ledger
            .running(key, plan, wall)
            .fold((0, 0), |(used, extra), grant| (used + grant.tokens, grant.extra.unwrap_or(extra)));
        let left = (self.ledger.terms(key, plan, wall).capacity.unwrap() + extra).saturating_sub(used.unsigned_abs());
        assert!(left == 0 || self.request(i, (key, plan), left, 500 * MS), "{key} {plan:?} has lost some of {left}");
        assert!(!self.request(j, (key, plan), 1, 0), "{key} {plan:?} has more than {left}");
    }

    /// Compares the rows of every node with the ledger, once the last period that has ended can be final.
    fn compare(&mut self) {
        self.cluster.run(2 * SECOND);
        self.compare_parts();
        let is_ending = |trial: &Self| {
            trial.ledger.grants.iter().any(|grant| trial.wall().wrapping_sub(grant.terms.ends) < 2500 * MS)
        };
        let deadline = self.cluster.now + 4 * SECOND;
        while is_ending(self) && self.cluster.now < deadline {
            self.cluster.run(100 * MS);
        }

        let (wall, since) = (self.wall(), self.wall() - COMPARED);
        let settled = |mut line: Line| {
            line.6 &= line.1.1 + 2500 * MS <= wall;
            line
        };
        let expected: Vec<Line> = self.ledger.rows(since, wall).into_iter().map(settled).collect();

        for i in self.cluster.up() {
            let mut found = Vec::new();
            self.cluster.node(i).metering().list("bill", None, self.cluster.present(i), |_, key, rows| {
                for row in rows.into_iter().filter(|row| row.period.ends > since) {
                    let (period, plan) = ((row.period.starts, row.period.ends), row.plan.as_deref().map(str::to_owned));
                    found.push(settled((
                        key.unwrap_or("(unnamed)").to_owned(),
                        period,
                        plan,
                        row.used,
                        row.capacity,
                        row.extra,
                        row.is_final,
                    )));
                }
                true
            });
            found.sort();

            let only = |one: &[Line], other: &[Line]| {
                one.iter().filter(|line| !other.contains(line)).cloned().collect::<Vec<_>>()
            };
            assert!(
                found == expected,
                "at {wall}, node {i} lists {:?}, not {:?}",
                only(&found, &expected),
                only(&expected, &found)
            );
        }
    }

    fn round(&mut self) {
        self.fault();
        self.compare();
        for _ in 0..2 {
            self.await_second();
            let (index, count) = (self.pick(&[0, 1]), self.any_count());
            match self.cluster.random.below(10) {
                0 | 1 => self.change_settings(index),
                2 => self.change_limit(),
                3 => self.import(count),
                4 => self.top_up(index),
                5 => self.lease(count),
                6 => self.drain(count),
                7 => self.schedule_plan(index),
                8 => self.add(count),
                _ => {
                    self.named[index] = self.pick(&PLANS[..2]);
                    self.name_plan(KEYS[index], self.named[index]);
                }
            }
        }
        self.compare();
    }
}

#[test]
fn random_usage_has_the_rows_of_a_list_of_grants() {
    spillgate_seeds::run(0..60, |seed| {
        let mut trial = Trial::new(seed);
        (0..12).for_each(|_| trial.round());
    });
}
