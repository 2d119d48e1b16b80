//! Metered usage when changes, counts and clocks come late, and when the table is full.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::records::Source;
use spillgate_core::lease::Change;
use spillgate_core::limit::{Accuracy, Algorithm, Anchor, Limit, Limits, OverrideSpec, PlanSpec, RuleSpec};
use spillgate_core::metering::Age;
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::network::{Cluster, EPOCH, FORGET, MS, SECOND, Snapshot, limit, limits};

const DAY: i64 = 86_400 * SECOND.cast_signed();

/// 1000 tokens a month, which begins on the 14th at 22:13 and that second. Virtual time begins at 22:13:20.5.
pub fn monthly(second: u64) -> RuleSpec {
    let anchor = Anchor { starts: format!("2023-11-14T22:13:{second}").parse().unwrap(), ..Anchor::default() };
    RuleSpec {
        anchor,
        lease_ttl: Nanos(3600 * SECOND),
        ..limit(Algorithm::CalendarWindow, "1000/month", Accuracy::Strict)
    }
}

/// The age, the usage and the finality of the key's rows, which must be the same at all nodes.
pub fn rows(cluster: &Cluster, key: &str) -> Vec<(Age, u64, bool)> {
    let all: Vec<_> =
        cluster.up().into_iter().map(|i| cluster.node(i).metering().rows("api", key, cluster.present(i))).collect();
    assert!(all.iter().all(|rows| *rows == all[0]), "{all:#?}");
    all[0].iter().map(|row| (row.age, row.used, row.is_final)).collect()
}

/// The usage of all rows of the key, which must be the same at all nodes.
pub fn billed(cluster: &Cluster, key: &str) -> u64 {
    let used =
        |i| Vec::from_iter(cluster.node(i).metering().rows("api", key, cluster.present(i)).iter().map(|row| row.used));
    let all: Vec<_> = cluster.up().into_iter().map(used).collect();
    assert!(all.iter().all(|used| *used == all[0]), "{all:?}");
    all[0].iter().sum()
}

#[test]
fn a_period_is_final_only_when_a_silent_member_has_sent_its_counts() {
    let cluster = &mut Cluster::formed(3, limits(monthly(23)));
    assert!(cluster.check(0, "k", 10).allowed);
    cluster.run(100 * MS);
    cluster.isolate(2);
    assert!(cluster.check(2, "k", 5).allowed);
    cluster.run(3500 * MS);
    let at_first = cluster.node(0).metering().rows("api", "k", cluster.present(0));
    assert_eq!((at_first[0].used, at_first[0].is_final), (10, false));
    cluster.heal();
    assert!(cluster.check(2, "k", 1).allowed);
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 1, false), (Age::Previous, 15, true)]);
}

#[test]
fn a_node_that_hears_of_a_new_billing_day_after_that_day_moves_the_usage_as_the_others_did() {
    let cluster = &mut Cluster::formed(3, limits(monthly(10)));
    (0..3).for_each(|i| assert!(cluster.check(i, "k", 100).allowed));
    cluster.run(100 * MS);
    let changed =
        Limits::new([Limit::new("api", monthly(23), &[]).unwrap().with_changed_at(EPOCH + cluster.now)]).unwrap();
    (0..2).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now)));
    assert!(cluster.check(2, "k", 20).allowed);
    cluster.run(2 * SECOND);
    assert!(cluster.check(0, "k", 7).allowed);
    cluster.run(100 * MS);
    cluster.call(2, |node, now, _| node.set_limits(changed.clone(), now));
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 7, false), (Age::Previous, 320, true)]);
    assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 993);
}

/// Two nodes use 100 tokens and change the billing day, so that the row becomes final. Node 2 then starts with the old
/// billing day. Returns the cluster and the changed limits.
fn start_node_after_new_billing_day() -> (Cluster, Limits) {
    let mut cluster = Cluster::new(3, limits(monthly(10)));
    cluster.start_all(&vec![Snapshot::default(); 2]);
    assert!(cluster.check(0, "k", 100).allowed);
    cluster.run(100 * MS);
    let limit = Limit::new("api", monthly(23), &[]).unwrap().with_changed_at(EPOCH + cluster.now);
    let changed = Limits::new([limit]).unwrap();
    (0..2).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(changed.clone(), now)));
    cluster.run(4 * SECOND);
    assert_eq!(rows(&cluster, "k"), [(Age::Previous, 100, true)]);
    cluster.start(2);
    (cluster, changed)
}

