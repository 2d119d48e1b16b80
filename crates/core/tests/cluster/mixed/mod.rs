//! Drives a cluster with random mixes of all features and faults, compared with one central limiter.
//!
//! Each round has a fault or none, and requests while it lasts. Every grant must be within the central limit. Once the
//! cluster has come to rest, every node must have the central limiter's tokens, and must be able to grant them.

mod bans;
mod billing;
mod crowd;
mod customers;
mod definitions;
mod faults;
mod leases;
mod provisional;
mod reference;
mod switches;

use std::sync::Arc;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::internals::key_changes::{self, KeyChange};
use spillgate_core::limit::{
    Accuracy, Algorithm, Anchor, KeySettings, Limit, Limits, Origin, PlanSpec, Rule, RuleSpec,
};
use spillgate_core::time::Nanos;

use self::definitions::Definitions;
use self::leases::Holders;
use self::reference::{Account, Reference};
use crate::network::{Cluster, EPOCH, MS, SECOND, limit};

/// One quota for each algorithm, and three whose capacity is not the limit's: the rule of `plan` comes with the request,
/// requests for `tiers` name one of its plans, and the keys of `own` have settings.
const QUOTAS: [&str; 9] = ["token", "leaky", "fixed", "sliding", "counter", "calendar", "plan", "tiers", "own"];
/// The capacities of the quotas, and the plans that have them.
const CAPACITIES: [(u64, &str); 3] = [(120, "small"), (300, "medium"), (900, "large")];
const KEYS: [&str; 2] = ["a", "b"];
/// Limits whose windows end during a test.
const WINDOWS: [&str; 3] = ["window", "expiring", "month"];
/// When the month of the limit `month` ends: after 39.5 s, at 07:14 in Tokyo.
const MONTH_ENDS: u64 = 1_700_000_040 * SECOND;
/// The length of the other windows, and of those of the limit `flood`.
const WINDOW: u64 = 2 * SECOND;

fn spec(algorithm: Algorithm, rate: &str) -> RuleSpec {
    RuleSpec { confirm_wait: Some(Nanos(200 * MS)), ..limit(algorithm, rate, Accuracy::Strict) }
}

fn quota(algorithm: Algorithm, capacity: u64) -> RuleSpec {
    spec(algorithm, &format!("{capacity}/365d"))
}

fn plan(capacity: u64) -> Arc<Rule> {
    Arc::new(Rule::new("plan", Origin::Inline, quota(Algorithm::TokenBucket, capacity)).unwrap())
}

fn limits(capacity: u64) -> Limits {
    let quotas = QUOTAS.into_iter().zip(Algorithm::ALL).map(|(name, algorithm)| (name, quota(algorithm, capacity)));
    let anchor = Anchor { zone: "Asia/Tokyo".parse().unwrap(), starts: "2021-03-15T07:14".parse().unwrap() };
    let others = [
        ("window", spec(Algorithm::FixedWindow, "200/2s")),
        ("expiring", spec(Algorithm::ExpiringCounter, "200/2s")),
        ("month", RuleSpec { anchor, ..spec(Algorithm::CalendarWindow, "200/month") }),
        ("flood", spec(Algorithm::FixedWindow, "10/2s")),
        ("trial", RuleSpec { enforce: false, ..quota(Algorithm::FixedWindow, 60) }),
        ("own", quota(Algorithm::CalendarWindow, 300)),
        ("guarded", bans::guarded()),
    ];
    let mut tiers = Limit::new("tiers", quota(Algorithm::CalendarWindow, 10), &[]).unwrap();
    for (capacity, name) in CAPACITIES {
        let rate = Some(quota(Algorithm::CalendarWindow, capacity).rate);
        tiers.add_plan(&PlanSpec { name: name.to_owned(), rate, ..PlanSpec::default() }).unwrap();
    }
    let specs = quotas.chain(others).chain(leases::limits());
    Limits::new(specs.map(|(name, spec)| Limit::new(name, spec, &[]).unwrap()).chain([tiers])).unwrap()
}

fn accounts() -> impl Iterator<Item = Account> {
    QUOTAS.into_iter().chain(WINDOWS).flat_map(|name| KEYS.map(|key| (name, key)))
}

fn check<'a>((name, key): (&'a str, &'a str), cost: u64, plan: &'a Arc<Rule>) -> Check<'a> {
    let limit = match name {
        "plan" => LimitRef::Inline(plan),
        "tiers" => {
            LimitRef::Plan(name, CAPACITIES.iter().find(|(capacity, _)| *capacity == plan.capacity()).unwrap().1)
        }
        _ => LimitRef::Named(name),
    };
    Check { limit, key, cost, priority: "normal" }
}

struct Trial {
    cluster: Cluster,
    reference: Reference,
    /// The largest definition that requests for the quota `plan` send.
    plan: Arc<Rule>,
    definitions: Definitions,
    abuser: bans::Abuser,
    /// The grants and charges of this round: time, node, account and tokens.
    taken: Vec<(u64, usize, Account, u64)>,
    /// The grants that a crash in this round may have taken along.
    forgettable: Vec<(Account, u64)>,
    /// `None` in a trial without leases.
    holders: Option<Holders>,
}

