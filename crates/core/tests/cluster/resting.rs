//! A key's period becomes shorter, or its limit stops metering. The longer period keeps its usage.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::key_changes::{KeyChange, prepare_or_remove};
use spillgate_core::limit::{Accuracy, Algorithm, KeySettings, Limit, Limits, PlanSpec, RuleSpec};
use spillgate_core::metering::{Age, Import};

use crate::metering::{monthly, rows};
use crate::network::{Cluster, EPOCH, MS, SECOND, limit, limits};

/// 100 tokens in two seconds, and the monthly plans `gold` and `suspended`. The month ends 29.5 s into a run.
fn with_plans() -> Limits {
    let mut api = Limit::new("api", RuleSpec { rate: "100/2s".parse().unwrap(), ..monthly(50) }, &[]).unwrap();
    for (name, rate) in [("gold", "1000/month"), ("suspended", "0/month")] {
        api.add_plan(&PlanSpec { name: name.into(), rate: rate.parse().ok(), ..PlanSpec::default() }).unwrap();
    }
    Limits::new([api]).unwrap()
}

fn set_plan(cluster: &mut Cluster, plan: Option<&str>, expires_at: Option<u64>) {
    let settings = KeySettings { plan: plan.map(Into::into), ..KeySettings::default() };
    let change = [KeyChange { key: "k".into(), settings, expires_at, ..KeyChange::default() }];
    let prepared =
        cluster.call(0, |node, now, _| prepare_or_remove(&node.limits(), node.records(), "api", &change, now));
    cluster.publish(prepared.unwrap().records);
}

fn charge(cluster: &mut Cluster, i: usize, cost: u64) {
    cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), "k", cost, now)).unwrap();
    cluster.run(600 * MS);
}

/// The plan, the usage and the top-up of each row.
fn plans(cluster: &Cluster) -> Vec<(String, u64, u64)> {
    let rows = cluster.node(0).metering().rows("api", "k", cluster.present(0));
    rows.iter().map(|row| (row.plan.as_deref().unwrap_or("-").to_owned(), row.used, row.extra)).collect()
}

#[test]
fn a_monthly_period_ends_on_schedule_after_a_downgrade_to_a_shorter_plan() {
    let cluster = &mut Cluster::formed(3, with_plans());
    set_plan(cluster, Some("gold"), None);
    charge(cluster, 1, 700);
    set_plan(cluster, None, None);
    assert_eq!(cluster.remaining(2, "k"), 100);
    cluster.run(10 * SECOND);
    cluster.restart(1);
    assert_eq!(rows(cluster, "k"), [(Age::Current, 700, false)]);
    cluster.run(22 * SECOND);
    assert!(matches!(rows(cluster, "k")[..], [(_, 700, true)]));
    assert_eq!(plans(cluster), [("gold".into(), 700, 0)]);
}

#[test]
fn a_key_that_returns_to_its_plan_regains_its_usage_and_its_top_up_once() {
    let cluster = &mut Cluster::formed(3, with_plans());
    set_plan(cluster, Some("gold"), None);
    charge(cluster, 1, 700);
    let top_up = cluster.call(0, |node, now, _| node.metering().prepare_top_up("api", "k", None, 50, now));
    cluster.publish(vec![top_up.unwrap()]);
    set_plan(cluster, None, None);
    assert_eq!(cluster.remaining(2, "k"), 100);
    cluster.run(5 * SECOND);
    set_plan(cluster, Some("gold"), None);
    assert_eq!(plans(cluster), [("gold".into(), 700, 50)]);
    assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 350);
}

#[test]
fn requests_that_name_the_previous_plan_get_exactly_its_remaining_tokens_at_any_node() {
    let cluster = &mut Cluster::formed(3, with_plans());
    set_plan(cluster, Some("gold"), None);
    charge(cluster, 1, 700);
    set_plan(cluster, None, None);
    for (i, cost, is_allowed) in [(0, 90, true), (1, 210, true), (2, 1, false)] {
        cluster.run(SECOND);
        let check = Check { limit: LimitRef::Plan("api", "gold"), key: "k", cost, priority: "normal" };
        let first = cluster.ask(i, &check);
        let decision = cluster.wait(i, &[check], &[first], 500 * MS).map_or(first, |ticket| cluster.answer(ticket)[0]);
        assert_eq!(decision.allowed, is_allowed, "{cost} at node {i}");
    }
}