#[test]
fn a_charge_at_a_new_node_that_has_not_heard_of_a_new_billing_day_changes_no_final_row() {
    for hears_before_joining in [false, true] {
        let (cluster, changed) = &mut start_node_after_new_billing_day();
        cluster.call(2, |node, now, _| node.charge(LimitRef::Named("api"), "k", 7, now)).unwrap();
        cluster.run(if hears_before_joining { 0 } else { SECOND });
        cluster.call(2, |node, now, _| node.set_limits(changed.clone(), now));
        cluster.run(2 * SECOND);
        assert_eq!(rows(cluster, "k"), [(Age::Current, 7, false), (Age::Previous, 100, true)]);
    }
}

#[test]
fn a_reset_that_arrives_after_the_end_of_its_period_leaves_the_next_period_alone() {
    let cluster = &mut Cluster::formed(2, limits(monthly(23)));
    assert!(cluster.check(0, "k", 100).allowed);
    cluster.run(100 * MS);
    cluster.hold(0, 1);
    cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
    assert!(cluster.check(0, "k", 3).allowed);
    cluster.run(1500 * MS);
    assert!(cluster.check(1, "k", 40).allowed);
    cluster.heal();
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 40, false), (Age::Previous, 3, true)]);
}

#[test]
fn a_lease_is_refunded_to_its_ended_period_and_not_after_a_reset() {
    for nodes in [1, 3] {
        let cluster = &mut Cluster::formed(nodes, limits(monthly(23)));
        let [ended, reset] = ["k", "reset"].map(|key| cluster.lease(0, wanted("api", key, 300, SECOND)).unwrap());
        cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), "reset", now)).unwrap();
        let later = cluster.lease(0, wanted("api", "reset", 200, SECOND)).unwrap();
        cluster.change(0, reset, Change::Release).unwrap();
        cluster.change(0, later, Change::Settle(150)).unwrap();
        cluster.run(4 * SECOND);
        assert!(cluster.check(0, "k", 50).allowed);
        cluster.run(100 * MS);
        assert_eq!(rows(cluster, "k"), [(Age::Current, 50, false), (Age::Previous, 300, false)]);
        cluster.change(nodes - 1, ended, Change::Settle(120)).unwrap();
        cluster.run(100 * MS);
        assert_eq!(rows(cluster, "k"), [(Age::Current, 50, false), (Age::Previous, 120, true)]);
        assert_eq!(rows(cluster, "reset"), [(Age::Previous, 150, true)]);
    }
}

#[test]
fn a_clock_that_jumps_away_and_back_erases_no_period() {
    for days in [-400, -20, 40, 400] {
        let cluster = &mut Cluster::formed(1, limits(monthly(23)));
        assert!(cluster.check(0, "k", 100).allowed);
        cluster.run(3 * SECOND);
        assert!(cluster.check(0, "k", 7).allowed);
        for ahead in [days * DAY, 0] {
            cluster.machines[0].ahead = ahead;
            cluster.run(3 * SECOND);
        }
        assert_eq!(rows(cluster, "k"), [(Age::Current, 7, false), (Age::Previous, 100, true)], "{days}");
    }
}

#[test]
fn tokens_that_were_counted_under_a_wrong_clock_are_in_the_period_that_the_clock_returns_to() {
    for (days, nodes) in [-400, 40, 400].into_iter().flat_map(|days| [(days, 1), (days, 3)]) {
        let cluster = &mut Cluster::formed(nodes, limits(monthly(10)));
        assert!(cluster.check(0, "k", 100).allowed);
        for ahead in [days * DAY, 0] {
            cluster.run(SECOND);
            cluster.machines.iter_mut().for_each(|machine| machine.ahead = ahead);
            cluster.run(3 * SECOND);
            ["k", "new"].into_iter().for_each(|key| assert!(cluster.check(nodes - 1, key, 7).allowed));
        }
        cluster.run(SECOND);
        assert_eq!(rows(cluster, "k"), [(Age::Current, 114, false)], "{days}, {nodes} nodes");
        assert_eq!(rows(cluster, "new"), [(Age::Current, 14, false)], "{days}, {nodes} nodes");
        assert_eq!(cluster.exhaust(&[0], "k"), 886, "{days}, {nodes} nodes");
    }
}

