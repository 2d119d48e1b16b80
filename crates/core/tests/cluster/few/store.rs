//! Tests of what a node and a central store report to each other about a key.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::requests::StoreResponse;
use spillgate_core::internals::store::{Episode, StoreOp, StoreQuery, StoreReply, StoreUsage};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::metering::Import;
use spillgate_core::node::{Attempt, Node};
use spillgate_core::time::{Nanos, Now};

use super::limits;
use crate::network::{Cluster, Stepwise};

fn node_without_peers(limits: &Limits) -> Node {
    Node::new(Cluster::new(1, limits.clone()).config(Stepwise::replica(0)), limits.clone())
}

fn query(node: &Node, check: &Check<'_>, number: u32, now: Now) -> StoreQuery {
    node.limiter().store_query(check, StoreOp::Check, Episode { number, ..Episode::default() }, now).unwrap().unwrap()
}

/// The usage of `tokens` that were all granted just now.
fn used_now(query: &StoreQuery, tokens: u32) -> StoreUsage {
    match query.known {
        StoreUsage::Bucket(_) => StoreUsage::Bucket(tokens.into()),
        StoreUsage::Window { number, .. } => StoreUsage::Window { number, current: tokens.into() },
        StoreUsage::Sliding { number, .. } => {
            StoreUsage::Sliding { number, parts: std::array::from_fn(|ago| if ago == 0 { tokens.into() } else { 0 }) }
        }
    }
}

/// The response of a store that has granted `taken` tokens of an unused key. It denies if that is 0.
fn reply(query: &StoreQuery, taken: u32, now: Now) -> StoreReply {
    let used = match query.known {
        StoreUsage::Window { .. } => used_now(query, taken),
        other => other,
    };
    StoreReply {
        is_predicted: false,
        lapse: None,
        granted: taken > 0,
        taken: taken.into(),
        used,
        mark: 0,
        receipt: 0,
        receipt_life: Nanos::ZERO,
        wall: now.wall,
    }
}

/// The key is full when the node queries the store, so only the open query keeps its entry in the table.
#[test]
fn a_late_grant_of_the_store_counts_even_if_the_key_was_idle() {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };
    for algorithm in Algorithm::ALL {
        for nodes in [1, 3] {
            let mut cluster = Stepwise::formed(nodes, &limits(algorithm, 300));
            let asked = cluster.call(0, |node, now, _| query(node, &check, 1, now));
            cluster.pass(Nanos::from_secs(5));
            assert_eq!(cluster.drain(&[0], 40), 40);
            cluster.call(0, |node, now, _| node.limiter().note_counted(&asked, &reply(&asked, 40, now), now));
            let asked = cluster.call(0, |node, now, _| query(node, &check, 1, now));
            assert_eq!(asked.owed, 0, "{algorithm:?}, {nodes} nodes");
        }
    }
}

/// Another episode begins when a heartbeat shows that the store has lost its data.
#[test]
fn a_grant_that_is_in_flight_when_another_episode_begins_is_not_owed_again() {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };
    let mut cluster = Stepwise::formed(3, &limits(Algorithm::FixedWindow, 300));
    let owed = cluster.call(0, |node, now, _| {
        let first = &query(node, &check, 1, now);
        let second = &query(node, &check, 2, now);
        for query in [first, second] {
            let response = StoreResponse { key: "k", query, reply: &reply(query, 40, now), is_alone: false };
            assert!(node.limiter().apply_check(response, Attempt::First, true, now).unwrap().allowed);
        }
        query(node, &check, 2, now).owed
    });
    assert_eq!(owed, 0);
}

#[test]
fn an_idle_key_stays_until_the_store_has_a_withdrawn_grant_back() {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };
    let mut cluster = Stepwise::formed(3, &limits(Algorithm::TokenBucket, 300));
    cluster.call(0, |node, now, _| {
        let asked = query(node, &check, 1, now);
        node.limiter().note_counted(&asked, &reply(&asked, 40, now), now);
    });
    cluster.pass(Nanos::from_secs(30));
    assert_eq!(cluster.call(0, |node, now, _| query(node, &check, 1, now)).owed, -40);
}

#[test]
fn an_unused_grant_of_the_store_is_returned_only_within_its_window() {
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };
    let spec = RuleSpec::new(Algorithm::FixedWindow, "100/s".parse().unwrap());
    for (pause, owed) in [(Nanos::ZERO, -40), (Nanos::SECOND, 0)] {
        let mut cluster = Stepwise::formed(3, &Limits::new([Limit::new("api", spec.clone(), &[]).unwrap()]).unwrap());
        let asked = cluster.call(0, |node, now, _| {
            let asked = query(node, &check, 1, now);
            node.limiter().note_counted(&asked, &reply(&asked, 40, now), now);
            query(node, &check, 1, Now { at: now.at.plus(pause), wall: now.wall + pause.0 })
        });
        assert_eq!(asked.owed, owed);
    }
}

