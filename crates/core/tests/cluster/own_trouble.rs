//! Tests that a node denies a request only for what it knows of the key, and that a slow peer holds up no search.

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::lease::{Change, LeaseError};
use spillgate_core::limit::{Accuracy, Algorithm, OnPartition, RuleSpec};
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::network::{Cluster, MS, Random, SECOND, Snapshot, limit, limits};

/// Three nodes on four machines, which forget each other after a minute. A message takes `delay`.
fn three(spec: RuleSpec, delay: u64) -> Cluster {
    let mut cluster = Cluster::new(4, limits(spec));
    (cluster.forget_after, cluster.delay) = (60 * SECOND, (delay, delay / 4));
    cluster.start_all(&vec![Snapshot::default(); 3]);
    cluster
}

fn quota() -> RuleSpec {
    limit(Algorithm::FixedWindow, "90/365d", Accuracy::Strict)
}

/// The key may have got a larger plan or a reset meanwhile.
#[test]
fn a_starting_node_is_unavailable_even_if_its_snapshot_shows_that_the_key_is_used_up() {
    let mut cluster = three(quota(), MS);
    assert!(cluster.request(0, "spent", 90, SECOND).allowed);
    let snapshot = cluster.stop(0);
    cluster.isolate(0);
    cluster.start_from(0, &snapshot);
    let reasons = ["new", "spent"].map(|key| cluster.request(0, key, 1, 0).reason);
    assert_eq!(reasons, [Some(Reason::Unavailable); 2]);
    let tallies = cluster.node(0).tallies();
    let tally = &tallies.iter().find(|tally| &*tally.0 == "api").unwrap().1;
    assert_eq!((tally.unavailable, tally.denied.iter().sum::<u64>()), (2, 0));
    cluster.heal();
    assert!(cluster.request(0, "new", 1, SECOND).allowed, "a request that may wait outlasts the start");
}

#[test]
fn a_starting_node_allows_no_peek() {
    for rate in ["90/365d", "90 at once"] {
        let mut cluster = three(limit(Algorithm::FixedWindow, rate, Accuracy::Strict), MS);
        cluster.isolate(3);
        cluster.start(3);
        assert!(cluster.request(3, "k", 0, 0).is_unavailable(), "{rate}");
        cluster.heal();
        assert!(cluster.request(3, "k", 0, SECOND).allowed, "{rate}");
    }
}

#[test]
fn an_excluded_node_is_unavailable_for_checks_leases_and_renewals() {
    for rate in ["90/365d", "90 at once"] {
        let mut cluster = three(limit(Algorithm::FixedWindow, rate, Accuracy::Strict), MS);
        cluster.cut_link(0, 2);
        cluster.run(55 * SECOND);
        let lease = cluster.lease(2, wanted("api", "held", 1, 0)).unwrap();
        cluster.run(10 * SECOND);
        assert_eq!(cluster.ready(), [0, 1]);
        let denied = cluster.lease(2, wanted("api", "new", 1, 0)).unwrap_err();
        assert!(denied.is_unavailable(), "{rate}: {denied:?}");
        assert_eq!(cluster.change(2, lease, Change::Renew).unwrap_err(), LeaseError::Unavailable, "{rate}");
    }
}

#[test]
fn a_guest_allows_a_peek_only_while_it_has_a_peer_to_borrow_from() {
    let mut cluster = with_replacement(quota());
    assert!(cluster.request(3, "k", 0, 0).allowed);
    cluster.isolate(3);
    cluster.run(SECOND);
    assert!(cluster.request(3, "k", 0, 0).is_unavailable());
}

/// Node 2 has died, and node 3 has joined in its place.
fn with_replacement(mut spec: RuleSpec) -> Cluster {
    if spec.chosen_on_partition().is_none() {
        spec.choose_on_partition(OnPartition::Share);
    }
    let mut cluster = three(spec, 15 * MS);
    cluster.crash(2);
    cluster.run(SECOND);
    cluster.start(3);
    cluster.run(3 * SECOND);
    assert!(cluster.node(3).summary().has_lender);
    cluster
}

#[test]
fn a_replacement_grants_the_first_request_of_a_key_at_once_and_then_borrows_for_it() {
    for algorithm in Algorithm::ALL {
        let mut cluster = with_replacement(limit(algorithm, "100/h", Accuracy::default()));
        assert!(cluster.check(3, "new", 1).allowed, "{algorithm:?}");
        cluster.run(SECOND);
        assert_eq!(cluster.exhaust(&[0, 1], "new") / 10, 6, "{algorithm:?}: a third is at the dead node");
    }
}