#[test]
fn tokens_from_a_start_with_a_clock_that_was_ahead_stay_used_and_move_to_the_present_after_a_day() {
    for (days, at_first) in [(40, vec![107]), (400, vec![100, 7])] {
        let cluster = &mut Cluster::new(1, limits(monthly(10)));
        cluster.machines[0].ahead = days * DAY;
        cluster.start_all(&[Snapshot::default()]);
        assert!(cluster.check(0, "k", 100).allowed);
        cluster.machines[0].ahead = 0;
        cluster.run(SECOND);
        assert_eq!(cluster.check(0, "k", 7).remaining, 893);
        assert_eq!(Vec::from_iter(rows(cluster, "k").into_iter().map(|(_, used, _)| used)), at_first);
        cluster.now += 25 * 3600 * SECOND;
        cluster.run(3 * SECOND);
        let now = cluster.present(0);
        let listed = cluster.node(0).metering().rows("api", "k", now);
        assert!(matches!(&listed[..], [row] if row.used == 107 && row.period.includes(now.wall)), "{listed:?}");
        assert_eq!(cluster.exhaust(&[0], "k"), 893);
    }
}

#[test]
fn only_the_periods_of_the_history_are_kept_and_then_the_key_is_dropped() {
    let cluster = &mut Cluster::formed(
        2,
        limits(RuleSpec { history: Some(2), ..limit(Algorithm::FixedWindow, "100/4s", Accuracy::Strict) }),
    );
    for cost in 1..=4 {
        assert!(cluster.check(0, "k", cost).allowed);
        cluster.run(4 * SECOND);
    }
    let used = |cluster: &Cluster| rows(cluster, "k").into_iter().map(|(age, used, _)| (age, used)).collect::<Vec<_>>();
    assert_eq!(used(cluster), [(Age::Previous, 4), (Age::Earlier, 3)]);
    cluster.run(4 * SECOND);
    assert_eq!(used(cluster), [(Age::Earlier, 4)]);
    cluster.run(8 * SECOND);
    assert!(cluster.node(0).table().is_empty() && cluster.node(1).table().is_empty());
}

#[test]
fn old_periods_are_dropped_although_half_of_the_members_are_gone_permanently() {
    let spec = RuleSpec { history: Some(1), ..limit(Algorithm::FixedWindow, "100/s", Accuracy::Strict) };
    let cluster = &mut Cluster::formed(2, limits(spec));
    cluster.crash(1);
    cluster.run(FORGET + 2 * SECOND);
    assert!(cluster.check(0, "k", 1).allowed);
    cluster.run(2 * FORGET + 4 * SECOND);
    assert!(cluster.node(0).table().is_empty());
}

#[test]
fn a_changed_limit_reaches_keys_that_are_only_in_a_snapshot() {
    let with = |algorithm, [rate, gold, vip]: [&str; 3]| {
        let vip = OverrideSpec { key: "vip*".into(), rate: vip.parse().ok(), burst: None };
        let mut api = Limit::new("api", limit(algorithm, rate, Accuracy::Strict), &[vip]).unwrap();
        api.add_plan(&PlanSpec { name: "gold".into(), rate: gold.parse().ok(), ..PlanSpec::default() }).unwrap();
        Limits::new([api]).unwrap()
    };
    let counts = [("k", None), ("vip1", None), ("k", Some("gold"))];
    let check =
        |(key, plan), cost| Check { limit: LimitRef::Named("api").or_plan(plan), key, cost, priority: "normal" };
    for algorithm in [Algorithm::FixedWindow, Algorithm::SlidingWindow, Algorithm::CalendarWindow] {
        let cluster = &mut Cluster::formed(1, with(algorithm, ["10/10s", "30/20s", "20/10s"]));
        counts.into_iter().zip(1..).for_each(|(count, cost)| assert!(cluster.ask(0, &check(count, cost)).allowed));
        let saved = cluster.saved(0);
        cluster.crash(0);
        cluster.limits = with(algorithm, ["100/d", "300/7d", "200/d"]);
        cluster.start_from(0, &saved);
        cluster.run(60 * SECOND);
        assert_eq!(counts.map(|count| cluster.ask(0, &check(count, 0)).remaining), [99, 198, 297], "{algorithm:?}");
    }
}

