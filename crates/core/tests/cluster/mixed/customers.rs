//! Drives a customer through changes of its plan, trials, expiries, refunds, resets and imports, with faults. Every node must list
//! exactly the parts that follow from a central list of grants, each with the plan of its time.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::key_changes::{self, KeyChange, Scheduled};
use spillgate_core::internals::records::Source;
use spillgate_core::limit::{Algorithm, KeySettings, Limit, Limits, PlanSpec, RuleSpec};
use spillgate_core::metering::{Import, Row};

use super::spec;
use crate::network::{Cluster, EPOCH, MS, SECOND};

const PERIOD: u64 = 20 * SECOND;
const KEY: &str = "acme";
/// Each plan with the tokens that it includes. Without a plan, all of the limit's are included.
const PLANS: [(&str, u64); 3] = [("free", 20), ("pro", 100), ("top", 5000)];
const CAPACITY: u64 = 100_000;

type Plan = Option<&'static str>;

fn limits() -> Limits {
    let rule = spec(Algorithm::FixedWindow, &format!("{CAPACITY}/20s"));
    let mut bill = Limit::new("bill", RuleSpec { history: Some(36), ..rule }, &[]).unwrap();
    for (name, included) in PLANS {
        bill.add_plan(&PlanSpec { name: name.into(), included: Some(included), ..PlanSpec::default() }).unwrap();
    }
    Limits::new([bill]).unwrap()
}

fn settings(plan: Plan) -> KeySettings {
    KeySettings { plan: plan.map(Into::into), ..KeySettings::default() }
}

/// The central limiter. Its times are those of the wall clock.
#[derive(Debug, Default)]
struct Ledger {
    /// Each plan with the time from which the key has it. The last time may be in the future.
    plans: Vec<(u64, Plan)>,
    grants: Vec<(u64, u64)>,
}

impl Ledger {
    fn plan_at(&self, wall: u64) -> Plan {
        self.plans.iter().rfind(|(from, _)| *from <= wall).and_then(|(_, plan)| *plan)
    }

    /// The plans with tokens in the period that `starts` then, each with the sum of its grants.
    fn parts(&self, starts: u64) -> Vec<(Option<String>, u64)> {
        let grants = self.grants.iter().filter(|(at, _)| (starts..starts + PERIOD).contains(at));
        joined(grants.map(|(at, tokens)| (self.plan_at(*at).map(str::to_owned), *tokens)))
    }

    /// The tokens beyond what the plan of their time, or any later plan of the period until `wall`, includes.
    fn overage(&self, starts: u64, wall: u64) -> u64 {
        let last = wall.min(starts + PERIOD - 1);
        let used_before = |end: u64| {
            self.grants.iter().filter(|(at, _)| (starts..end).contains(at)).map(|(_, tokens)| tokens).sum::<u64>()
        };
        let included =
            |plan: Plan| PLANS.iter().find(|(name, _)| Some(*name) == plan).map_or(CAPACITY, |(_, tokens)| *tokens);

        let changes = self.plans.iter().map(|(from, _)| *from).filter(|from| starts < *from && *from <= last);
        let covered = changes.map(|from| used_before(from).min(included(self.plan_at(from - 1)))).max();
        used_before(starts + PERIOD).saturating_sub(included(self.plan_at(last)).max(covered.unwrap_or(0)))
    }
}

/// Leaves out the parts without tokens, and joins neighbours with the same plan.
fn joined(parts: impl Iterator<Item = (Option<String>, u64)>) -> Vec<(Option<String>, u64)> {
    let mut all: Vec<(Option<String>, u64)> = Vec::new();
    for (plan, tokens) in parts.filter(|(_, tokens)| *tokens > 0) {
        match all.last_mut() {
            Some((last, sum)) if *last == plan => *sum += tokens,
            _ => all.push((plan, tokens)),
        }
    }
    all
}

struct Trial {
    cluster: Cluster,
    ledger: Ledger,
    /// The names of the imports so far, each with its tokens.
    imports: Vec<(String, u64)>,
}

