//! Each problem leads to a finding, and a healthy node has no findings.

use serde_json::{Value, json};
use spillgate_responses::fixtures;

use super::*;

/// The responses from which the facts are read.
struct Responses {
    cluster: Value,
    limits: Value,
    history: Value,
}

/// A healthy node in a cluster of three.
fn well() -> Responses {
    let peer = |node: &str, address: &str| {
        json!({"node": node, "self": false, "state": "alive", "address": address, "reachable": true, "unreached": null, "round_trip_ms": 1.5,
            "news_age_ms": 3.0, "clock_offset_ms": -2.0, "differing_limits": []})
    };
    Responses {
        cluster: json!({
            "cluster": "prod", "began_alone": false, "node": "a", "state": "ready", "version": "1.0.0", "redis": null,
            "uptime_ms": 3_600_000,
            "health": {"seeds": [{"seed": "10.0.0.2:8471", "state": "ok", "reason": null}], "certificate": null,
                "packet_buffer_bytes": 212_992, "packets_dropped": 0, "open_files_max": 20_000, "keys_evicted": 0,
                "snapshots_fail": false, "disk_error": null, "configuration_error": null, "restart_needed": false,
                "api_certificate": null, "seeds_refusing": [], "members_away": [], "broken_links": [],
                "members_changed_ms": 3_600_000},
            "members": [{"node": "a", "self": true, "state": "alive", "address": "10.0.0.1:8471"},
                peer("b", "10.0.0.2:8471"), peer("c", "10.0.0.3:8471")],
        }),
        limits: json!({"limits": [{"name": "api", "burst": 100, "accuracy": "bounded", "confirm_wait_ms": 5.0}]}),
        history: json!({"interval_ms": 5000, "limits": [
            {"name": "api", "cluster": {"allowed": [100.0, 100.0], "wrongly_denied": [0.5, 0.0], "denied": {"unconfirmed": [0.5, 0.0]}}}]}),
    }
}

fn found(Responses { cluster, limits, history }: &Responses) -> Vec<(&'static str, String)> {
    let facts = Facts {
        cluster: Cluster::deserialize(fixtures::cluster(cluster.clone())).unwrap(),
        limits: Limits::deserialize(json!({"limits": fixtures::limits(limits["limits"].clone())})).unwrap(),
        history: History::deserialize(fixtures::history(history.clone())).unwrap(),
    };
    let checks = checks(&facts).into_iter();
    let findings =
        |check: Check| check.findings.into_iter().map(move |f| (check.name, format!("{}\n{}", f.cause, f.remedy)));
    checks.flat_map(findings).collect()
}

/// The findings if the node reports `value` at `path` of `/v1/cluster`.
fn found_with(path: &str, value: Value) -> Vec<(&'static str, String)> {
    let mut facts = well();
    *facts.cluster.pointer_mut(path).unwrap() = value;
    found(&facts)
}

#[test]
fn a_healthy_node_has_no_findings() {
    assert_eq!(found(&well()), []);
    let mut single = well();
    single.cluster["cluster"] = Value::Null;
    single.cluster["members"] = json!([{"node": "a", "self": true, "address": null}]);
    assert_eq!(found(&single), []);
}