#[test]
fn a_peek_or_a_denial_under_another_plan_does_not_change_how_a_bucket_refills() {
    let mut api = Limit::new("api", limit(Algorithm::TokenBucket, "10/100s", Accuracy::Strict), &[]).unwrap();
    api.add_plan(&PlanSpec { name: "gold".into(), rate: "100/10s".parse().ok(), ..PlanSpec::default() }).unwrap();
    let cluster = &mut Cluster::formed(1, Limits::new([api]).unwrap());
    let gold = |cost| Check { limit: LimitRef::Plan("api", "gold"), key: "k", cost, priority: "normal" };
    assert!(cluster.ask(0, &gold(90)).allowed);
    assert!(!cluster.check(0, "k", 0).allowed && !cluster.check(0, "k", 1).allowed);
    cluster.run(5 * SECOND);
    assert_eq!(cluster.ask(0, &gold(0)).remaining, 60);
}

#[test]
fn a_metered_dry_run_counts_what_it_allows_and_nothing_of_a_denied_batch() {
    let trial = Limit::new("api", RuleSpec { enforce: false, ..monthly(10) }, &[]).unwrap();
    let other = Limit::new("other", limit(Algorithm::FixedWindow, "1/d", Accuracy::Strict), &[]).unwrap();
    let cluster = &mut Cluster::formed(3, Limits::new([trial, other]).unwrap());
    let reasons = [900, 900, 5000].map(|cost| cluster.request(0, "k", cost, SECOND).reason.is_some());
    let batch = [("api", 1), ("other", 2)].map(|(name, cost)| Check {
        limit: LimitRef::Named(name),
        key: "k",
        cost,
        priority: "normal",
    });
    assert!(!cluster.call(0, |node, now, _| node.check_all(&batch, now, &[])).unwrap()[1].allowed);
    cluster.run(100 * MS);
    assert_eq!((reasons, rows(cluster, "k")), ([false, true, true], vec![(Age::Current, 6800, false)]));
}

#[test]
fn a_full_table_forgets_the_smallest_bills_and_says_how_many_tokens() {
    let cluster = &mut Cluster::new(1, limits(monthly(10)));
    cluster.max_keys = 100;
    cluster.start_all(&[Snapshot::default()]);
    (0..90).for_each(|key| assert!(cluster.check(0, &format!("customer{key}"), 500).allowed));
    (0..1010).for_each(|key| assert!(cluster.check(0, &format!("flood{key}"), 2).allowed));
    assert!((0..90).all(|key| cluster.remaining(0, &format!("customer{key}")) == 500));
    cluster.restart(0);
    let forgotten = cluster.node(0).table().forgotten(cluster.present(0));
    assert_eq!(forgotten.iter().map(|of| (&*of.limit, of.tokens)).collect::<Vec<_>>(), [("api", 2000)]);
}

#[test]
fn the_saved_changes_follow_what_has_changed_and_restore_it() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    let mut saved = Snapshot::default();
    let mut save = |cluster: &Cluster| {
        let before = saved.usage.len();
        cluster.node(0).metering().take_changes(cluster.present(0), |part| saved.usage.push(part));
        saved.usage[before..].iter().map(Vec::len).sum::<usize>()
    };
    (0..5000).for_each(|key| assert!(cluster.check(0, &key.to_string(), 1).allowed));
    let lease = cluster.lease(0, wanted("api", "7", 300, 0)).unwrap();
    let all = save(cluster);
    cluster.change(0, lease, Change::Settle(100)).unwrap();
    cluster.run(3 * SECOND);
    assert_eq!((save(cluster) < all / 100, save(cluster)), (true, 0));
    cluster.crash(0);
    cluster.start_from(0, &saved);
    cluster.run(SECOND);
    assert_eq!((cluster.remaining(0, "7"), cluster.remaining(0, "4999")), (899, 999));
}