impl Trial {
    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.cluster.random.below(from.len() as u64) as usize].clone()
    }

    fn wall(&self) -> u64 {
        EPOCH + self.cluster.now
    }

    /// Waits until no period has just ended or is about to, and the same for a plan. A token of that second may be in either
    /// part.
    fn await_calm(&mut self) {
        let is_near = |trial: &Self| {
            let ends = trial.wall().next_multiple_of(PERIOD);
            let changes = trial.ledger.plans.iter().map(|(from, _)| *from);
            changes
                .chain([ends - PERIOD, ends])
                .any(|at| (at.saturating_sub(SECOND)..at + 100 * MS).contains(&trial.wall()))
        };
        while is_near(self) {
            self.cluster.run(50 * MS);
        }
    }

    fn traffic(&mut self) {
        for _ in 0..self.cluster.random.below(4) {
            self.await_calm();
            let i = self.pick(&self.cluster.up());
            let tokens = self.pick(&[1, 15, 70]);

            let (decision, _) =
                self.cluster.call(i, |node, now, _| node.charge(LimitRef::Named("bill"), KEY, tokens, now)).unwrap();
            assert!(decision.allowed);
            self.ledger.grants.push((self.wall(), tokens));
        }
        self.cluster.run(700 * MS);
    }

    /// Changes the plan at once, for a time, or from a time on. Only `nodes` hear of it.
    fn change(&mut self, nodes: &[usize]) {
        self.await_calm();
        let wall = self.wall();
        let present = self.ledger.plan_at(wall);
        let plan = Some(self.pick(&PLANS).0);
        let later = self.pick(&[wall + 2 * SECOND, wall + 9 * SECOND, wall.next_multiple_of(PERIOD)]);

        let (first, then, expires) = match self.cluster.random.below(4) {
            0 => (plan, None, false),
            1 => (present, Some(plan), false),
            2 => (plan, Some(present), false),
            _ => (plan, Some(None), true),
        };
        let waiting = if expires { None } else { then };
        let scheduled = waiting.map(|plan| Scheduled { at: later / MS, settings: settings(plan) });
        let expires_at = expires.then_some(later / MS);
        let change = [KeyChange { key: KEY.into(), settings: settings(first), expires_at, scheduled, named: None }];

        let i = self.pick(nodes);
        self.cluster.call(i, |node, now, _| {
            let prepared = key_changes::prepare(&node.limits(), node.records(), "bill", &change, now).unwrap();
            assert_eq!(node.merge(prepared.records, Source::Own, now).rejected, None);
        });
        self.cluster.exchange_records_among(nodes);

        self.ledger.plans.retain(|(from, _)| *from <= wall);
        self.ledger.plans.push((wall + 1, first));
        self.ledger.plans.extend(then.map(|plan| (later / MS * MS, plan)));
    }

    /// Adds a new file or an earlier one, at two nodes.
    fn import(&mut self) {
        self.await_calm();
        if self.imports.is_empty() || self.cluster.random.below(2) == 0 {
            let used = self.pick(&[5, 250]);
            self.imports.push((self.wall().to_string(), used));
            self.ledger.grants.push((self.wall(), used));
        } else {
            self.imports.rotate_left(1);
        }

        let (name, used) = self.imports.last().cloned().unwrap();
        for _ in 0..2 {
            let i = self.pick(&self.cluster.up());
            self.cluster.add_usage(i, "bill", &name, &[Import { key: KEY, plan: None, used }]);
        }
    }

    fn reset(&mut self) {
        self.await_calm();
        let i = self.pick(&self.cluster.up());
        self.cluster.call(i, |node, now, _| node.reset(LimitRef::Named("bill"), KEY, now)).unwrap();

        let starts = self.wall() / PERIOD * PERIOD;
        self.ledger.grants.retain(|(at, _)| *at < starts);
    }

    /// Refunds the latest grants of the running period.
    fn refund(&mut self) {
        self.await_calm();
        let i = self.pick(&self.cluster.up());
        let starts = self.wall() / PERIOD * PERIOD;
        let most = self.pick(&[10, 100]);

        let mut left = most;
        for (_, tokens) in self.ledger.grants.iter_mut().rev().take_while(|(at, _)| *at >= starts) {
            let taken = left.min(*tokens);
            *tokens -= taken;
            left -= taken;
        }
        self.cluster.call(i, |node, now, _| node.refund(LimitRef::Named("bill"), KEY, most - left, now)).unwrap();
    }

    fn fault(&mut self) {
        let up = self.cluster.up();
        let i = self.pick(&up);
        let time = self.pick(&[0, 3 * SECOND, 12 * SECOND]);

        match self.cluster.random.below(4) {
            0 => self.cluster.restart(i),
            1 => {
                self.cluster.isolate(i);
                self.cluster.run(time.min(3 * SECOND));
                self.cluster.heal();
            }
            2 => {
                // the node's disk has a change that the others replace
                let saved = self.cluster.stop(i);
                self.change(&self.cluster.up());
                self.cluster.run(time);
                self.cluster.start_from(i, &saved);
            }
            _ => {
                let saved = Vec::from_iter(up.iter().map(|i| self.cluster.saved(*i)));
                up.iter().for_each(|i| self.cluster.crash(*i));
                self.cluster.run(time);
                self.cluster.start_all(&saved);
            }
        }
    }

    fn compare(&mut self) {
        self.cluster.run(SECOND);
        self.await_calm();
        self.cluster.exchange_records();

        let wall = self.wall();
        let rows_at = |i: usize| self.cluster.node(i).metering().rows("bill", KEY, self.cluster.present(i));
        let all = Vec::from_iter(self.cluster.up().into_iter().map(rows_at));
        for rows in &all {
            assert_eq!(
                rows.iter().map(|row| row.used).sum::<u64>(),
                self.ledger.grants.iter().map(|(_, tokens)| tokens).sum()
            );
            rows.iter().for_each(|row| self.compare_row(row, wall));
            assert!(rows.iter().map(|row| &row.parts).eq(all[0].iter().map(|row| &row.parts)), "{all:#?}");
        }
    }

    fn compare_row(&self, row: &Row, wall: u64) {
        let starts = row.period.starts;
        let parts = joined(row.parts.iter().map(|part| (part.plan.as_deref().map(str::to_owned), part.used)));
        let found = (row.plan.as_deref(), parts, row.overage());

        let plan = self.ledger.plan_at(wall.min(row.period.ends - 1));
        let expected = (plan, self.ledger.parts(starts), self.ledger.overage(starts, wall));
        assert_eq!(found, expected, "at {wall}: {row:?} with {:?}", self.ledger);
    }
}

#[test]
fn random_changes_of_a_plan_give_the_parts_of_a_list_of_grants() {
    spillgate_seeds::run(0..150, |seed| {
        let mut cluster = Cluster::new(3, limits());
        cluster.random.0 = seed;
        cluster.start_all(&vec![Default::default(); 3]);
        let mut trial = Trial { cluster, ledger: Ledger::default(), imports: Vec::new() };

        for _ in 0..25 {
            trial.traffic();
            match trial.cluster.random.below(11) {
                0..5 => trial.change(&trial.cluster.up()),
                5 => trial.import(),
                6 => trial.reset(),
                7 => trial.refund(),
                _ => trial.fault(),
            }
            trial.compare();
        }
    });
}
