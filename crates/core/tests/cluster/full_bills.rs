//! Metered usage in tables that have no room for all keys.

use std::collections::BTreeMap;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::key_changes::{self, KeyChange};
use spillgate_core::limit::{Accuracy, Algorithm, KeySettings, Limit, Limits, PlanSpec};

use crate::metering::monthly;
use crate::network::{Cluster, MS, SECOND, Snapshot, limit};

const ROOM: usize = 100;

/// The ways in which a key becomes a customer.
#[derive(Clone, Copy, Debug)]
enum Way {
    NamedPlan,
    /// A plan with another period, beside usage without a plan.
    SeparatePlan,
    PlanInSettings,
    Suspended,
    TopUp,
}

const WAYS: [Way; 5] = [Way::NamedPlan, Way::SeparatePlan, Way::PlanInSettings, Way::Suspended, Way::TopUp];

/// So many nodes, and one machine more if there are several. Their month ends at that second.
fn cluster(nodes: usize, second: u64) -> Cluster {
    let mut api = Limit::new("api", monthly(second), &[]).unwrap();
    for (name, rate) in [("gold", "5000/month"), ("yearly", "9000/year")] {
        api.add_plan(&PlanSpec { name: name.into(), rate: rate.parse().ok(), ..PlanSpec::default() }).unwrap();
    }
    let other = Limit::new("other", limit(Algorithm::FixedWindow, "1000/365d", Accuracy::Strict), &[]).unwrap();

    let mut cluster = Cluster::new(nodes + usize::from(nodes > 1), Limits::new([api, other]).unwrap());
    cluster.max_keys = ROOM;
    cluster.start_all(&vec![Snapshot::default(); nodes]);
    cluster
}

fn charge(cluster: &mut Cluster, i: usize, key: &str, plan: Option<&str>, cost: u64) {
    cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api").or_plan(plan), key, cost, now)).unwrap();
}

fn set(cluster: &mut Cluster, i: usize, key: &str, settings: KeySettings) {
    let change = KeyChange { key: key.into(), settings, ..KeyChange::default() };
    let prepared =
        cluster.call(i, |node, now, _| key_changes::prepare(&node.limits(), node.records(), "api", &[change], now));
    cluster.publish(prepared.unwrap().records);
}

/// Lets a new customer use one token for each of its counts, and returns their number.
fn add_customer(cluster: &mut Cluster, i: usize, key: &str, way: Way) -> u64 {
    match way {
        Way::NamedPlan => charge(cluster, i, key, Some("gold"), 1),
        Way::SeparatePlan => [Some("yearly"), None].into_iter().for_each(|plan| charge(cluster, i, key, plan, 1)),
        Way::PlanInSettings => {
            set(cluster, i, key, KeySettings { plan: Some("gold".into()), ..KeySettings::default() });
            charge(cluster, i, key, None, 1);
        }
        Way::Suspended => {
            charge(cluster, i, key, None, 1);
            cluster.run(100 * MS);
            set(cluster, i, key, KeySettings { rate: Some("0/month".into()), ..KeySettings::default() });
        }
        Way::TopUp => {
            let top_up = cluster.call(i, |node, now, _| node.metering().prepare_top_up("api", key, None, 5, now));
            cluster.publish(vec![top_up.unwrap()]);
            charge(cluster, i, key, None, 1);
        }
    }
    1 + u64::from(matches!(way, Way::SeparatePlan))
}

/// Sends new keys that use more than any customer.
fn flood(cluster: &mut Cluster, i: usize, limit: &str, prefix: &str, keys: usize) {
    for n in 0..keys {
        cluster.call(i, |node, now, _| node.charge(LimitRef::Named(limit), &format!("{prefix}{n}"), 10, now)).unwrap();
        cluster.run(MS);
    }
}

/// The usage of each key in all its rows.
fn bills(cluster: &Cluster, i: usize) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    cluster.node(i).metering().list("api", None, cluster.present(i), |_, key, rows| {
        *all.entry(key.unwrap_or_default().to_owned()).or_default() += rows.iter().map(|row| row.used).sum::<u64>();
        true
    });
    all
}

fn assert_kept(cluster: &Cluster, customers: &BTreeMap<String, u64>) {
    for i in cluster.up() {
        let bills = bills(cluster, i);
        let lost = Vec::from_iter(customers.iter().filter(|(key, used)| bills.get(*key) != Some(used)));
        assert_eq!(lost, [], "at node {i}");
    }
}

fn restart_all(cluster: &mut Cluster) {
    let saved = Vec::from_iter(cluster.up().into_iter().map(|i| (i, cluster.saved(i))));
    saved.iter().for_each(|(i, _)| cluster.crash(*i));
    cluster.start_all(&Vec::from_iter(saved.into_iter().map(|(_, disk)| disk)));
    cluster.run(SECOND);
}

#[test]
fn made_up_keys_evict_no_customer_even_if_the_customers_fill_the_table() {
    for (nodes, counts) in [(1, 20), (1, ROOM - 2), (1, ROOM), (3, ROOM - 2), (3, ROOM)] {
        let cluster = &mut cluster(nodes, 10);
        let mut customers = BTreeMap::new();
        for (n, way) in WAYS.into_iter().cycle().enumerate().take(counts - counts.div_ceil(6)) {
            customers.insert(format!("customer{n}"), add_customer(cluster, 0, &format!("customer{n}"), way));
        }
        assert!(customers.values().sum::<u64>().abs_diff(counts as u64) <= 1);

        flood(cluster, nodes - 1, "api", "made-up", 300);
        flood(cluster, nodes - 1, "other", "made-up", 100);
        cluster.run(SECOND);
        assert_kept(cluster, &customers);
        assert!(cluster.node(0).table().len() <= ROOM + 1);

        restart_all(cluster);
        assert_kept(cluster, &customers);
    }
}