#[test]
fn each_problem_has_a_finding_with_its_remedy() {
    let certificate = |ms: i64| json!({"expires_in_ms": ms, "expires_soon": true});
    let refused = json!({"seed": "b:8471", "state": "refused", "reason": "it has expired"});

    for (path, value, check, parts) in [
        ("/state", json!("joining"), "node", ["not ready", "join_timeout"]),
        ("/state", json!("draining"), "node", ["sends its clients away", "DELETE /v1/drain"]),
        (
            "/redis",
            json!({"address": "r:6379", "state": "down", "last_error": "refused"}),
            "redis",
            ["r:6379", "refused"],
        ),
        ("/health/configuration_error", json!("a.toml:3: rate\nb"), "configuration", ["a.toml:3: rate; b", "Correct"]),
        ("/health/restart_needed", json!(true), "configuration", ["has changed", "Restart"]),
        ("/health/certificate", certificate(3_600_000), "certificate", ["expires in 60 min", "[cluster.tls]"]),
        ("/health/certificate", certificate(-3_600_000), "certificate", ["expired 60 min ago", "[cluster.tls]"]),
        (
            "/health/api_certificate",
            certificate(3_600_000),
            "API certificate",
            ["then clients refuse it", "[http.tls]"],
        ),
        (
            "/health/broken_links",
            json!([{"node": "d", "peer": "b", "stays_out": true}]),
            "peers",
            ["link between d and b is broken", "d stays out"],
        ),
        ("/health/members_away", json!(["d"]), "peers", ["d vanished", "Start it"]),
        ("/health/seeds_refusing", json!(["10.0.0.4:8471"]), "seeds", ["10.0.0.4:8471", "secret"]),
        ("/began_alone", json!(true), "seeds", ["began alone", "whole limit"]),
        ("/health/packets_dropped", json!(7), "packets", ["dropped 7", "208 KiB"]),
        ("/health/open_files_max", json!(1024), "open files", ["only 1024 files", "LimitNOFILE="]),
        ("/health/keys_evicted", json!(9), "keys", ["9 keys", "max_keys"]),
        ("/health/snapshots_fail", json!(true), "snapshots", ["could not be written", "data_dir"]),
        ("/health/disk_error", json!("the disk is full"), "snapshots", ["the disk is full", "data_dir"]),
        ("/health/seeds/0/state", json!("silent"), "seeds", ["no node responds at the seed 10.0.0.2:8471", "seeds"]),
        ("/health/seeds/0", refused, "seeds", ["b:8471 refuse each other: it has expired", "secret"]),
        ("/members/0/address", json!("127.0.0.1:8471"), "addresses", ["127.0.0.1:8471", "advertise"]),
        ("/members/2/address", json!("10.0.0.2:8471"), "addresses", ["b and c both advertise", "its own"]),
        ("/members/1/clock_offset_ms", json!(-3000.0), "clocks", ["b is 3.0 s behind", "whichever node"]),
        ("/members/1/differing_limits", json!(["api"]), "limits", ["b has other settings for api", "same limits"]),
    ] {
        let found = found_with(path, value);
        let [(name, text)] = &found[..] else { panic!("{path}: {found:?}") };
        assert!(*name == check && parts.iter().all(|part| text.contains(part)), "{path}: {name}: {text}");
    }
}

#[test]
fn a_dead_node_that_is_a_seed_has_one_finding() {
    let checks = |facts: &Responses| Vec::from_iter(found(facts).into_iter().map(|(check, _)| check));
    let mut silent = well();
    silent.cluster["members"][1]["state"] = json!("silent");
    silent.cluster["members"][1]["news_age_ms"] = json!(12_000.0);
    let mut vanished = well();
    vanished.cluster["health"]["members_away"] = json!(["d"]);

    for (mut facts, address) in [(silent, "10.0.0.2:8471"), (vanished, "10.0.0.4:8471")] {
        for seed in [address, "dead.example:8471"] {
            facts.cluster["health"]["seeds"] = json!([{"seed": seed, "state": "silent", "was_reached": true}]);
            assert_eq!(checks(&facts), ["peers"], "{seed}");
        }

        facts.cluster["health"]["seeds"] = json!([{"seed": "mistyped.example:8471", "state": "silent"}]);
        assert_eq!(checks(&facts), ["peers", "seeds"]);
    }

    let of_stopped_node = json!({"seed": "10.0.0.4:8471", "state": "silent", "was_reached": true});
    assert_eq!(found_with("/health/seeds/0", of_stopped_node)[0].0, "seeds");
}

#[test]
fn a_node_that_differs_from_all_peers_is_named_once() {
    let mut facts = well();
    for peer in [1, 2] {
        facts.cluster["members"][peer]["differing_limits"] = json!(["api"]);
    }
    let [(_, text)] = &found(&facts)[..] else { panic!("{:?}", found(&facts)) };
    assert!(text.starts_with("this node is the exception: all peers have other settings for api"), "{text}");
}

#[test]
fn unreachable_peers_are_reported() {
    let with = |state: &str, unreached: Value, age: f64| {
        let mut facts = well();
        let peer = &mut facts.cluster["members"][1];
        peer["reachable"] = json!(unreached.is_null());
        (peer["state"], peer["unreached"], peer["news_age_ms"]) = (json!(state), unreached, json!(age));
        found(&facts)
    };
    assert_eq!(with("silent", Value::Null, 300.0), []);
    assert_eq!(with("joining", Value::Null, 0.0), []);
    let silent = &with("silent", json!("no answer in 3s"), 12_000.0)[0].1;
    assert!(silent.starts_with("b at 10.0.0.2:8471 has been silent for 12.0 s (no answer in 3s)\n"), "{silent}");
    // this also applies to a peer that has connected to this node itself
    for state in ["joining", "alive"] {
        let text = &with(state, json!("no answer in 3s"), 0.0)[0].1;
        assert!(text.contains("can't be reached at 10.0.0.2:8471, the address that it advertises"), "{text}");
    }
}

