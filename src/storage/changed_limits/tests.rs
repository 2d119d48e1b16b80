//! Tests with changes that reach other nodes late, in any order, or never.

use proptest::prelude::*;
use serde_json::json;

use super::*;

fn at(node: &str, now: u64) -> Author<'_> {
    Author { node, by: "alice", now }
}

fn members(rate: &str) -> Map<String, Value> {
    json!({ "rate": rate }).as_object().unwrap().clone()
}

fn rate(limits: &Limits, name: &str) -> Option<String> {
    limits.find(name).map(|limit| limit.rule().rate().to_string())
}

fn configured() -> Limits {
    let limit = |name: &str| limit_of_json(name, &members("100/s")).unwrap();
    Limits::new([limit("api"), limit("other")]).unwrap()
}

#[test]
fn a_limit_that_is_set_wins_until_it_is_deleted() {
    let mut changed = ChangedLimits::default();
    changed.set("api", &members("5/s"), at("a", 10)).unwrap();
    changed.set("new", &members("7/s"), at("a", 10)).unwrap();
    let limits = changed.applied_to(&configured());
    assert_eq!(
        ["api", "new", "other"].map(|name| rate(&limits, name)),
        ["5/s", "7/s", "100/s"].map(|r| Some(r.into()))
    );
    assert_eq!(changed.unchanged(&configured()).len(), 1);
    for name in ["api", "new"] {
        assert!(changed.delete(name, at("a", 20)).is_some());
        assert_eq!(changed.delete(name, at("a", 30)), None, "it is gone");
    }
    assert_eq!(changed.applied_to(&configured()), configured());
}

#[test]
fn a_later_change_wins_though_the_clock_of_its_node_is_behind() {
    let (mut ahead, mut behind) = (ChangedLimits::default(), ChangedLimits::default());
    let first = ahead.set("api", &members("5/s"), at("a", 1_000_000)).unwrap();
    assert_eq!(behind.merge(first.clone()), Ok(true));
    let second = behind.set("api", &members("6/s"), at("b", 10)).unwrap();
    assert_eq!((second.version, second.at), (1_000_001, 10));
    assert_eq!(
        (ahead.merge(second.clone()), ahead.merge(second), ahead.merge(first)),
        (Ok(true), Ok(false), Ok(false))
    );
    assert_eq!(rate(&ahead.applied_to(&configured()), "api").unwrap(), "6/s");
    assert_eq!(ahead.digest(), behind.digest());
}

#[test]
fn what_is_wrong_or_too_much_changes_nothing() {
    let mut changed = ChangedLimits::default();
    let good = changed.set("api", &members("5/s"), at("a", 10)).unwrap();
    let digest = changed.digest();
    let refused = changed.set("api", &members("5"), at("a", 11)).unwrap_err();
    assert!(refused.to_string().contains("rate \"5\""), "{refused}");
    let long = json!({ "rate": "5/s", "override": [{"key": "k".repeat(LIMIT_BYTES_MAX), "burst": 5}] });
    let refused = changed.set("api", long.as_object().unwrap(), at("a", 11)).unwrap_err();
    assert!(refused.to_string().contains("at most 65536"), "{refused}");
    let wrong = [
        Change { limit: Some("{".into()), ..good.clone() },
        Change { limit: Some("{\"rate\":\"5\"}".into()), ..good.clone() },
        Change { version: u64::MAX, ..good.clone() },
        Change { at: TIME_MAX + 1, ..good.clone() },
        Change { name: "n".repeat(129), ..good.clone() },
        Change { by: "n".repeat(256), ..good },
    ];
    for change in wrong {
        let change = Change { version: change.version.max(99), ..change };
        assert!(changed.merge(change.clone()).is_err(), "{change:?}");
    }
    assert_eq!(changed.digest(), digest);
}