#[test]
fn a_mistaken_change_of_the_limit_can_be_undone() {
    let mistakes = [
        RuleSpec { rate: "1000/2s".parse().unwrap(), ..monthly(50) },
        RuleSpec { history: Some(0), ..monthly(50) },
        limit(Algorithm::TokenBucket, "1000/s", Accuracy::Strict),
        limit(Algorithm::Concurrency, "5 at once", Accuracy::Strict),
    ];
    for mistake in mistakes {
        let cluster = &mut Cluster::formed(3, limits(monthly(50)));
        charge(cluster, 1, 700);
        for spec in [mistake.clone(), monthly(50)] {
            cluster.limits = limits(spec);
            let limits = cluster.limits.clone();
            (0..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(limits.clone(), now)));
            cluster.run(5 * SECOND);
            cluster.restart(2);
            assert_eq!(rows(cluster, "k"), [(Age::Current, 700, false)], "{mistake:?}");
        }
        assert_eq!(cluster.exhaust(&[0, 1, 2], "k"), 300, "{mistake:?}");
    }
}

#[test]
fn settings_that_expire_in_the_last_minute_of_a_period_expire_with_it() {
    let cluster = &mut Cluster::formed(2, with_plans());
    set_plan(cluster, Some("gold"), Some((EPOCH + 28_500 * MS) / MS));
    charge(cluster, 1, 700);
    cluster.run(29_400 * MS - cluster.now);
    assert_eq!(cluster.remaining(0, "k"), 300);
    cluster.run(200 * MS);
    assert_eq!(cluster.remaining(0, "k"), 100);
}

#[test]
fn a_charge_counts_under_a_rate_of_0_and_checks_stay_denied() {
    for used in [0, 500] {
        let cluster = &mut Cluster::formed(2, with_plans());
        set_plan(cluster, Some("gold"), None);
        if used > 0 {
            charge(cluster, 0, used);
        }
        set_plan(cluster, Some("suspended"), None);
        charge(cluster, 1, 300);
        cluster.restart(1);
        assert_eq!(rows(cluster, "k"), [(Age::Current, used + 300, false)]);
        assert!((0..2).all(|i| !cluster.check(i, "k", 1).allowed));
        set_plan(cluster, Some("gold"), None);
        assert_eq!(cluster.exhaust(&[0, 1], "k"), 700 - used);
    }
}

#[test]
fn a_charge_uses_the_plan_of_the_last_peek_or_the_default_if_it_named_none() {
    let cluster = &mut Cluster::formed(1, with_plans());
    for (plan, capacity) in [(Some("gold"), 1000), (None, 100), (Some("gold"), 1000), (None, 100)] {
        // the second time, the first of these peeks finds an entry with its rule
        for plan in [plan.xor(Some("gold")), plan] {
            cluster
                .ask(0, &Check { limit: LimitRef::Named("api").or_plan(plan), key: "k", cost: 0, priority: "normal" });
        }
        let charged = cluster.call(0, |node, now, _| node.charge(LimitRef::Named("api"), "k", 1, now));
        assert_eq!(charged.unwrap().0.capacity, capacity);
        cluster.run(1100 * MS);
    }
}

#[test]
fn an_import_does_not_pin_a_plan_after_it_is_removed_from_the_key_settings() {
    let cluster = &mut Cluster::formed(1, with_plans());
    set_plan(cluster, Some("gold"), None);
    let import = [Import { key: "k", plan: Some("gold"), used: 500 }];
    cluster.call(0, |node, now, _| node.metering().import("api", &import, now, &mut 0)).unwrap();
    set_plan(cluster, None, None);
    charge(cluster, 0, 1);
    assert_eq!(plans(cluster), [("gold".into(), 500, 0), ("-".into(), 1, 0)]);
}

#[test]
fn a_shorter_plan_keeps_its_rows_as_long_as_the_limits_period_around_them() {
    let mut api = Limit::new("api", limit(Algorithm::CalendarWindow, "1000/20s", Accuracy::Strict), &[]).unwrap();
    api.add_plan(&PlanSpec { name: "short".into(), rate: "100/2s".parse().ok(), ..PlanSpec::default() }).unwrap();

    for nodes in [1, 3] {
        let cluster = &mut Cluster::formed(nodes, Limits::new([api.clone()]).unwrap());
        let billed = |cluster: &Cluster| rows(cluster, "k").iter().map(|(_, used, _)| used).sum::<u64>();
        set_plan(cluster, Some("short"), None);
        for n in 0..10 {
            charge(cluster, n % nodes, 7);
            cluster.run(1400 * MS);
        }

        // the key leaves the plan before the invoice is written
        set_plan(cluster, None, None);
        cluster.run(15 * SECOND);
        assert_eq!(billed(cluster), 70);
        cluster.run(80 * SECOND);
        assert_eq!(billed(cluster), 0);
    }
}
