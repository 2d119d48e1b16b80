//! Tests of users with small limits, on near and far nodes: those who keep the limit are served, and only the others are
//! denied and banned.

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::limit::{Accuracy, Algorithm, Ban, RuleSpec};
use spillgate_core::node::{Attempt, Tally};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, MS, Random, SECOND, limit, limits};

/// Lets each of three nodes overdraw a limit of ten tokens by one.
const ONE_TOKEN_EACH: Accuracy = Accuracy::Bounded { max_overshoot: 0.3 };
const CHECK: Check<'static> = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };

fn bucket(rate: &str) -> RuleSpec {
    limit(Algorithm::TokenBucket, rate, Accuracy::Strict)
}

fn banning(spec: RuleSpec, after: u64) -> RuleSpec {
    RuleSpec { ban: Some(Ban { after, time: Nanos::from_secs(3600) }), ..spec }
}

/// A cluster whose nodes have measured that round trip.
fn apart(nodes: usize, trip_ms: u64, spec: RuleSpec) -> Cluster {
    let mut cluster = Cluster::formed(nodes, limits(spec));
    cluster.delay = (trip_ms * MS / 2, MS / 4);
    while (0..nodes).any(|i| u64::from(cluster.node(i).summary().trip_ms) < trip_ms) {
        cluster.run(SECOND);
    }
    cluster
}

/// A final decision, and where and when it was made.
struct Response {
    node: usize,
    at: u64,
    decision: Decision,
    is_ban: bool,
}

impl Cluster {
    fn conclude(&mut self, node: usize, at: u64, mut decision: Decision) -> Response {
        let ban = self.call(node, |node, now, _| node.note_denial(&CHECK, &mut decision, now));
        Response { node, at, decision, is_ban: ban.is_some() }
    }

    /// Sends a request to each of the `nodes`, with that `gap` between them, and returns all responses. Their times count
    /// from the first request.
    fn send_to(&mut self, nodes: &[usize], gap: u64) -> Vec<Response> {
        let start = self.now;
        let mut unsent = nodes.iter();
        let mut responses = Vec::new();
        while responses.len() < nodes.len() {
            if let Some(&node) = unsent.next() {
                let first = self.ask(node, &CHECK);
                if self.wait(node, &[CHECK], &[first], 0).is_none() {
                    responses.push(self.conclude(node, self.now - start, first));
                }
                self.run(gap);
            } else {
                self.run(MS);
            }
            for (at, node, _, decisions) in std::mem::take(&mut self.answers) {
                responses.push(self.conclude(node, at - start, decisions[0]));
            }
        }
        responses
    }

    fn random_nodes(&mut self, count: u64) -> Vec<usize> {
        (0..count).map(|_| self.random.below(self.machines.len() as u64) as usize).collect()
    }

    /// A number of the limit's statistics, added up over all nodes.
    fn tallied(&self, number: fn(&Tally) -> u64) -> u64 {
        self.up().into_iter().flat_map(|i| self.node(i).table().counts()).map(|(_, tally)| number(&tally)).sum()
    }
}

fn allowed(responses: &[Response]) -> usize {
    responses.iter().filter(|response| response.decision.allowed).count()
}

#[test]
fn random_pages_of_the_whole_limit_are_served_at_any_distance() {
    spillgate_seeds::run(0..120, |seed| {
        let mut random = Random(seed);
        let algorithm = Algorithm::ALL[random.below(6) as usize];
        let rate =
            if algorithm == Algorithm::CalendarWindow { "10/d" } else { ["10/s", "10/m"][random.below(2) as usize] };
        let accuracy = [Accuracy::Strict, Accuracy::default()][random.below(2) as usize];
        let trip_ms = [1, 4, 40, 80, 220][random.below(5) as usize];
        let gap = [0, 2 * MS, 30 * MS, 300 * MS][random.below(4) as usize];
        let mut cluster = apart(3, trip_ms, limit(algorithm, rate, accuracy));
        cluster.random = random;
        let nodes = cluster.random_nodes(10);
        assert_eq!(allowed(&cluster.send_to(&nodes, gap)), 10, "{algorithm:?} {rate} {accuracy:?} {trip_ms} ms {gap}");
    });
}