#[test]
fn a_replacement_does_not_overdraw_a_key_that_its_peers_have_used() {
    let mut cluster = with_replacement(limit(Algorithm::FixedWindow, "100/h", Accuracy::default()));
    assert!(cluster.check(0, "used", 1).allowed);
    cluster.run(SECOND);
    assert_eq!(cluster.check(3, "used", 1).reason, Some(Reason::Unconfirmed));
    assert!(cluster.request(3, "used", 1, 0).allowed);
}

#[test]
fn a_replacement_that_may_not_overdraw_waits_for_its_first_piece_and_denies_when_its_lenders_are_empty() {
    let mut cluster = with_replacement(quota());
    let reasons: Vec<_> = (0..20).map(|_| cluster.request(3, "new", 10, 0).reason).collect();
    assert_eq!(reasons[..6], [None; 6]);
    assert!(
        reasons[6..].iter().all(|reason| matches!(reason, Some(Reason::Partition | Reason::Unconfirmed))),
        "{reasons:?}"
    );
    let mut cluster = with_replacement(limit(Algorithm::FixedWindow, "90 at once", Accuracy::Strict));
    cluster.take(3, 1).unwrap();
}

#[test]
fn a_replacement_on_a_very_slow_link_holds_no_request_for_seconds() {
    let mut cluster = with_replacement(quota());
    cluster.delay = (600 * MS, 0);
    for key in 0..20 {
        cluster.request(3, &key.to_string(), 10, 0);
        cluster.run(SECOND);
    }
    let summary = cluster.node(3).summary();
    assert!(summary.has_lender && summary.trip_ms > 500, "{summary:?}");
    let sent = cluster.now;
    assert_eq!(cluster.request(3, "new", 10, 0).reason, Some(Reason::Unconfirmed));
    assert_eq!(cluster.now - sent, 900 * MS);
}

#[test]
fn a_replacement_without_a_lender_is_unavailable_unless_the_limit_denies_in_a_partition() {
    for (on_partition, reason) in [(OnPartition::Share, Reason::Unavailable), (OnPartition::Deny, Reason::Partition)] {
        let mut cluster = with_replacement(RuleSpec { on_partition, accuracy: Accuracy::default(), ..quota() });
        cluster.isolate(3);
        cluster.run(2 * SECOND);
        assert_eq!(cluster.request(3, "new", 1, 0).reason, Some(reason));
    }
}

/// Stops all nodes in the way of `stop`, and starts those in `back` without the others. Returns which have met enough.
fn have_met_enough(nodes: usize, stop: fn(&mut Cluster, usize) -> Snapshot, back: &[usize]) -> Vec<bool> {
    let mut cluster = Cluster::new(nodes + 1, limits(quota()));
    cluster.start_all(&vec![Snapshot::default(); nodes]);
    let mut snapshots: Vec<Snapshot> = (0..nodes).map(|i| stop(&mut cluster, i)).collect();
    snapshots.push(Snapshot::default());
    for (n, i) in back.iter().enumerate() {
        cluster.boot(*i, &snapshots[*i]);
        back[..n].iter().for_each(|earlier| cluster.introduce(*earlier, *i));
    }
    // a node that runs and meets nobody keeps the others from beginning a cluster
    let absent = (0..=nodes).find(|i| !back.contains(i)).unwrap();
    cluster.boot(absent, &Snapshot::default());
    cluster.run(100 * MS);
    back.iter().map(|i| cluster.node(*i).has_met_enough(cluster.present(*i).at)).collect()
}

#[test]
fn a_cold_start_needs_a_majority_of_the_members_in_the_newest_snapshot() {
    let crash: fn(&mut Cluster, usize) -> Snapshot = |cluster, i| {
        cluster.run(MS);
        let snapshot = cluster.saved(i);
        cluster.crash(i);
        snapshot
    };
    assert_eq!(have_met_enough(3, crash, &[0, 1]), [true, true]);
    assert_eq!(have_met_enough(3, crash, &[2]), [false]);
    assert_eq!(have_met_enough(4, crash, &[0, 1]), [true, false], "half is no majority");
    assert_eq!(have_met_enough(3, crash, &[0, 3]), [false, true], "a new machine is no member");
    // the nodes leave one after another, so the last one was the whole cluster
    assert_eq!(have_met_enough(5, Cluster::stop, &[0, 4]), [true, true]);
    assert_eq!(have_met_enough(5, Cluster::stop, &[0, 1, 2]), [true, true, false]);
}

