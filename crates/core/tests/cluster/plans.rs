//! Plans and the settings of keys choose a key's rule. What it has used stays used, at every node.

use std::sync::Arc;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::internals::bans::{self, BanError};
use spillgate_core::internals::key_changes::{self, KeyChange};
use spillgate_core::internals::records::{BANS_MAX, Source};
use spillgate_core::limit::{Accuracy, Algorithm, KeySettings, Limit, Limits, Origin, OverrideSpec, PlanSpec, Rule};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, EPOCH, MS, SECOND, limit};

const HOUR: i64 = 3600 * SECOND.cast_signed();

/// Three nodes with 10 tokens a day, 20 for `vip`, and the plans `Gold` with 100 a month and `free`.
fn cluster() -> Cluster {
    cluster_of(3)
}

fn cluster_of(nodes: usize) -> Cluster {
    let vip = OverrideSpec { key: "vip".into(), rate: "20/d".parse().ok(), burst: None };
    let mut api = Limit::new("api", limit(Algorithm::CalendarWindow, "10/d", Accuracy::Strict), &[vip]).unwrap();
    for (name, rate) in [("Gold", "100/month"), ("free", "unlimited")] {
        api.add_plan(&PlanSpec { name: name.into(), rate: rate.parse().ok(), ..PlanSpec::default() }).unwrap();
    }
    Cluster::formed(nodes, Limits::new([api]).unwrap())
}

fn request(cluster: &mut Cluster, i: usize, key: &str, plan: Option<&str>, cost: u64) -> Decision {
    let check = Check { limit: LimitRef::Named("api").or_plan(plan), key, cost, priority: "normal" };
    let first = cluster.ask(i, &check);
    let decision = cluster.wait(i, &[check], &[first], 0).map_or(first, |ticket| cluster.answer(ticket)[0]);
    cluster.run(100 * MS);
    decision
}

fn set(cluster: &mut Cluster, key: &str, settings: KeySettings, expires_at: Option<u64>) {
    let change = KeyChange { key: key.into(), settings, expires_at, ..KeyChange::default() };
    let prepared =
        cluster.call(0, |node, now, _| key_changes::prepare(&node.limits(), node.records(), "api", &[change], now));
    cluster.publish(prepared.unwrap().records);
}

/// The plan, the capacity and the used tokens of a key, which must be the same at all nodes.
fn usage(cluster: &mut Cluster, key: &str) -> (Option<String>, u64, u64) {
    let at = |i| cluster.call(i, |node, now, _| node.usage(LimitRef::Named("api"), key, now)).unwrap();
    let [a, b, c] = [0, 1, 2].map(at).map(|usage| (usage.plan, usage.rule.capacity(), usage.used));
    assert!(a == b && b == c, "{a:?} {b:?} {c:?}");
    a
}

fn set_clocks(cluster: &mut Cluster, ahead: i64) {
    cluster.machines.iter_mut().for_each(|machine| machine.ahead = ahead);
    cluster.run(SECOND);
}

#[test]
fn own_settings_win_over_the_plan_of_the_request_and_that_over_an_override() {
    let cluster = &mut cluster();
    let capacities =
        |cluster: &mut Cluster| [None, Some("gold")].map(|plan| request(cluster, 1, "vip", plan, 1).capacity);
    assert_eq!(capacities(cluster), [20, 100]);
    set(cluster, "vip", KeySettings { timezone: Some("Asia/Tokyo".into()), ..KeySettings::default() }, None);
    assert_eq!(capacities(cluster), [20, 100]);
    set(cluster, "vip", KeySettings { rate: Some("50/d".into()), ..KeySettings::default() }, None);
    assert_eq!(capacities(cluster), [50, 50]);
    // the two tokens of the monthly plan stay in their month
    assert_eq!(usage(cluster, "vip"), (None, 50, 4));
}

