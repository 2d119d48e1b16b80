//! What a node decides before it has met its peers, and how it bills that afterwards.

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::internals::bans::{self, Author};
use spillgate_core::internals::key_changes::{self, KeyChange};
use spillgate_core::internals::records::Source;
use spillgate_core::limit::{Accuracy, Algorithm, KeySettings, Limit, Limits, OverrideSpec, PlanSpec};
use spillgate_core::metering::Age;
use spillgate_core::time::Nanos;

use crate::metering::{billed, monthly, rows};
use crate::network::{Cluster, MS, SECOND, Snapshot, limit, limits};

const API: LimitRef<'static> = LimitRef::Named("api");

impl Cluster {
    pub fn ask_provisionally(&mut self, i: usize, check: &Check<'_>) -> Decision {
        self.call(i, |node, now, _| node.provisional().check(check, now)).expect("a decision")
    }

    /// Lets a node that has been booted meet the others, and waits until all have its counts.
    pub fn join(&mut self, i: usize) {
        self.up().into_iter().filter(|j| *j != i).for_each(|j| self.introduce(i, j));
        self.settle();
    }

    /// How many of so many checks of cost 1 the node allows provisionally.
    fn passed(&mut self, i: usize, key: &str, checks: usize) -> usize {
        let check = Check { limit: API, key, cost: 1, priority: "normal" };
        (0..checks).filter(|_| self.ask_provisionally(i, &check).allowed).count()
    }

    /// Restarts a node, which meets no peer. Returns its disk.
    fn hold_node(&mut self, i: usize) -> Snapshot {
        let disk = self.stop(i);
        self.boot(i, &disk);
        disk
    }

    /// The `disk` of a held node, with its provisional grants.
    fn with_grants(&self, i: usize, disk: &Snapshot) -> Snapshot {
        Snapshot { provisional: self.node(i).provisional().all(), ..disk.clone() }
    }

    fn lost_tokens(&self, i: usize) -> u64 {
        self.node(i).table().losses(self.present(i)).iter().map(|loss| loss.tokens).sum()
    }
}

/// 20 tokens a year. The plan `gold` has 50, `silver` has 30, and the key `blocked` has none.
fn with_plans() -> Limits {
    let blocked = OverrideSpec { key: "blocked".to_owned(), rate: "0/365d".parse().ok(), burst: None };
    let mut api = Limit::new("api", limit(Algorithm::CalendarWindow, "20/365d", Accuracy::Strict), &[blocked]).unwrap();
    for (name, rate) in [("gold", "50/365d"), ("silver", "30/365d")] {
        api.add_plan(&PlanSpec { name: name.to_owned(), rate: rate.parse().ok(), ..PlanSpec::default() }).unwrap();
    }
    Limits::new([api]).unwrap()
}

fn ban(cluster: &mut Cluster, i: usize, key: &str) {
    cluster.call(i, |node, now, _| {
        let hour = Nanos(3600 * SECOND);
        let record = bans::prepare(&node.limits(), node.records(), API, key, hour, Author::Administrator, now);
        node.merge(vec![record.unwrap()], Source::Own, now);
    });
}

#[test]
fn a_held_node_decides_by_the_usage_plans_and_bans_on_its_disk() {
    let cluster = &mut Cluster::formed(3, with_plans());
    assert!(cluster.request(1, "used", 15, SECOND).allowed);
    let settings = KeySettings { plan: Some("silver".to_owned()), ..KeySettings::default() };
    let changes = [KeyChange { key: "paying".to_owned(), settings, ..KeyChange::default() }];
    let prepared =
        cluster.call(0, |node, now, _| key_changes::prepare(&node.limits(), node.records(), "api", &changes, now));
    cluster.publish(prepared.unwrap().records);
    ban(cluster, 0, "banned");
    cluster.run(SECOND);

    cluster.hold_node(0);
    assert_eq!(cluster.check(0, "new", 1).reason, Some(Reason::Unavailable));
    assert_eq!(["new", "used", "paying", "banned"].map(|key| cluster.passed(0, key, 60)), [20, 5, 30, 0]);
}