#[test]
fn a_single_node_brings_its_usage_into_a_cluster_that_hashes_keys_differently() {
    let single = &mut Cluster::new(1, limits(monthly(23)));
    single.hash_key = [9; 16];
    single.start_all(&[Snapshot::default()]);
    assert!(single.check(0, "k", 100).allowed);
    single.run(3 * SECOND);
    assert!(single.check(0, "k", 20).allowed);
    let cluster = &mut Cluster::new(3, limits(monthly(23)));
    cluster.start_all(&vec![Snapshot::default(); 2]);
    cluster.run(3 * SECOND);
    assert!(cluster.check(0, "k", 3).allowed);
    cluster.start_from(2, &single.saved(0));
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 23, false), (Age::Previous, 100, true)]);
}

/// The others visit the key now and then. For some of these absences, they do so while the member copies their table.
#[test]
fn a_member_that_returns_after_the_end_of_a_period_adds_only_its_new_counts() {
    for absence in (0..10).map(|n| FORGET + SECOND + n * 500 * MS) {
        let cluster = &mut Cluster::formed(3, limits(monthly(23)));
        assert!(cluster.check(2, "k", 10).allowed);
        cluster.run(100 * MS);
        cluster.isolate(2);
        assert!(cluster.check(2, "k", 5).allowed);
        cluster.run(absence);
        cluster.delay = (90 * MS, 0);
        cluster.heal();
        cluster.run(5 * SECOND);
        assert_eq!(rows(cluster, "k"), [(Age::Previous, 15, true)], "after {absence} ns");
    }
}

#[test]
fn a_lease_that_a_reset_has_cancelled_stays_cancelled_after_a_reset_of_the_next_period() {
    let cluster = &mut Cluster::formed(3, limits(monthly(23)));
    let reset = |cluster: &mut Cluster, i| {
        cluster.call(i, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
        cluster.run(200 * MS);
    };
    let lease = cluster.lease(0, wanted("api", "k", 20, 0)).unwrap();
    cluster.run(100 * MS);
    reset(cluster, 1);
    assert!(cluster.check(2, "k", 30).allowed);
    cluster.run(3 * SECOND);
    reset(cluster, 2);
    cluster.change(0, lease, Change::Settle(5)).unwrap();
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 30, true)]);
}

#[test]
fn the_minority_of_a_partition_marks_no_usage_final() {
    let cluster = &mut Cluster::formed(3, limits(monthly(23)));
    assert!(cluster.check(0, "k", 100).allowed);
    cluster.run(100 * MS);
    cluster.isolate(2);
    assert!(cluster.check(0, "k", 70).allowed);
    cluster.run(3 * FORGET);
    let row = |i: usize| cluster.node(i).metering().rows("api", "k", cluster.present(i)).remove(0);
    assert_eq!([0, 2].map(row).map(|row| (row.used, row.is_final)), [(170, true), (100, false)]);
    cluster.heal();
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 170, true)]);
}

/// Node 1 does not hear the granting node, so it is a keeper too. It knows of fewer tokens than it must refund.
#[test]
fn a_lease_under_an_unlimited_rate_is_billed_once_if_a_link_to_its_node_is_broken() {
    let cluster = &mut Cluster::formed(3, limits(RuleSpec { rate: "unlimited".parse().unwrap(), ..monthly(10) }));
    assert!(cluster.check(1, "k", 50).allowed);
    cluster.run(100 * MS);
    cluster.cut_link(0, 1);
    let lease = cluster.lease(0, wanted("api", "k", 300, SECOND)).unwrap();
    cluster.run(SECOND);
    cluster.change(2, lease, Change::Settle(100)).unwrap();
    cluster.run(SECOND);
    cluster.heal();
    cluster.run(3 * SECOND);
    assert_eq!(billed(cluster, "k"), 150);
}