/// Such requests join a search that began before them, and has asked for too little.
#[test]
fn random_pages_get_all_tokens_of_the_nodes_that_are_left() {
    spillgate_seeds::run(0..60, |seed| {
        let algorithm = Algorithm::ALL[seed as usize % 5];
        let mut cluster = apart(3, 4, limit(algorithm, "16/5s", Accuracy::Strict));
        cluster.random = Random(seed);
        cluster.crash(2);
        cluster.run(SECOND);
        let nodes: Vec<usize> = (0..10).map(|_| cluster.random.below(2) as usize).collect();
        assert_eq!(allowed(&cluster.send_to(&nodes, seed % 3 * MS)), 10, "{algorithm:?}");
    });
}

#[test]
fn requests_beyond_the_limit_are_denied_without_waiting_for_distant_peers() {
    for algorithm in Algorithm::ALL {
        let mut cluster = apart(3, 220, limit(algorithm, "30/d", Accuracy::Strict));
        let responses = cluster.send_to(&[0; 200], 0);
        assert_eq!(allowed(&responses), 30, "{algorithm:?}");
        for Response { at, decision, .. } in responses.iter().filter(|response| !response.decision.allowed) {
            assert_eq!((*at, decision.reason, decision.remaining), (0, Some(Reason::OverLimit), 0), "{algorithm:?}");
            assert!(decision.retry_after > Nanos::from_secs(60), "{algorithm:?}: {decision:?}");
        }
        assert_eq!(cluster.tallied(|tally| tally.wrongly_denied), 0);
    }
}

#[test]
fn bounded_uses_its_overshoot_after_20_ms_and_only_the_other_requests_wait_on() {
    let mut cluster = apart(3, 220, limit(Algorithm::TokenBucket, "10/h", ONE_TOKEN_EACH));
    let responses = cluster.send_to(&[0; 5], 0);
    assert_eq!(allowed(&responses), 5);
    assert_eq!(responses.iter().map(|response| response.at / MS).collect::<Vec<_>>(), [0, 0, 0, 20, 220]);
}

#[test]
fn a_search_that_begins_late_still_lets_its_request_use_the_overshoot() {
    let spec = limit(Algorithm::TokenBucket, "10/h", ONE_TOKEN_EACH);
    let mut cluster = apart(3, 80, RuleSpec { confirm_wait: Some(Nanos(20 * MS)), ..spec });
    let check = Check { cost: 4, ..CHECK };
    let now = cluster.present(0);
    let first = cluster.node(0).check(&check, now, Attempt::First).unwrap();
    assert!(cluster.node(0).wait(1, &[check], &[first], Nanos::ZERO, now));
    // the search begins with the node's next event
    assert!(cluster.answer(1)[0].allowed);
}

#[test]
fn a_confirm_wait_that_is_set_is_exact_and_its_denials_are_reported() {
    let mut cluster = apart(3, 80, RuleSpec { confirm_wait: Some(Nanos(20 * MS)), ..bucket("10/h") });
    let responses = cluster.send_to(&[0; 5], 0);
    for Response { at, decision, .. } in &responses[3..] {
        assert_eq!((*at, decision.reason), (20 * MS, Some(Reason::Unconfirmed)));
    }
    assert_eq!(cluster.tallied(|tally| tally.wrongly_denied), 2);
}

#[test]
fn no_request_waits_for_longer_than_900_ms() {
    let mut cluster = apart(3, 220, bucket("10/h"));
    cluster.hold(1, 0);
    cluster.hold(2, 0);
    assert_eq!(cluster.send_to(&[0; 4], 0)[3].at, 900 * MS);
}