#[test]
fn there_is_room_for_so_many_and_deletions_do_not_take_it() {
    let mut changed = ChangedLimits::default();
    for round in 0..3 {
        for i in 0..SET_MAX {
            changed.set(&format!("{round}-{i}"), &members("5/s"), at("a", 10)).unwrap();
        }
        let full = changed.set("one-more", &members("5/s"), at("a", 10)).unwrap_err();
        assert!(full.to_string().starts_with("callers have set 1000 limits"), "{full}");
        assert!(changed.set("0-0", &members("6/s"), at("a", 11)).is_ok() == (round == 0));
        for i in 0..SET_MAX {
            assert!(changed.delete(&format!("{round}-{i}"), at("a", 20)).is_some());
        }
    }
}

#[test]
fn the_oldest_deletions_are_forgotten_first() {
    let mut changed = ChangedLimits::default();
    changed.set("old", &members("5/s"), at("a", 1)).unwrap();
    let by = "b".repeat(BY_BYTES_MAX);
    for i in 0..10_000 {
        let change =
            Change { name: format!("{i}"), version: 10 + i, node: "b".into(), at: i, by: by.clone(), limit: None };
        changed.merge(change).unwrap();
    }
    let (bytes, known) = (changed.all().iter().map(Change::bytes).sum::<usize>(), changed.all());
    assert!((ALL_BYTES_MAX - 1000..=ALL_BYTES_MAX).contains(&bytes), "{bytes}");
    assert!(
        changed.find("old").is_some() && known.iter().any(|c| c.name == "9999") && known.iter().all(|c| c.name != "0")
    );
}

#[test]
fn what_is_on_disk_is_there_again_and_what_is_not_ones_own_is_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    let file = |cluster| File::new(directory.path(), cluster);
    let mut changed = file(Some("prod")).read();
    assert!(changed.all().is_empty());
    changed.set("api", &members("5/s"), at("a", 10)).unwrap();
    changed.set("gone", &members("5/s"), at("a", 10)).unwrap();
    changed.delete("gone", at("a", 11)).unwrap();
    file(Some("prod")).write(changed.all()).unwrap();
    assert_eq!(file(Some("prod")).read().all(), changed.all());
    let aside = directory.path().join("spillgate.limits.unusable");
    assert!(!aside.exists());
    for cluster in [Some("other"), None] {
        assert!(file(cluster).read().all().is_empty());
        assert!(aside.exists());
    }
    std::fs::write(directory.path().join("spillgate.limits"), "{").unwrap();
    assert!(file(Some("prod")).read().all().is_empty());
    assert_eq!(std::fs::read(aside).unwrap(), b"{");
}

/// A change at some node: the limit, the node, the time by its clock, and whether it deletes the limit.
type Made = (u8, u8, u8, bool);

proptest! {
    /// All nodes end with the same limits, whatever their clocks say and in whatever order changes arrive.
    #[test]
    fn all_nodes_come_to_the_same(made: Vec<Made>, order: Vec<prop::sample::Index>) {
        let mut nodes = [ChangedLimits::default(), ChangedLimits::default(), ChangedLimits::default()];
        let mut told = Vec::new();
        for (i, (limit, node, now, deletes)) in made.iter().enumerate() {
            let (name, here) = (["x", "y"][usize::from(limit % 2)], usize::from(node % 3));
            let author = at(["a", "b", "c"][here], u64::from(*now));
            if *deletes {
                told.extend(nodes[here].delete(name, author));
            } else {
                told.push(nodes[here].set(name, &members(&format!("{}/s", i + 1)), author).unwrap());
            }
            // some nodes learn of some changes at once
            if let Some(index) = order.get(i).filter(|_| !told.is_empty()) {
                nodes[(here + 1) % 3].merge(index.get(&told).clone()).unwrap();
            }
        }
        for (i, node) in nodes.iter_mut().enumerate() {
            let mut news = told.clone();
            news.rotate_left(if told.is_empty() { 0 } else { i * 7 % told.len() });
            news.into_iter().for_each(|change| _ = node.merge(change).unwrap());
        }
        prop_assert_eq!(nodes[0].all(), nodes[1].all());
        prop_assert_eq!(nodes[0].digest(), nodes[2].digest());
    }
}