#[test]
fn a_ban_that_arrives_meanwhile_applies_at_once() {
    let cluster = &mut Cluster::formed(3, with_plans());
    cluster.hold_node(0);
    assert_eq!(cluster.passed(0, "k", 1), 1);
    ban(cluster, 0, "k");
    assert_eq!(cluster.passed(0, "k", 1), 0);
}

#[test]
fn a_node_without_a_disk_gives_each_key_the_largest_plan_unless_it_has_an_override() {
    let cluster = &mut Cluster::formed(3, with_plans());
    cluster.leave(0);
    cluster.boot(0, &Snapshot::default());
    assert_eq!(["k", "blocked"].map(|key| cluster.passed(0, key, 60)), [50, 0]);

    cluster.join(0);
    let row = &cluster.node(1).metering().rows("api", "k", cluster.present(1))[0];
    assert_eq!((row.used, row.plan.as_deref()), (50, None));
}

#[test]
fn a_used_up_key_stays_denied_while_the_table_is_copied() {
    let cluster = &mut Cluster::new(3, limits(limit(Algorithm::TokenBucket, "5/365d", Accuracy::Strict)));
    cluster.max_keys = 100_000;
    cluster.start_all(&vec![Snapshot::default(); 3]);

    // a copy of so many keys comes in several parts
    let keys: Vec<String> = (0..40_000).map(|key| key.to_string()).collect();
    for key in &keys {
        cluster.call(1, |node, now, _| node.charge(API, key, 5, now)).unwrap();
    }
    cluster.run(SECOND);

    let disk = cluster.stop(0);
    cluster.start_from(0, &disk);
    cluster.run_until(|cluster| cluster.node(0).table().len() < keys.len());
    assert_eq!(keys.iter().map(|key| cluster.passed(0, key, 1)).sum::<usize>(), 0);
}

#[test]
fn a_limit_that_is_not_metered_forgets_provisional_grants() {
    let cluster = &mut Cluster::formed(3, limits(limit(Algorithm::TokenBucket, "10/365d", Accuracy::Strict)));
    cluster.hold_node(0);
    assert_eq!(cluster.passed(0, "k", 20), 10);

    cluster.join(0);
    assert_eq!(cluster.remaining(0, "k"), 10);
}

#[test]
fn a_grant_is_billed_in_its_own_period_before_that_is_final() {
    let cluster = &mut Cluster::formed(3, limits(monthly(24)));
    let disk = cluster.saved(0);
    cluster.crash(0);
    cluster.boot(0, &disk);
    assert_eq!(cluster.passed(0, "k", 7), 7);
    cluster.run(3 * SECOND);
    assert_eq!(cluster.passed(0, "k", 2), 2);

    (1..3).for_each(|j| cluster.introduce(0, j));
    let awaits = |cluster: &Cluster| cluster.node(1).metering().awaits_counts("api", u64::MAX, cluster.present(1));
    cluster.run_until(|cluster| !awaits(cluster));
    assert_eq!(rows(cluster, "k")[1].1, 7);
    cluster.run(SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 2, false), (Age::Previous, 7, true)]);
}

#[test]
fn grants_stay_in_their_row_if_the_limit_is_no_longer_metered_at_the_join() {
    let cluster = &mut Cluster::formed(3, with_plans());
    cluster.hold_node(0);
    assert_eq!(cluster.passed(0, "k", 7), 7);

    let set_limits = |cluster: &mut Cluster, limits: Limits| {
        (0..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(limits.clone(), now)));
    };
    set_limits(cluster, limits(limit(Algorithm::TokenBucket, "10/s", Accuracy::Strict)));
    cluster.join(0);
    assert_eq!(rows(cluster, "k")[0].1, 7);

    set_limits(cluster, with_plans());
    cluster.settle();
    assert_eq!(cluster.remaining(1, "k"), 13);
}