#[test]
fn few_punctual_retries_are_denied_again_at_any_distance() {
    for (nodes, trip_ms) in [(3, 4), (3, 40), (3, 220), (5, 40)] {
        for rate in ["600/m", "10/s", "2/s", "30/m"] {
            for accuracy in [Accuracy::Strict, Accuracy::default()] {
                let mut cluster = apart(nodes, trip_ms, limit(Algorithm::TokenBucket, rate, accuracy));
                let mut retries = Vec::new();
                let mut is_retry = false;
                // a client that has to wait for each token is hardly ever denied
                while retries.len() < 100 && cluster.now < 300 * SECOND {
                    let node = cluster.random_nodes(1)[0];
                    let decision = cluster.request(node, "k", 1, 0);
                    if is_retry {
                        retries.push(decision.allowed);
                    }
                    is_retry = !decision.allowed;
                    cluster.run(decision.retry_after.0 + MS);
                }
                let denied = retries.iter().filter(|is_allowed| !**is_allowed).count();
                let case = format!("{nodes} nodes, {trip_ms} ms, {rate}, {accuracy:?}");
                assert!(denied <= retries.len().div_ceil(30), "{case}: {denied} of {}", retries.len());
            }
        }
    }
}

/// Pieces in transit are not refilled, so this user is denied now and then.
#[test]
fn a_user_who_keeps_the_limit_is_not_banned_for_denials() {
    let mut cluster = apart(5, 220, banning(bucket("10/s"), 1));
    let nodes = cluster.random_nodes(900);
    let responses = cluster.send_to(&nodes, SECOND / 9);
    assert!(responses.iter().any(|response| response.decision.reason == Some(Reason::OverLimit)));
    assert!(!responses.iter().any(|response| response.is_ban));
    assert_eq!(cluster.tallied(|tally| tally.wrongly_denied), 900 - allowed(&responses) as u64);
}

/// A burst that waits is counted late, and may then leave too few tokens for the next one.
#[test]
fn random_bursts_within_the_limit_lead_to_no_ban() {
    spillgate_seeds::run(0..60, |seed| {
        let algorithm = [Algorithm::TokenBucket, Algorithm::FixedWindow][seed as usize % 2];
        let mut cluster = apart(3, 220, banning(limit(algorithm, "10/s", Accuracy::default()), 1));
        cluster.random = Random(seed);
        let offset = cluster.random.below(SECOND);
        let size = 7 + cluster.random.below(3) as usize;
        cluster.run(offset);
        for _ in 0..20 {
            let next = cluster.now + SECOND;
            let nodes = cluster.random_nodes(1).repeat(size);
            assert!(!cluster.send_to(&nodes, 0).iter().any(|response| response.is_ban), "{algorithm:?}");
            cluster.run(next - cluster.now);
        }
    });
}

#[test]
fn keys_over_their_limit_are_banned_despite_high_latency_between_nodes() {
    for algorithm in [Algorithm::TokenBucket, Algorithm::FixedWindow, Algorithm::SlidingWindow] {
        let mut cluster = apart(3, 220, banning(limit(algorithm, "5/d", Accuracy::Strict), 1));
        assert!(cluster.send_to(&[0, 1, 2, 0, 1, 2], 2 * SECOND)[5].is_ban, "{algorithm:?}");
        let mut cluster = apart(3, 220, banning(limit(algorithm, "10/s", Accuracy::default()), 5));
        let nodes = cluster.random_nodes(400);
        assert!(cluster.send_to(&nodes, SECOND / 20).iter().any(|response| response.is_ban), "{algorithm:?}");
    }
}

#[test]
fn a_flood_causes_client_timeouts_only_in_its_first_window() {
    let mut cluster = apart(3, 220, limit(Algorithm::FixedWindow, "10/s", Accuracy::Strict));
    let mut timeouts = Vec::new();
    for _ in 0..15 {
        let next = cluster.now + SECOND;
        let responses = cluster.send_to(&[0, 1, 2].repeat(15), 0);
        let late: Vec<_> = responses.iter().filter(|response| response.at > 100 * MS).collect();
        for Response { node, decision, .. } in &late {
            cluster.call(*node, |node, now, _| node.count_abandoned(&[CHECK], &[*decision], now)).unwrap();
        }
        timeouts.push(late.len());
        cluster.run(next - cluster.now);
    }
    assert!(timeouts[0] > 0 && timeouts[1..] == [0; 14], "{timeouts:?}");
}

#[test]
fn only_the_tokens_of_a_dead_node_count_as_wrongly_denied_to_a_flood() {
    let mut cluster = apart(3, 4, limit(Algorithm::FixedWindow, "30/d", Accuracy::Strict));
    cluster.crash(2);
    cluster.run(SECOND);
    // a central limiter grants the first 30 requests, and no others
    let granted = allowed(&cluster.send_to(&[0; 30], 20 * MS)) as u64;
    cluster.send_to(&[0; 170], 20 * MS);
    assert!((20..30).contains(&granted), "{granted}");
    assert_eq!(cluster.tallied(|tally| tally.wrongly_denied), 30 - granted);
}