#[test]
fn a_silent_peers_share_is_called_unused_only_where_it_is() {
    for (by_default, choices, expected) in [
        (false, &["share"][..], [false, true]),
        (false, &[], [false, true]),
        (true, &["continue"], [true, false]),
        (true, &[], [true, false]),
        (false, &["continue", "share"], [true, true]),
    ] {
        let mut facts = well();
        facts.cluster["members"][1]["state"] = json!("silent");
        facts.cluster["members"][1]["news_age_ms"] = json!(12_000.0);
        facts.cluster["health"]["continues_by_default"] = json!(by_default);
        facts.limits["limits"] = choices.iter().map(|choice| json!({"name": choice, "on_partition": choice})).collect();

        let text = &found(&facts)[0].1;
        assert_eq!(["grant its share", "unused"].map(|words| text.contains(words)), expected, "{text}");
    }
}

#[test]
fn a_node_without_peers_and_seeds_is_reported() {
    let mut alone = well();
    alone.cluster["members"].as_array_mut().unwrap().truncate(1);
    assert_eq!(found(&alone), [], "its seed is yet to be tried");
    for seeds in [json!([]), json!([{"seed": "10.0.0.1:8471", "state": "self"}])] {
        alone.cluster["health"]["seeds"] = seeds;
        assert_eq!(found(&alone).len(), 1);
    }
}

#[test]
fn what_a_rollout_leaves_behind_is_not_reported() {
    let mut facts = well();
    facts.cluster["health"]["seeds"] =
        json!([{"seed": "peers.example:8471", "state": "silent", "reason": "no answer"}]);
    facts.history["limits"][0]["cluster"]["denied"]["unconfirmed"] = json!([5.0, 5.0]);
    facts.history["limits"][0]["cluster"]["wrongly_denied"] = json!([5.0, 5.0]);
    assert_eq!(found(&facts).len(), 2);
    facts.cluster["health"]["members_changed_ms"] = json!(4000);
    assert_eq!(found(&facts), []);
    facts.cluster["members"].as_array_mut().unwrap().truncate(1);
    assert_eq!(found(&facts).len(), 1, "a node without peers needs its seed");
}

#[test]
fn the_local_clock_is_blamed_if_most_peers_differ_from_it() {
    let mut facts = well();
    for peer in [1, 2] {
        facts.cluster["members"][peer]["clock_offset_ms"] = json!(5000.0);
    }
    assert!(
        found(&facts)[1]
            .1
            .contains("c is 5.0 s ahead of this node's\nRepair the time synchronisation (chrony, NTP) of this node.")
    );
}

#[test]
fn denials_of_keys_with_tokens_are_reported_with_the_remedy_for_their_reason() {
    for (reason, adapts, remedy) in [
        ("unconfirmed", false, "It is 5.0 ms now, and the longest round trip between idle nodes 1.5 ms."),
        ("unconfirmed", true, "Look for a machine that is too busy"),
        ("partition", true, "on_partition"),
        ("over_limit", true, "Raise the `burst`"),
    ] {
        let mut facts = well();
        facts.limits["limits"][0]["confirm_wait_adapts"] = json!(adapts);
        facts.history["limits"][0]["cluster"]["denied"] = json!({reason: [5.0, 5.0]});
        assert_eq!(found(&facts), [], "these keys had no tokens");
        facts.history["limits"][0]["cluster"]["wrongly_denied"] = json!([5.0, 5.0]);
        let found = found(&facts);
        assert!(found[0].1.starts_with("5 % of the recent requests of api were denied"), "{found:?}");
        assert!(found[0].1.contains(remedy), "{found:?}");
    }
}

/// Keys that have tokens are denied as over the limit. This node gets that `part` of the requests.
fn wrongly_denied(part: f64) -> Responses {
    let rates = |part: f64| json!({"allowed": [95.0 * part], "wrongly_denied": [5.0 * part], "denied": {"over_limit": [5.0 * part]}});
    let mut facts = well();
    facts.limits["limits"][0]["confirm_wait_adapts"] = json!(true);
    facts.history["limits"][0] = json!({"name": "api", "cluster": rates(1.0), "node": rates(part)});
    facts
}

fn only_finding(facts: &Responses) -> String {
    let [(_, text)] = &found(facts)[..] else { panic!("{:?}", found(facts)) };
    text.clone()
}