#[test]
fn grants_from_the_disk_whose_limit_is_no_longer_metered_are_reported_as_lost() {
    let cluster = &mut Cluster::formed(3, with_plans());
    let disk = cluster.hold_node(0);
    assert_eq!(cluster.passed(0, "k", 7), 7);
    let disk = cluster.with_grants(0, &disk);
    cluster.crash(0);

    let bucket = limits(limit(Algorithm::TokenBucket, "10/s", Accuracy::Strict));
    (1..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(bucket.clone(), now)));
    cluster.limits = bucket;
    cluster.boot(0, &disk);
    cluster.join(0);
    cluster.run(SECOND);
    assert_eq!(cluster.lost_tokens(1), 7);
}

#[test]
fn grants_from_the_disk_count_against_the_quota_and_are_billed() {
    let cluster = &mut Cluster::formed(3, with_plans());
    let disk = cluster.hold_node(0);
    assert_eq!(cluster.passed(0, "k", 12), 12);
    let disk = cluster.with_grants(0, &disk);
    cluster.crash(0);

    cluster.boot(0, &disk);
    assert_eq!(cluster.passed(0, "k", 12), 8);
    cluster.join(0);
    assert_eq!(billed(cluster, "k"), 20);
}

/// Returns a cluster without its first node, and two copies of that node's disk: one with 3 grants, and one with 10.
fn two_copies() -> (Cluster, [Snapshot; 2]) {
    let mut cluster = Cluster::new(4, with_plans());
    cluster.start_all(&vec![Snapshot::default(); 3]);
    let disk = cluster.hold_node(0);
    let copies = [3, 7].map(|checks| {
        assert_eq!(cluster.passed(0, "k", checks), checks);
        cluster.with_grants(0, &disk)
    });
    cluster.crash(0);
    (cluster, copies)
}

#[test]
fn copies_of_a_disk_bill_the_larger_sum_once_in_any_order() {
    for (order, pause) in [([0, 1], SECOND), ([1, 0], SECOND), ([0, 1], 0), ([1, 1], 0), ([1, 0], 1000 * SECOND)] {
        let (mut cluster, copies) = two_copies();
        cluster.start_from(0, &copies[order[0]]);
        cluster.run(pause);
        cluster.start_from(3, &copies[order[1]]);
        cluster.run(2 * SECOND);
        assert_eq!((billed(&cluster, "k"), cluster.lost_tokens(1)), (10, 0), "{order:?} after {pause} ns");
    }
}

#[test]
fn a_later_copy_whose_billed_part_is_forgotten_is_reported_as_lost() {
    let (mut cluster, copies) = two_copies();
    cluster.start_from(0, &copies[0]);
    cluster.run(1000 * SECOND);
    cluster.start_from(3, &copies[1]);
    cluster.run(2 * SECOND);
    assert_eq!((billed(&cluster, "k"), cluster.lost_tokens(1)), (3, 10));
}

#[test]
fn grants_beyond_the_room_for_their_keys_are_reported_as_lost_at_all_nodes() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    cluster.max_keys = 100;
    cluster.hold_node(0);
    assert_eq!((0..130).map(|key| cluster.passed(0, &key.to_string(), 2)).sum::<usize>(), 260);
    assert_eq!(cluster.node(0).provisional().all().len(), 101);

    let disk = cluster.with_grants(0, &Snapshot::default());
    cluster.crash(0);
    cluster.max_keys = 1000;
    cluster.start_from(0, &disk);
    cluster.run(SECOND + 500 * MS);
    assert_eq!((0..130).map(|key| billed(cluster, &key.to_string())).sum::<u64>(), 200);
    assert_eq!([0, 1, 2].map(|i| cluster.lost_tokens(i)), [60; 3]);
}