/// The first phase lets the key's level drift above what the slices hold.
#[test]
fn a_key_at_twice_its_rate_is_banned_and_one_at_its_rate_is_not() {
    for (nodes, trip_ms) in [(3, 1), (3, 40), (3, 220), (10, 1)] {
        for rate in ["10/s", "600/m"] {
            let mut cluster = apart(nodes, trip_ms, banning(RuleSpec { burst: Some(30), ..bucket(rate) }, 5));
            let nodes = cluster.random_nodes(600);
            assert!(!cluster.send_to(&nodes, SECOND / 10).iter().any(|response| response.is_ban));
            assert!(
                cluster.send_to(&nodes, SECOND / 20).iter().any(|response| response.is_ban),
                "{rate}, {trip_ms} ms"
            );
        }
    }
}

#[test]
fn few_denials_of_a_key_over_its_limit_are_reported_as_wrong() {
    for (nodes, trip_ms) in [(3, 1), (3, 40), (3, 220), (10, 1)] {
        for (rate, load) in [("10/s", 30), ("100/s", 300)] {
            let mut cluster = apart(nodes, trip_ms, bucket(rate));
            let nodes = cluster.random_nodes(2000);
            assert!(allowed(&cluster.send_to(&nodes, SECOND / load)) < 1000);
            let wrong = cluster.tallied(|tally| tally.wrongly_denied);
            assert!(wrong < 20, "{trip_ms} ms, {rate}: {wrong} of 2000");
        }
    }
}

/// Each node lets as many requests wait as its level covers. The callers give up before the peers respond.
#[test]
fn random_requests_that_a_gateway_allows_after_its_timeout_are_charged() {
    spillgate_seeds::run(0..24, |seed| {
        let mut cluster = apart(3, 220, limit(Algorithm::ALL[seed as usize % 6], "30/d", Accuracy::default()));
        cluster.random = Random(seed);
        let mut passed = 0;
        let mut waiting = Vec::new();
        let requests = 20 + cluster.random.below(200);
        for node in cluster.random_nodes(requests) {
            let first = cluster.ask(node, &CHECK);
            passed += u64::from(first.allowed);
            waiting.extend(cluster.wait(node, &[CHECK], &[first], 0).map(|ticket| (node, ticket)));
        }
        cluster.run(100 * MS);
        for &(node, ticket) in &waiting {
            let is_cancelled = cluster.random.below(2) == 0;
            let last = if is_cancelled { cluster.node(node).cancel(ticket) } else { None };
            let decisions = last.unwrap_or_else(|| cluster.answer(ticket));
            cluster.call(node, |node, now, _| node.count_abandoned(&[CHECK], &decisions, now)).unwrap();
            passed += 1;
        }
        cluster.run(2 * SECOND);
        assert!(passed <= 3 * 30, "{passed}");
        assert_eq!([0, 1, 2].map(|node| cluster.check(node, "k", 0).used), [passed; 3]);
        assert_eq!(cluster.tallied(|tally| tally.abandoned), waiting.len() as u64);
    });
}

#[test]
fn a_denial_behind_a_batch_that_may_yet_fail_leads_to_no_ban() {
    let mut cluster = apart(3, 220, banning(bucket("10/h"), 1));
    let batch = [Check { cost: 6, ..CHECK }, Check { cost: 10, key: "other", ..CHECK }];
    cluster.check(1, "other", 1);
    let refused = cluster.call(0, |node, now, _| node.check_all(&batch, now, &[])).unwrap();
    let ticket = cluster.wait(0, &batch, &refused, 0).unwrap();
    let mut denied = cluster.ask(0, &batch[0]);
    assert_eq!(denied.reason, Some(Reason::OverLimit));
    assert_eq!(cluster.call(0, |node, now, _| node.note_denial(&batch[0], &mut denied, now)), None);
    assert!(!cluster.answer(ticket)[0].allowed);
}
