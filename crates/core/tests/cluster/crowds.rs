//! Tests that one key's leases and bans leave room for other keys, and that a lease that has ended stays ended.

use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::bans::{Author, BanError, prepare};
use spillgate_core::internals::records::BANS_MAX;
use spillgate_core::lease::{Change, ENDED_MAX, LEASES_MAX, LeaseError, LeaseId};
use spillgate_core::limit::{Accuracy, Algorithm, Ban, Limit, Limits, Origin, Rule, RuleSpec};
use spillgate_core::rate::Rate;
use spillgate_core::time::Nanos;

use crate::holders::wanted;
use crate::network::{Cluster, MS, SECOND, limit, limits};

/// The lock `jobs`, and the quota `api`.
fn lock_and_quota() -> Limits {
    let lock = RuleSpec::new(Algorithm::Concurrency, Rate::at_once(1).unwrap());
    let both = [("jobs", lock), ("api", limit(Algorithm::TokenBucket, "100000/3650d", Accuracy::Strict))];
    let new = |(name, spec)| Limit::new(name, RuleSpec { lease_ttl: Nanos::from_secs(3600), ..spec }, &[]).unwrap();
    Limits::new(both.map(new)).unwrap()
}

/// A lease of 4000 tokens that are refunded if it expires, after 10 s.
fn estimate(cluster: &mut Cluster) -> LeaseId {
    let mut request = wanted("api", "k", 4000, 0);
    (request.terms.ttl, request.terms.refunds_on_expiry) = (Some(Nanos::from_secs(10)), true);
    cluster.lease(0, request).unwrap()
}

#[test]
fn one_key_holds_at_most_half_of_the_lease_table() {
    let mut cluster = Cluster::formed(1, lock_and_quota());
    let ids: Vec<_> = (0..LEASES_MAX / 2).map(|_| cluster.lease(0, wanted("jobs", "greedy", 0, 0)).unwrap()).collect();
    let more = cluster.call(0, |node, now, output| node.acquire(&wanted("jobs", "greedy", 0, 0), None, now, output));
    assert_eq!(more, Err(LeaseError::TooManyOfKey(LEASES_MAX / 2)));
    let other = cluster.lease(0, wanted("jobs", "acme", 1, 0)).unwrap();
    [other, ids[0]].into_iter().for_each(|id| _ = cluster.change(0, id, Change::Release).unwrap());
    assert!(cluster.lease(0, wanted("jobs", "greedy", 0, 0)).is_ok());
}

#[test]
fn ended_leases_stay_ended_although_a_silent_peer_has_missed_very_many() {
    let mut cluster = Cluster::new(3, lock_and_quota());
    cluster.forget_after = 60 * SECOND;
    cluster.start_all(&vec![Default::default(); 3]);
    assert!(cluster.check(0, "k", 10_000).allowed);
    let (job, estimate) = (cluster.lease(0, wanted("jobs", "backup", 1, 0)).unwrap(), estimate(&mut cluster));
    cluster.run(500 * MS);
    cluster.pause(2, 6 * SECOND);
    cluster.run(2500 * MS);
    cluster.change(0, job, Change::Release).unwrap();
    cluster.change(0, estimate, Change::Settle(3000)).unwrap();
    for n in 0..ENDED_MAX + 1000 {
        let id = cluster.lease(0, wanted("jobs", &n.to_string(), 0, 0)).unwrap();
        cluster.change(0, id, Change::Release).unwrap();
        cluster.run(MS / 100);
    }
    cluster.run(9 * SECOND);
    cluster.leave(0);
    cluster.start(0);
    cluster.settle();
    assert!((0..3).all(|i| cluster.held(i).is_empty()));
    assert_eq!(cluster.agreed(), 87_000);
}

#[test]
fn a_lease_that_expires_during_a_long_stop_is_refunded_once() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::formed(nodes, lock_and_quota());
        assert!(cluster.check(0, "k", 10_000).allowed);
        estimate(&mut cluster);
        for _ in 0..2 {
            cluster.run(SECOND);
            let saved: Vec<_> = (0..nodes).map(|i| cluster.saved(i)).collect();
            (0..nodes).for_each(|i| cluster.crash(i));
            cluster.run(1200 * SECOND);
            cluster.start_all(&saved);
            assert_eq!(cluster.agreed(), 90_000, "{nodes} nodes");
        }
    }
}

/// A node whose limit `api` bans a key for 10 s at its first denial.
fn banning(rate: &str) -> Cluster {
    let ban = Some(Ban { after: 1, time: Nanos::from_secs(10) });
    Cluster::formed(1, limits(RuleSpec { ban, ..limit(Algorithm::TokenBucket, rate, Accuracy::Strict) }))
}

/// Gets the key `k` banned, and returns when a retry can succeed.
fn get_banned(cluster: &mut Cluster) -> Nanos {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };
    assert!(cluster.ask(0, &check).allowed);
    let mut denied = cluster.ask(0, &check);
    cluster.call(0, |node, now, _| node.note_denial(&check, &mut denied, now)).expect("a ban");
    let banned = cluster.ask(0, &check);
    assert_eq!(banned.reason, Some(Reason::Banned));
    banned.retry_after
}

#[test]
fn a_banned_key_is_told_to_retry_when_the_ban_has_ended_and_its_tokens_are_back() {
    assert_eq!(["1/s", "1/h"].map(|rate| get_banned(&mut banning(rate)).as_secs_ceil()), [10, 3600]);
}

#[test]
fn the_bans_of_applications_leave_room_for_those_of_a_limit() {
    let mut cluster = banning("1/s");
    let own =
        Arc::new(Rule::new("own", Origin::Inline, limit(Algorithm::TokenBucket, "1/s", Accuracy::Strict)).unwrap());
    for n in 0..=BANS_MAX / 4 {
        let (node, now) = (cluster.node(0), cluster.present(0));
        match prepare(
            &node.limits(),
            node.records(),
            LimitRef::Inline(&own),
            &n.to_string(),
            Nanos(60 * SECOND),
            Author::Program,
            now,
        ) {
            Ok(ban) if n < BANS_MAX / 4 => cluster.publish(vec![ban]),
            rejected => assert_eq!((n, rejected.err()), (BANS_MAX / 4, Some(BanError::Full(n)))),
        }
    }
    get_banned(&mut cluster);
}
