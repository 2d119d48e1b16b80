//! Tests of patches that are made at nodes which have not heard of each other's changes.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::model::limit::KeySettings;
use crate::model::time::{Nanos, Now};

const KEY: Subject<'static> = Subject { kind: Kind::Settings, limit: "api", key: "k" };
const TIER: &[Setting] = &[Setting::Plan, Setting::Rate, Setting::Burst];

fn at(seconds: u64) -> Now {
    Now::at(Nanos::from_secs(86_400 + seconds))
}

fn read(node: &Records, now: Now) -> KeySettings {
    node.get(KEY, now).and_then(|value| KeySettings::decode(&value.content)).unwrap_or_default()
}

/// Makes one of seven changes. Returns the settings that it names, or `None` if it replaces all.
fn edit(settings: &mut KeySettings, kind: u8, text: String) -> Option<&'static [Setting]> {
    match kind {
        0 => *settings = KeySettings { plan: Some(text), rate: None, burst: None, ..settings.clone() },
        1 => *settings = KeySettings { plan: None, rate: Some(text), burst: Some(7), ..settings.clone() },
        2 => settings.starts = Some(text),
        3 => settings.timezone = Some(text),
        4 => settings.timezone = None,
        5 => *settings = KeySettings { plan: Some(text), ..KeySettings::default() },
        _ => *settings = KeySettings::default(),
    }
    [TIER, TIER, &[Setting::Starts], &[Setting::Timezone], &[Setting::Timezone]].get(usize::from(kind)).copied()
}

fn change(node: &Records, kind: u8, text: &str, now: Now) -> Record {
    let mut settings = read(node, now);
    let named = edit(&mut settings, kind, text.to_owned());
    let ends =
        if settings == KeySettings::default() { Some(0) } else { node.get(KEY, now).and_then(|value| value.ends) };
    let whole = node.make(KEY, settings.encode(), ends, now);
    let record = named.map(|named| node.narrow(&whole, named)).unwrap_or(whole);
    assert_eq!(node.merge(vec![record.clone()], now).updates, std::slice::from_ref(&record));
    record
}

fn pull(to: &Records, from: &Records, now: Now) {
    assert_eq!(to.merge(from.chunks().flatten().collect(), now).rejected, None);
}

proptest! {
    /// Changes of the same millisecond have no order, so then the nodes only have to agree.
    #[test]
    fn nodes_end_with_the_settings_of_one_node_that_got_all_changes(
        steps in vec((0..3usize, 0..7u8, 0..3usize), 0..20),
        gap in 0..2u64,
    ) {
        let nodes: [Records; 3] = Default::default();
        let mut central = KeySettings::default();
        for (n, (node, kind, told)) in (0..).zip(steps) {
            edit(&mut central, kind, n.to_string());
            change(&nodes[node], kind, &n.to_string(), at(n * gap));
            pull(&nodes[told], &nodes[node], at(n * gap));
        }
        for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            pull(&nodes[to], &nodes[from], at(20));
        }
        prop_assert!(nodes.iter().all(|node| node.digest() == nodes[0].digest()));
        prop_assert!(gap == 0 || read(&nodes[0], at(20)) == central);
    }
}

#[test]
fn a_merged_record_wins_at_a_node_that_compares_whole_records() {
    let [a, b]: [Records; 2] = Default::default();
    change(&a, 0, "gold", at(1));
    let later = change(&b, 2, "day", at(2));
    let merged = a.merge(vec![later.clone()], at(2)).updates[0].value().unwrap();
    assert!(merged.version > later.value().unwrap().version);
    assert_eq!(KeySettings::decode(&merged.content).unwrap().plan.as_deref(), Some("gold"));
}

#[test]
fn a_patch_keeps_the_end_of_a_trial_but_outlives_one_that_is_over() {
    for (second, is_known, plan) in [(5, false, Some("trial")), (20, false, None), (20, true, None)] {
        let [a, b]: [Records; 2] = Default::default();
        let trial = KeySettings { plan: Some("trial".into()), ..KeySettings::default() };
        a.merge(vec![a.make(KEY, trial.encode(), Some(at(10).wall_millis()), at(1))], at(1));
        if is_known {
            pull(&b, &a, at(1));
        }
        change(&b, 2, "day", at(second));
        pull(&a, &b, at(second));
        let settings = read(&a, at(second));
        assert_eq!((settings.plan.as_deref(), settings.starts.as_deref()), (plan, Some("day")));
        assert_eq!(a.get(KEY, at(30)).is_some(), plan.is_none());
    }
}

/// Two nodes at which the key has a trial that ends in second 10.
fn with_trial() -> [Records; 2] {
    let nodes: [Records; 2] = Default::default();
    let trial = KeySettings { plan: Some("trial".into()), ..KeySettings::default() };
    nodes[0].merge(vec![nodes[0].make(KEY, trial.encode(), Some(at(10).wall_millis()), at(1))], at(1));
    pull(&nodes[1], &nodes[0], at(1));
    nodes
}

#[test]
fn an_expiry_that_went_with_the_last_setting_does_not_return() {
    let [a, outdated] = with_trial();
    a.merge(vec![a.narrow(&a.make(KEY, Vec::new(), Some(0), at(2)), &[Setting::Plan])], at(2));
    change(&a, 0, "gold", at(3));
    pull(&a, &outdated, at(4));
    assert_eq!(read(&a, at(30)).plan.as_deref(), Some("gold"));
}

#[test]
fn a_cancelled_expiry_removes_nothing_at_a_node_that_was_cut_off() {
    let [a, cut_off] = with_trial();
    a.merge(vec![a.narrow(&a.make(KEY, read(&a, at(2)).encode(), None, at(2)), &[Setting::Expiry])], at(2));
    change(&cut_off, 2, "day", at(20));
    pull(&a, &cut_off, at(21));
    let settings = read(&a, at(30));
    assert_eq!((settings.plan.as_deref(), settings.starts.as_deref()), (Some("trial"), Some("day")));
}