impl Trial {
    /// Three nodes on five machines. Their tables have room for all keys except those of a flood.
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(5, limits(300));
        (cluster.random.0, cluster.max_keys) = (seed, 80);
        cluster.delay = [(MS / 10, 0), (MS, 2 * MS), (4 * MS, 8 * MS)][seed as usize % 3];
        cluster.start_all(&vec![Default::default(); 3]);
        let mut reference = Reference::default();
        QUOTAS.into_iter().for_each(|name| reference.set_limit(name, 300, u64::MAX));
        WINDOWS.into_iter().for_each(|name| reference.set_limit(name, 200, WINDOW));
        reference.set_limit("month", 200, MONTH_ENDS);
        Self {
            cluster,
            reference,
            plan: plan(300),
            definitions: Definitions::new(seed),
            abuser: bans::Abuser::default(),
            taken: Vec::new(),
            forgettable: Vec::new(),
            holders: None,
        }
    }

    fn below(&mut self, n: u64) -> u64 {
        self.cluster.random.below(n)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    fn any_quota(&mut self) -> Account {
        (self.pick(&QUOTAS), self.pick(&KEYS))
    }

    fn wall(&self) -> u64 {
        EPOCH + self.cluster.now
    }

    /// The time of a grant at node `i`. A node that follows the clock of a peer can be ahead or behind by the time of a
    /// message. It then begins a window that much earlier or later.
    fn wall_at(&self, i: usize) -> u64 {
        let (wall, own) = (self.wall(), self.cluster.present(i).wall);
        if own.abs_diff(wall) <= self.cluster.delay.0 + self.cluster.delay.1 { own } else { wall }
    }

    fn left(&mut self, account: Account) -> i64 {
        self.reference.left(account, self.wall())
    }

    /// Sends a request as the daemon does, and returns its final decisions.
    fn send(&mut self, i: usize, checks: &[Check<'_>], wait: u64) -> Vec<Decision> {
        let first = match checks {
            [check] => vec![self.cluster.ask(i, check)],
            _ => self.cluster.call(i, |node, now, _| node.check_all(checks, now, &[])).unwrap(),
        };
        self.cluster.wait(i, checks, &first, wait).map_or(first, |ticket| self.cluster.answer(ticket))
    }

    /// Sends a request for these tokens, all or none, and returns whether it was granted.
    fn request(&mut self, i: usize, wanted: &[(Account, u64)], wait: u64) -> bool {
        let plan = Arc::clone(&self.plan);
        self.request_under(i, &plan, wanted, wait)
    }

    /// Like [`Self::request`], with any definition for the quota `plan`.
    fn request_with_any(&mut self, i: usize, wanted: &[(Account, u64)], wait: u64) {
        let definition = self.definitions.at(i, self.plan.capacity());
        self.request_under(i, &definition, wanted, wait);
    }

    fn request_under(&mut self, i: usize, definition: &Arc<Rule>, wanted: &[(Account, u64)], wait: u64) -> bool {
        let plan = Arc::clone(&self.plan);
        let rule_for = |account: &Account| if account.0 == "plan" { definition } else { &plan };
        let checks: Vec<_> = wanted.iter().map(|(account, cost)| check(*account, *cost, rule_for(account))).collect();
        let is_granted = self.send(i, &checks, wait).iter().all(|decision| decision.allowed);
        for (account, cost) in wanted.iter().filter(|(account, _)| is_granted && account.0 != "trial") {
            self.reference.grant(*account, self.wall_at(i), *cost);
            self.taken.push((self.cluster.now, i, *account, *cost));
        }
        is_granted
    }

    /// Sends random requests to these nodes.
    fn traffic(&mut self, nodes: &[usize]) {
        for _ in 0..1 + self.below(12) {
            let (i, account, wait) = (self.pick(nodes), self.any_quota(), self.pick(&[0, 100 * MS]));
            let (cost, other) = (1 + self.pick(&[0, 4, 30, 120]), (self.any_quota(), 1 + self.below(20)));
            match self.below(12) {
                0..=2 => self.request_with_any(i, &[(account, cost)], wait),
                3 | 4 => _ = self.request(i, &[(("window", account.1), cost)], wait),
                5 | 10 => _ = self.request(i, &[(("expiring", account.1), cost)], wait),
                11 => _ = self.request(i, &[(("month", account.1), 1 + cost / 4)], wait),
                6 => self.request_with_any(i, &[(account, cost), other], wait),
                7 | 8 => _ = self.request(i, &[(("trial", account.1), 1 + cost / 4), other], wait),
                _ => self.charge(i, account, cost),
            }
            if self.definitions.differ() {
                self.request_with_any(i, &[(("plan", account.1), 1 + cost / 8)], wait);
            }
            self.lease_traffic(nodes);
            let pause = self.pick(&[0, MS, 30 * MS]);
            self.cluster.run(pause);
        }
    }

    fn charge(&mut self, i: usize, account: Account, cost: u64) {
        let Check { limit, key, .. } = check(account, cost, &self.plan);
        self.cluster.call(i, |node, now, _| node.charge(limit, key, cost, now)).unwrap();
        self.reference.take(account, self.wall(), cost.cast_signed());
        // until the other nodes hear of it, they grant from their slices
        self.reference.doubt(account, self.wall(), cost.cast_signed());
        self.taken.push((self.cluster.now, i, account, cost));
    }

    /// Refunds a part of what all nodes know to be used.
    fn refund(&mut self, i: usize) {
        let account = self.any_quota();
        let used = self.reference.capacity(account.0) - self.left(account);
        let cost = self.below(used.unsigned_abs() + 1);
        let Check { limit, key, .. } = check(account, cost, &self.plan);
        let refunded = self.cluster.call(i, |node, now, _| node.refund(limit, key, cost, now)).unwrap();
        self.cluster.call(i, |node, now, output| node.flush(now, output));
        assert_eq!(refunded.refunded, cost, "{account:?}");
        self.reference.take(account, self.wall(), -cost.cast_signed());
    }

    /// Changes the capacity of all quotas. A denied batch brings the new plan first.
    fn change_limits(&mut self) {
        let (capacity, up) = (self.pick(&CAPACITIES).0, self.cluster.up());
        (self.plan, self.cluster.limits) = (plan(capacity), limits(capacity));
        QUOTAS.into_iter().for_each(|name| self.reference.set_limit(name, capacity, u64::MAX));
        let settings = KeySettings { rate: Some(format!("{capacity}/365d")), ..KeySettings::default() };
        let changes =
            KEYS.map(|key| KeyChange { key: key.to_owned(), settings: settings.clone(), ..KeyChange::default() });
        let prepared = self
            .cluster
            .call(up[0], |node, now, _| key_changes::prepare(&node.limits(), node.records(), "own", &changes, now));
        self.cluster.publish(prepared.unwrap().records);
        for i in up {
            self.cluster.call(i, |node, now, _| node.set_limits(limits(capacity), now));
            KEYS.into_iter().for_each(|key| assert!(!self.request(i, &[(("plan", key), 1), (("fixed", key), 901)], 0)));
        }
    }

    /// Compares `remaining` at every node, once the cluster has come to rest.
    fn compare(&mut self) {
        self.cluster.run(if self.reference.is_unsure() { 2 * WINDOW } else { 700 * MS });
        let (plan, forgettable) = (Arc::clone(&self.plan), std::mem::take(&mut self.forgettable));
        for account in accounts() {
            // a charge of nothing also reports a debt
            let Check { limit, key, .. } = check(account, 0, &plan);
            let up = self.cluster.up();
            let left_at = |i| self.cluster.call(i, |node, now, _| node.charge(limit, key, 0, now)).unwrap().1;
            let said: Vec<i64> = up.iter().copied().map(left_at).collect();
            let most: u64 = forgettable.iter().filter(|(of, _)| *of == account).map(|(_, tokens)| tokens).sum();
            let (left, forgotten) = (self.left(account), said[0] - self.left(account));
            assert!(
                (0..=most.cast_signed()).contains(&forgotten),
                "{account:?}: {said:?}, not {left} and up to {most} more"
            );
            self.reference.take(account, self.wall(), -forgotten);
            for i in up {
                let remaining = self.cluster.ask(i, &check(account, 0, &plan)).remaining.cast_signed();
                assert_eq!(remaining, said[0].max(0), "{account:?} at node {i}: {said:?}");
            }
        }
        self.reference.trust();
        self.taken.clear();
    }

    /// Takes all that is left of a quota, and then resets it.
    fn drain(&mut self) {
        let (account, up) = (self.any_quota(), self.cluster.up());
        let account = if self.definitions.differ() && self.below(3) == 0 { ("plan", account.1) } else { account };
        let (left, [i, j]) = (self.left(account), [self.pick(&up), self.pick(&up)]);
        assert!(
            left <= 0 || self.request(i, &[(account, left.unsigned_abs())], SECOND),
            "{account:?} has lost some of {left}"
        );
        assert!(!self.request(j, &[(account, 1)], 0));
        let Check { limit, key, .. } = check(account, 0, &self.plan);
        self.cluster.call(j, |node, now, _| node.reset(limit, key, now)).unwrap();
        self.reference.reset(account);
    }

    fn round(&mut self) {
        self.fault();
        self.compare();
        self.compare_leases();
        self.abuse();
        match self.below(6) {
            0 => self.change_limits(),
            1..=3 => self.drain(),
            _ => return,
        }
        self.compare();
    }
}

#[test]
fn random_features_and_faults_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..150, |seed| {
        let mut trial = Trial::new(seed);
        (0..25).for_each(|_| trial.round());
    });
}