/// The store adds `owed` to what other nodes have reported, so `owed` must not be too low.
#[test]
fn a_node_owes_the_store_at_least_the_tokens_used_here() {
    let mut spec = RuleSpec { burst: Some(30), ..RuleSpec::new(Algorithm::TokenBucket, "3/s".parse().unwrap()) };
    spec.choose_on_partition(spillgate_core::limit::OnPartition::Share);
    let limits = Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap();
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 0, priority: "normal" };
    for episode in 1..10 {
        let mut cluster = Stepwise::formed(3, &limits);
        cluster.crash(1);
        cluster.crash(2);
        assert_eq!(cluster.drain(&[0], 5), 5);
        // until the peers are silent, the node expects them to have its grants in their totals
        cluster.pass(Nanos::from_millis(2000 + 100 * u64::from(episode)));
        assert_eq!(cluster.call(0, |node, _, _| node.summary().silent), 2);
        let asked = cluster.call(0, |node, now, _| query(node, &check, episode, now));
        let used = 3.0 - 0.1 * f64::from(episode);
        assert!(asked.owed as f64 > used - 0.01, "{} owed, {used} used", asked.owed);
    }
}

#[test]
fn a_denied_batch_takes_nothing_from_what_the_store_has_reported() {
    let mut cluster = Stepwise::formed(2, &limits(Algorithm::FixedWindow, 100));
    let check = |key, cost| Check { limit: LimitRef::Named("api"), key, cost, priority: "normal" };
    let first = check("k", 10);
    let remaining = cluster.call(0, |node, now, _| {
        let query = &query(node, &first, 1, now);
        let answer = StoreResponse { key: "k", query, reply: &reply(query, 10, now), is_alone: true };
        node.limiter().apply_check(answer, Attempt::First, true, now).unwrap().remaining
    });
    assert_eq!(remaining, 90);
    let batch = [check("k", 20), check("other", 60), check("other", 60)];
    let decisions = cluster.call(0, |node, now, _| node.check_all(&batch, now, &[])).unwrap();
    assert!(decisions.iter().all(|decision| !decision.allowed));
    let left = cluster.call(0, |node, now, _| node.check(&check("k", 0), now, Attempt::First)).unwrap().remaining;
    assert_eq!(left, 90);
}

#[test]
fn a_stale_level_from_a_failed_store_does_not_deny_tokens_that_peers_hold() {
    for (grants, cost) in [([450, 300], 250), ([300, 10], 621)] {
        let (mut cluster, mut used) = (Stepwise::formed(2, &limits(Algorithm::FixedWindow, 1000)), 0);
        for (i, granted) in grants.into_iter().enumerate() {
            let check = Check { limit: LimitRef::Named("api"), key: "k", cost: granted.into(), priority: "normal" };
            used += granted;
            cluster.call(i, |node, now, _| {
                let query = &query(node, &check, 1, now);
                let reply = &StoreReply { taken: granted.into(), ..reply(query, used, now) };
                let answer = StoreResponse { key: "k", query, reply, is_alone: true };
                node.limiter().apply_check(answer, Attempt::First, true, now).unwrap();
            });
            cluster.pass(Nanos::from_millis(500));
        }
        assert!(cluster.take(1, cost).allowed, "{cost} after {grants:?}");
    }
}

#[test]
fn a_node_with_the_whole_share_does_not_pay_what_the_store_has_granted_to_its_peer() {
    for algorithm in [Algorithm::TokenBucket, Algorithm::FixedWindow, Algorithm::SlidingWindow] {
        let mut cluster = Stepwise::formed(2, &limits(algorithm, 1000));
        assert!(cluster.take(0, 1000).allowed);
        cluster.call(0, |node, now, _| node.reset(LimitRef::Named("api"), "k", now)).unwrap();
        cluster.pass(Nanos::from_millis(100));
        for (i, used) in [(1, 10), (0, 20)] {
            let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 10, priority: "normal" };
            cluster.call(i, |node, now, _| {
                let query = &query(node, &check, 1, now);
                let reply = &StoreReply { used: used_now(query, used), ..reply(query, 10, now) };
                let answer = StoreResponse { key: "k", query, reply, is_alone: true };
                node.limiter().apply_check(answer, Attempt::First, true, now).unwrap();
            });
        }
        cluster.pass(Nanos::SECOND);
        assert!(cluster.take(0, 980).allowed, "{algorithm:?}");
    }
}