#[test]
fn a_search_does_not_wait_for_a_peer_that_is_paused_while_another_has_the_tokens() {
    for algorithm in Algorithm::ALL {
        for key in ["a", "b", "c", "d", "e", "f"] {
            let mut cluster = three(limit(algorithm, "90/m", Accuracy::Strict), MS / 4);
            cluster.pause(2, 100 * MS);
            let granted = [40, 10, 10].map(|cost| cluster.request(0, key, cost, 0).allowed);
            assert_eq!(granted, [true; 3], "{algorithm:?}, {key}");
            // the peer that stands still has the rest, so its late response must be awaited
            assert!(cluster.request(0, key, 30, 150 * MS).allowed, "{algorithm:?}, {key}");
            assert_eq!(cluster.request(0, key, 1, 0).reason, Some(Reason::OverLimit), "{algorithm:?}, {key}");
        }
    }
}

/// A node that stands still for about `stale_after` may be silent only during a search. And when a node goes on after a pause,
/// a request may come before the responses that its peers have sent meanwhile.
#[test]
fn random_pauses_never_make_a_key_with_tokens_over_its_limit() {
    spillgate_seeds::run(0..200, |seed| {
        let mut random = Random(seed);
        let spec = limit(Algorithm::ALL[seed as usize % 4], "1000/365d", Accuracy::Strict);
        let (nodes, delay) = (2 + random.below(3), [MS / 10, 2 * MS, 20 * MS][random.below(3) as usize]);
        let mut cluster = Cluster::new(nodes as usize, limits(RuleSpec { confirm_wait: Some(Nanos::SECOND), ..spec }));
        (cluster.delay, cluster.random) = ((delay, delay), Random(seed));
        cluster.start_all(&vec![Snapshot::default(); nodes as usize]);
        for key in ["a", "b", "c", "d", "e", "f"] {
            let mut pause_some = |cluster: &mut Cluster| {
                cluster.run(random.below(3 * delay));
                for _ in 0..random.below(nodes) {
                    cluster.pause(random.below(nodes) as usize, 150 * MS + random.below(150 * MS));
                }
                cluster.run(random.below(300 * MS));
            };
            // the peers have yet to respond to this search when the pauses begin
            cluster.check(0, &format!("before-{key}"), 900);
            pause_some(&mut cluster);
            let check = Check { limit: LimitRef::Named("api"), key, cost: 900, priority: "normal" };
            let first = cluster.ask(0, &check);
            let ticket = cluster.wait(0, &[check], &[first], 0);
            pause_some(&mut cluster);
            let reason = ticket.map_or(first, |ticket| cluster.answer(ticket)[0]).reason;
            assert_ne!(reason, Some(Reason::OverLimit), "{key}, {nodes} nodes, {delay} ns");
            cluster.run(SECOND + random.below(SECOND));
        }
    });
}

#[test]
fn random_requests_for_a_third_of_the_burst_are_granted_three_times() {
    spillgate_seeds::run(0..200, |seed| {
        let mut random = Random(seed);
        let mut one_of = |choices: &[u64]| choices[random.below(choices.len() as u64) as usize];
        let (third, seconds) = (one_of(&[1, 2, 30, 1000]), one_of(&[1, 10, 30, 60]));
        let algorithm = Algorithm::ALL[one_of(&[0, 0, 1, 2, 3]) as usize];
        let spec = limit(algorithm, &format!("{}/{seconds}s", 3 * third), Accuracy::Strict);
        let nodes = one_of(&[2, 3, 3, 3, 5, 8]);
        let mut cluster = Cluster::new(nodes as usize, limits(RuleSpec { confirm_wait: Some(Nanos::SECOND), ..spec }));
        let delay = one_of(&[MS / 20, MS / 2, 15 * MS]);
        (cluster.delay, cluster.random) = ((delay, delay), Random(seed));
        cluster.start_all(&vec![Snapshot::default(); nodes as usize]);
        for key in ["a", "b", "c", "d", "e"] {
            for n in 0..3 {
                let node = cluster.random.below(nodes) as usize;
                let Decision { reason, .. } = cluster.request(node, key, third, 0);
                assert_eq!(
                    reason, None,
                    "request {n} of {third}, {algorithm:?}, {seconds} s, {nodes} nodes, {delay} ns"
                );
                let longest = [0, delay, 4 * delay, 400 * MS][cluster.random.below(4) as usize];
                let pause = cluster.random.below(longest);
                cluster.run(pause);
            }
        }
    });
}