#[test]
fn usage_is_not_final_while_an_excluded_node_has_counts_for_the_period() {
    // the month ends 100 seconds after the start
    let anchor = Anchor { starts: "2023-11-14T22:15:00".parse().unwrap(), ..Anchor::default() };
    let cluster = &mut Cluster::formed(3, limits(RuleSpec { anchor, ..monthly(10) }));
    assert!(cluster.check(0, "k", 100).allowed);
    cluster.cut_link(0, 2);
    cluster.run(90 * SECOND);
    assert_eq!(cluster.ready(), [0, 1]);
    cluster.call(2, |node, now, _| node.charge(LimitRef::Named("api"), "k", 7, now)).unwrap();
    cluster.run(30 * SECOND);
    let row = cluster.node(0).metering().rows("api", "k", cluster.present(0)).remove(0);
    assert_eq!((row.age, row.used, row.is_final), (Age::Previous, 100, false));
    cluster.heal();
    cluster.settle();
    cluster.run(3 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Previous, 107, true)]);
}

#[test]
fn a_refund_at_a_new_node_that_has_not_heard_of_a_new_billing_day_goes_to_the_row_of_its_charge() {
    let (cluster, changed) = &mut start_node_after_new_billing_day();
    cluster.call(2, |node, now, _| node.charge(LimitRef::Named("api"), "k", 70, now)).unwrap();
    assert_eq!(cluster.call(2, |node, now, _| node.refund(LimitRef::Named("api"), "k", 63, now)).unwrap().refunded, 63);
    cluster.call(2, |node, now, _| node.set_limits(changed.clone(), now));
    cluster.run(2 * SECOND);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 7, false), (Age::Previous, 100, true)]);
}

#[test]
fn usage_counts_once_if_the_clock_returns_while_the_limit_is_not_metered() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    let change = |cluster: &mut Cluster, history, ahead| {
        cluster.call(0, |node, now, _| node.set_limits(limits(RuleSpec { history, ..monthly(10) }), now));
        cluster.run(2 * SECOND);
        cluster.machines[0].ahead = ahead;
        cluster.run(3 * SECOND);
    };
    assert!(cluster.check(0, "k", 100).allowed);
    let history = monthly(10).history;
    change(cluster, history, 40 * DAY);
    change(cluster, Some(0), 0);
    change(cluster, history, 0);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 100, false)]);
}

#[test]
fn a_top_up_is_gone_at_the_first_read_after_its_period() {
    let cluster = &mut Cluster::formed(1, limits(monthly(10)));
    let top_up = cluster.call(0, |node, now, _| node.metering().prepare_top_up("api", "k", None, 500, now));
    cluster.publish(vec![top_up.unwrap()]);
    assert!(cluster.request(0, "k", 1, SECOND).allowed);
    let capacity = |days: i64| {
        let mut now = cluster.present(0);
        now.wall += (days * DAY).unsigned_abs();
        cluster.node(0).usage(LimitRef::Named("api"), "k", now).unwrap().rule.capacity()
    };
    assert_eq!([0, 31].map(capacity), [1500, 1000]);
}

#[test]
fn a_top_up_replaces_none_of_the_previous_period_that_a_node_has_missed() {
    for second_at in [0, 1] {
        let cluster = &mut Cluster::formed(2, limits(monthly(23)));
        assert!(cluster.check(0, "k", 10).allowed);
        cluster.run(100 * MS);
        cluster.isolate(1);
        for (i, tokens) in [(0, 500), (second_at, 70)] {
            cluster.call(i, |node, now, _| {
                let top_up = node.metering().prepare_top_up("api", "k", None, tokens, now);
                node.merge(vec![top_up.unwrap()], Source::Copy, now)
            });
            cluster.run(2 * SECOND);
        }
        cluster.heal();
        cluster.run(2 * SECOND);

        for i in [0, 1] {
            let rows = cluster.node(i).metering().rows("api", "k", cluster.present(i));
            assert_eq!(Vec::from_iter(rows.iter().map(|row| row.extra)), [70, 500], "at node {i}");
        }
    }
}