/// A response can arrive just after the end of its period, and the store's clock can be a little ahead.
#[test]
fn a_response_from_another_period_neither_doubles_nor_erases_a_row() {
    let spec = RuleSpec { history: Some(2), ..RuleSpec::new(Algorithm::FixedWindow, "100/m".parse().unwrap()) };
    let limits = Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap();
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 40, priority: "normal" };
    let at = |millis| Now::at(Nanos::from_millis(millis));
    for (store_millis, node_millis, store_used) in [(59_999, 60_001, 80), (60_001, 59_999, 40)] {
        let node = node_without_peers(&limits);
        for (store_time, now, used) in [(at(1000), at(1000), 40), (at(store_millis), at(node_millis), store_used)] {
            let query = &query(&node, &check, 1, at(now.wall_millis().min(59_998)));
            let reply = &StoreReply { taken: 40, ..reply(query, used, store_time) };
            let answer = StoreResponse { key: "k", query, reply, is_alone: true };
            node.limiter().apply_check(answer, Attempt::First, true, now).unwrap();
        }
        let billed: u64 = node.metering().rows("api", "k", at(61_000)).iter().map(|row| row.used).sum();
        assert_eq!(billed, 80, "the store at {store_millis} ms");
    }
}

#[test]
fn a_denial_is_uncounted_when_its_retry_fits_but_the_batch_is_denied() {
    let mut cluster = Stepwise::formed(1, &limits(Algorithm::FixedWindow, 100));
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 10, priority: "normal" };
    cluster.call(0, |node, now, _| {
        let decide = |granted, attempt| {
            let query = &query(node, &check, 1, now);
            let reply = &StoreReply { granted, ..reply(query, 0, now) };
            let answer = StoreResponse { key: "k", query, reply, is_alone: true };
            let decision = node.limiter().apply_check(answer, attempt, false, now).unwrap();
            let tally = node.tallies().into_iter().find(|(name, ..)| name == "api").unwrap().1;
            (decision.reason, tally.denied.iter().sum::<u64>() + tally.allowed)
        };
        let (reason, counted) = decide(false, Attempt::First);
        assert_eq!(counted, 1);
        assert_eq!(decide(true, Attempt::Again(reason)), (None, 0));
    });
}

/// The store drops a receipt with its count. If the node kept its sum, the next period would get the last one's tokens.
#[test]
fn a_node_begins_another_receipt_before_the_store_drops_the_last_one() {
    let mut cluster = Stepwise::formed(1, &limits(Algorithm::FixedWindow, 100));
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 10, priority: "normal" };
    let episode = Episode { server: 1, ..Episode::default() };
    let ask = |cluster: &mut Stepwise| {
        cluster.call(0, |node, now, _| {
            let query = &node.limiter().store_query(&check, StoreOp::Check, episode, now).unwrap().unwrap();
            let reply = &StoreReply { receipt: 10, receipt_life: Nanos::from_secs(61), ..reply(query, 10, now) };
            let answer = StoreResponse { key: "k", query, reply, is_alone: true };
            node.limiter().apply_check(answer, Attempt::First, true, now).unwrap();
            query.receipt.unwrap()
        })
    };
    let (first, second) = (ask(&mut cluster), ask(&mut cluster));
    assert_eq!((first.sum, second.sum, second.id), (Some(0), Some(10), first.id));
    cluster.pass(Nanos::from_secs(40));
    let third = ask(&mut cluster);
    assert!(third.id != first.id && third.sum == Some(0), "{third:?}");
}

/// A node without peers adopts each count that the store tells it. The store has not heard of the import at that time.
#[test]
fn an_import_outlives_the_response_to_an_earlier_query() {
    let limits = limits(Algorithm::CalendarWindow, 100);
    let node = node_without_peers(&limits);
    let now = Stepwise::formed(1, &limits).network.present(0);
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 10, priority: "normal" };
    let earlier = &query(&node, &check, 1, now);
    node.metering().import("api", &[Import { key: "k", plan: None, used: 58 }], now, &mut 0).unwrap();
    let answer = StoreResponse { key: "k", query: earlier, reply: &reply(earlier, 10, now), is_alone: true };
    node.limiter().apply_check(answer, Attempt::First, true, now).unwrap();
    node.limiter().owe_import(check.limit, "k", 58, false, &earlier.episode, now).unwrap();
    let next = query(&node, &check, 1, now);
    assert_eq!(next.least, 68);
    assert!(matches!(next.known, StoreUsage::Window { current: 10, .. }), "{:?}", next.known);
}