#[test]
fn a_named_plan_with_another_period_has_a_count_of_its_own_at_all_nodes() {
    let cluster = &mut cluster();
    (0..3).for_each(|i| assert!(request(cluster, i, "k", None, 3).allowed));
    assert!(request(cluster, 0, "k", Some("GOLD"), 10).allowed);
    set_clocks(cluster, 24 * HOUR);
    assert_eq!(usage(cluster, "k"), (Some("Gold".into()), 100, 10));
    // a refund names no plan, and changes none
    cluster.call(1, |node, now, _| node.refund(LimitRef::Named("api"), "k", 2, now)).unwrap();
    cluster.run(100 * MS);
    assert!(request(cluster, 2, "k", Some("free"), 500).allowed);
    assert!(!request(cluster, 2, "k", Some("gold"), 93).allowed && request(cluster, 2, "k", Some("gold"), 92).allowed);
}

#[test]
fn a_new_start_of_the_period_keeps_the_usage_at_nodes_that_never_saw_the_key() {
    let cluster = &mut cluster();
    assert!(request(cluster, 0, "k", None, 7).allowed);
    // it is 22:13 UTC, and the day now ends at 20:00
    set(cluster, "k", KeySettings { starts: Some("2020-01-01T20:00".into()), ..KeySettings::default() }, None);
    set_clocks(cluster, 21 * HOUR);
    assert!(!request(cluster, 1, "k", None, 4).allowed);
    assert_eq!(usage(cluster, "k"), (None, 10, 7));
    set_clocks(cluster, 22 * HOUR);
    assert!(request(cluster, 2, "k", None, 10).allowed);
}

#[test]
fn key_settings_expire_on_time_while_the_key_is_in_use() {
    let cluster = &mut cluster();
    let ends = (EPOCH + cluster.now + SECOND) / MS;
    set(cluster, "k", KeySettings { plan: Some("gold".into()), ..KeySettings::default() }, Some(ends));
    assert_eq!(request(cluster, 0, "k", None, 4).remaining, 96);
    cluster.run(SECOND);
    assert_eq!(request(cluster, 0, "k", None, 1).remaining, 9);
    assert_eq!(usage(cluster, "k"), (None, 10, 1));
}

#[test]
fn a_flood_of_bans_from_an_application_leaves_room_for_manual_bans() {
    let spec = limit(Algorithm::FixedWindow, "5/m", Accuracy::Strict);
    let login = Arc::new(Rule::new("login", Origin::Inline, spec).unwrap());
    cluster().call(0, |node, now, _| {
        let ban = |limit, key: &str| {
            let author =
                if matches!(limit, LimitRef::Inline(_)) { bans::Author::Program } else { bans::Author::Administrator };
            let ban = bans::prepare(&node.limits(), node.records(), limit, key, Nanos::from_secs(60), author, now);
            ban.map(|ban| assert_eq!(node.merge(vec![ban], Source::Copy, now).updates.len(), 1))
        };
        (0..BANS_MAX / 4).for_each(|i| ban(LimitRef::Inline(&login), &i.to_string()).unwrap());
        assert_eq!(ban(LimitRef::Inline(&login), "next"), Err(BanError::Full(BANS_MAX / 4)));
        assert_eq!(ban(LimitRef::Inline(&login), "0"), Ok(()));
        assert_eq!(ban(LimitRef::Named("api"), "next"), Ok(()));
    });
}

#[test]
fn settings_end_in_time_at_nodes_that_sleep() {
    for lasts in (3000..3500).step_by(100) {
        let mut cluster = cluster_of(7);
        let gold = KeySettings { plan: Some("Gold".into()), ..KeySettings::default() };
        let expires_at = cluster.present(0).wall_millis() + lasts;
        set(&mut cluster, "k", gold, Some(expires_at));
        assert_eq!(request(&mut cluster, 0, "k", None, 1).capacity, 100);
        cluster.run((expires_at + 20 - cluster.present(0).wall_millis()) * MS);
        assert!((0..7).all(|i| cluster.check(i, "k", 0).capacity == 10), "after {lasts} ms");
    }
}