#[test]
fn a_plan_in_an_ended_row_protects_its_key() {
    let cluster = &mut cluster(1, 23);
    charge(cluster, 0, "former", Some("gold"), 1);
    cluster.run(4 * SECOND);
    charge(cluster, 0, "former", None, 1);

    flood(cluster, 0, "api", "made-up", 1000);
    assert_kept(cluster, &[("former".to_owned(), 2)].into());
}

#[test]
fn more_customers_than_the_table_holds_stay_within_it_and_are_reported_as_lost() {
    let cluster = &mut cluster(1, 10);
    for n in 0..300 {
        add_customer(cluster, 0, &n.to_string(), [Way::NamedPlan, Way::TopUp][n / 150]);
    }
    cluster.run(2 * SECOND);

    let table = cluster.node(0).table();
    let lost: u64 = table.losses(cluster.present(0)).iter().map(|loss| loss.tokens).sum();
    assert!(table.len() <= ROOM + 10, "{} keys", table.len());
    assert_eq!(bills(cluster, 0).values().sum::<u64>() + lost, 300);
}

#[test]
fn all_nodes_remember_the_period_in_which_one_has_lost_usage() {
    let cluster = &mut cluster(3, 25);
    let mut log = cluster.saved(1);
    (0..ROOM - 1).for_each(|n| charge(cluster, 0, &n.to_string(), None, 9));
    cluster.run(SECOND);
    ["lost", "kept"].into_iter().for_each(|key| charge(cluster, 0, key, None, 2));
    let ends = cluster.node(0).metering().rows("api", "kept", cluster.present(0))[0].period.ends;
    cluster.run(5 * SECOND);
    assert_eq!((cluster.node(1).table().evictions(), bills(cluster, 1).get("lost")), (0, None));

    let assert_known = |cluster: &Cluster| {
        for i in cluster.up() {
            let losses = cluster.node(i).table().losses(cluster.present(i));
            assert_eq!(Vec::from_iter(losses.into_iter().map(|loss| (loss.tokens, loss.ends))), [(2, ends..=ends)]);
        }
    };
    cluster.start(3);
    cluster.settle();
    assert_known(cluster);

    cluster.node(1).metering().take_changes(cluster.present(1), |part| log.usage.push(part));
    (0..4).for_each(|i| cluster.crash(i));
    cluster.start_from(1, &log);
    assert_known(cluster);
}

#[test]
fn a_long_key_counts_for_its_size() {
    for (bytes, keys) in [(60, ROOM), (900, ROOM / 4)] {
        let cluster = &mut cluster(3, 10);
        flood(cluster, 0, "api", &"k".repeat(bytes), 300);
        cluster.run(SECOND);
        for held in (0..3).map(|i| cluster.node(i).table().len()) {
            assert!((keys - 2..=keys).contains(&held), "{held} keys of {bytes} bytes");
        }

        flood(cluster, 0, "other", "short", 1);
        (0..300).for_each(|n| charge(cluster, 0, &n.to_string(), Some("gold"), 1));
        assert_eq!(cluster.node(0).table().len(), ROOM);
    }
}

#[test]
fn long_keys_that_a_node_has_known_by_their_hashes_count_once_it_learns_them() {
    let cluster = &mut cluster(3, 10);
    let key = |n: usize| format!("{n:900}");
    for i in [0, 1] {
        for n in 0..80 {
            cluster.ask(i, &Check { limit: LimitRef::Named("other"), key: &key(n), cost: 1, priority: "normal" });
            cluster.run(if i == 0 { 100 * MS } else { 0 });
        }
    }
    cluster.run(2 * SECOND);
    assert_eq!(cluster.node(2).table().len(), 80);
    assert!(cluster.node(1).table().len() < 30, "{} keys", cluster.node(1).table().len());
}

#[test]
fn random_floods_cost_no_customer_a_token_and_hide_no_loss() {
    spillgate_seeds::run(0..20, |seed| {
        let nodes = [1, 3][seed as usize % 2];
        let cluster = &mut cluster(nodes, 25);
        cluster.random.0 = seed;
        let (mut customers, mut made_up) = (BTreeMap::new(), 0);

        for round in 0..10 {
            let i = cluster.random.below(nodes as u64) as usize;
            for n in 0..cluster.random.below(6) {
                let way = [Way::NamedPlan, Way::SeparatePlan, Way::PlanInSettings, Way::TopUp]
                    [cluster.random.below(4) as usize];
                let key = format!("customer{round}-{n}");
                customers.insert(key.clone(), add_customer(cluster, i, &key, way));
            }

            let keys = cluster.random.below(40);
            let length = [1, 1, 300][cluster.random.below(3) as usize];
            let limit = ["api", "other"][cluster.random.below(2) as usize];
            flood(cluster, i, limit, &format!("{round:length$}-"), keys as usize);
            made_up += if limit == "api" { 10 * keys } else { 0 };
            cluster.run(SECOND);
            match cluster.random.below(5) {
                0 => restart_all(cluster),
                1 => cluster.restart(i),
                _ => {}
            }
            cluster.run(SECOND);

            assert_kept(cluster, &customers);
            for i in cluster.up() {
                let is_whole = bills(cluster, i).values().sum::<u64>() == customers.values().sum::<u64>() + made_up;
                assert!(is_whole || !cluster.node(i).table().losses(cluster.present(i)).is_empty(), "node {i}");
            }
        }
    });
}