#[test]
fn regions_are_named_only_if_a_peer_is_far_and_other_nodes_get_requests() {
    for (trip_ms, part, is_named) in [(1.5, 1.0, false), (1.5, 0.3, false), (80.0, 1.0, false), (80.0, 0.3, true)] {
        let mut facts = wrongly_denied(part);
        facts.cluster["members"][2]["round_trip_ms"] = json!(trip_ms);

        let text = only_finding(&facts);
        assert_eq!(text.contains("region"), is_named, "{trip_ms} ms, {part}: {text}");
    }
}

#[test]
fn the_remedy_for_wrong_denials_names_only_settings_that_suit_the_limit() {
    for (mut limit, expected) in [
        (json!({"name": "api", "accuracy": "bounded", "burst": 10_000}), &["burst", "gossip"][..]),
        (json!({"name": "api", "accuracy": "strict", "burst": 5}), &["burst"]),
        (json!({"name": "api", "accuracy": "bounded", "algorithm": "fixed-window"}), &["`rate`", "gossip"]),
        (json!({"name": "api", "accuracy": "bounded", "concurrency": 4}), &["concurrency"]),
        (json!({"name": "other", "accuracy": "bounded", "burst": 5}), &[]),
    ] {
        let mut facts = wrongly_denied(1.0);
        limit["confirm_wait_adapts"] = json!(true);
        facts.limits["limits"][0] = limit;

        let text = only_finding(&facts);
        let words = ["burst", "`rate`", "concurrency", "gossip", "small"];
        assert_eq!(Vec::from_iter(words.into_iter().filter(|word| text.contains(word))), expected, "{text}");
    }
}

#[test]
fn callers_that_leave_are_blamed_on_far_peers_only_if_there_are_some() {
    for (trip_ms, is_far) in [(1.5, false), (80.0, true)] {
        let mut facts = well();
        facts.limits["limits"][0]["confirm_wait_adapts"] = json!(true);
        facts.cluster["members"][2]["round_trip_ms"] = json!(trip_ms);
        facts.history["limits"][0]["cluster"]["abandoned"] = json!([5.0]);

        let text = only_finding(&facts);
        assert!(text.contains("Raise the timeout"), "{text}");
        assert_eq!([text.contains("far peers"), text.contains("too busy")], [is_far, !is_far], "{text}");
    }
}

#[test]
fn the_remedy_for_a_silent_peer_says_how_long_the_denials_last() {
    for (limit, remedy) in [
        (json!({"name": "other"}), "back or forgotten"),
        (json!({"name": "api", "on_partition": "share"}), "back or forgotten"),
        (json!({"name": "api", "on_partition": "continue"}), "counts as dead"),
    ] {
        let mut facts = well();
        facts.limits["limits"][0] = limit;
        facts.history["limits"][0]["cluster"]["denied"] = json!({"partition": [5.0, 5.0]});
        facts.history["limits"][0]["cluster"]["wrongly_denied"] = json!([5.0, 5.0]);

        let found = found(&facts);
        assert!(found.iter().any(|(_, text)| text.contains(remedy)), "{found:?}");
    }
}

#[test]
fn keys_over_their_limit_neither_cause_a_finding_nor_hide_late_peers() {
    let mut facts = well();
    facts.history["limits"][0]["cluster"]["wrongly_denied"] = json!([5.0, 5.0]);
    facts.history["limits"][0]["cluster"]["denied"] = json!({"over_limit": [100.0, 100.0]});
    assert_eq!(found(&facts), []);
    facts.history["limits"][0]["cluster"]["denied"]["unconfirmed"] = json!([5.0, 5.0]);
    assert_eq!(found(&facts)[0].0, "confirmations");
}

#[test]
fn a_confirm_wait_below_the_round_trip_is_reported_only_if_set_and_used() {
    for (adapts, accuracy, findings) in [(false, "strict", 1), (true, "strict", 0), (false, "gossip", 0)] {
        let mut facts = well();
        facts.limits["limits"][0] =
            json!({"name": "api", "confirm_wait_ms": 1.0, "confirm_wait_adapts": adapts, "accuracy": accuracy});
        assert_eq!(found(&facts).len(), findings, "{adapts}, {accuracy}");
    }
}

#[test]
fn findings_are_listed_and_escaped() {
    let finding = Finding::new("it is late", "Wait.");
    let checks = [Check::new("clocks", "well", []), Check::new("peers", "", [finding])];
    let expected =
        json!({"findings": [{"check": "peers", "cause": "it is late", "remedy": "Wait."}], "fine": ["clocks"]});
    assert_eq!(json!(Findings::of(&checks)), expected);
    let found = found_with("/health/configuration_error", json!("\u{1b}[2J\u{202e}x"));
    assert!(found[0].1.contains(r"\u{1b}[2J\u{202e}x"), "{found:?}");
}