/// Node 0 of two, which has granted its half of 100 tokens a second for two seconds without hearing its peer. The
/// limit is strict, so that no overdraft adds to what the slice holds.
fn cut_off_and_drained() -> Stepwise {
    let spec = RuleSpec {
        burst: Some(100),
        accuracy: Accuracy::Strict,
        ..RuleSpec::new(Algorithm::TokenBucket, "100/s".parse().unwrap())
    };
    let mut cluster = Stepwise::formed(2, &Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap());
    cluster.crash(1);
    for _ in 0..4 {
        cluster.pass(Nanos::from_millis(500));
        assert!(cluster.call(0, |node, now, _| grants_without_store(node, now)) >= 25);
    }
    cluster
}

const ONE_TOKEN: Check<'_> = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };

fn grants_without_store(node: &Node, now: Now) -> usize {
    (0..100).filter(|_| node.check(&ONE_TOKEN, now, Attempt::First).unwrap().allowed).count()
}

/// Applies a response that takes nothing, and says that the bucket lacks `used` tokens at the store's time `wall`.
fn tell_usage(node: &Node, query: &StoreQuery, (used, wall): (f64, u64), is_alone: bool, now: Now) {
    let reply = &StoreReply { used: StoreUsage::Bucket(used), wall, ..reply(query, 0, now) };
    node.limiter().apply_check(StoreResponse { key: "k", query, reply, is_alone }, Attempt::First, true, now).unwrap();
}

/// A node that hears no peer has a level that lacks their grants. That level must not pass for the store's.
#[test]
fn a_reordered_store_response_lets_a_drained_node_grant_nothing_more() {
    cut_off_and_drained().call(0, |node, now, _| {
        let (older, newer) = (query(node, &ONE_TOKEN, 1, now), query(node, &ONE_TOKEN, 1, now));
        // between the two responses, the node learns that its peer asks the store too
        tell_usage(node, &newer, (100.0, now.wall), false, now);
        tell_usage(node, &older, (100.0, now.wall - 1000), true, now);
        assert_eq!(grants_without_store(node, now), 0);
    });
}

/// The store has refilled the bucket during its outage, and the peer has yet to report its grants.
#[test]
fn a_store_that_has_just_come_back_adds_no_tokens_to_the_slice() {
    cut_off_and_drained().call(0, |node, now, _| {
        tell_usage(node, &query(node, &ONE_TOKEN, 1, now), (25.0, now.wall), true, now);
        assert_eq!(grants_without_store(node, now), 0);
    });
}

/// The store has granted all tokens to the peer for a second, and then it fails.
#[test]
fn a_node_does_not_keep_the_tokens_that_the_store_has_granted_to_its_peer() {
    let mut cluster = cut_off_and_drained();
    cluster.pass(Nanos::SECOND);
    cluster.call(0, |node, now, _| tell_usage(node, &query(node, &ONE_TOKEN, 1, now), (100.0, now.wall), true, now));
    cluster.pass(Nanos::from_millis(400));
    assert_eq!(cluster.call(0, |node, now, _| grants_without_store(node, now)), 20);
}

/// The key has 70 tokens left, and the node borrows enough of them. The store's level lets it spend only a part, until
/// its peers have responded.
#[test]
fn a_level_from_the_store_causes_no_denial_for_lack_of_tokens() {
    let limits = limits(Algorithm::FixedWindow, 100);
    let mut cluster = Stepwise::formed(2, &limits);
    let check = |cost| Check { cost, ..ONE_TOKEN };
    cluster.call(0, |node, now, _| {
        let query = &query(node, &check(30), 1, now);
        let answer = StoreResponse { key: "k", query, reply: &reply(query, 30, now), is_alone: true };
        assert!(node.limiter().apply_check(answer, Attempt::First, true, now).unwrap().allowed);
    });
    // the recount gives each node a third of the 70 tokens
    cluster.join(&limits);
    cluster.pass(Nanos::from_secs(60));
    let ask = |cluster: &mut Stepwise| {
        cluster.pass(Nanos::from_millis(5));
        let retry = Attempt::Again(Some(Reason::Unconfirmed));
        cluster.call(0, |node, now, _| node.check(&check(45), now, retry)).unwrap().reason
    };
    let denials: Vec<Reason> = (0..10).map_while(|_| ask(&mut cluster)).collect();
    assert!((1..10).contains(&denials.len()), "{denials:?}");
    assert!(denials.iter().all(|reason| *reason == Reason::Unconfirmed), "{denials:?}");
}
