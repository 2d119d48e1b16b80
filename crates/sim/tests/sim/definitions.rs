//! If the requests for a key define its limit in different ways, Redis and Memcached decide as a single node does.
#![allow(clippy::unwrap_used)] // clippy allows this in test functions, but not in their helpers

use std::sync::Arc;

use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::store::{SharedCount, StoreOp};
use spillgate_core::limit::Algorithm::{
    self, CalendarWindow, ExpiringCounter, FixedWindow, SlidingWindow, TokenBucket,
};
use spillgate_core::limit::{Limits, Origin, Rule, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;
use spillgate_sim::random::{Purpose, Random};

use crate::redis_nodes::{NODES, Nodes};

fn definition((algorithm, rate): (Algorithm, &str)) -> Arc<Rule> {
    Arc::new(Rule::new("shop", Origin::Inline, RuleSpec::new(algorithm, rate.parse().unwrap())).unwrap())
}

fn single_node() -> Node {
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let replica = ReplicaId { node: "a".into(), incarnation: 1 };
    let config = NodeConfig { replica, hash_key: [0; 16], max_keys: 10, shards_max: 1, clustered: false, pace };
    Node::new(config, Limits::default())
}

const fn check(rule: &Arc<Rule>, cost: u64) -> Check<'_> {
    Check { limit: LimitRef::Inline(rule), key: "k", cost, priority: "normal" }
}

/// The same key at a single node, in Redis, and in Memcached.
struct Deciders {
    single: Node,
    redis: Nodes,
    /// What Memcached holds, and a node that reads it.
    value: Vec<u8>,
    reader: Node,
    requests: usize,
}

impl Deciders {
    fn new() -> Self {
        let value = SharedCount::default().to_bytes();
        Self { single: single_node(), redis: Nodes::start(FixedWindow), value, reader: single_node(), requests: 0 }
    }

    const fn now(&self) -> Now {
        self.redis.now
    }

    fn in_memcached(&mut self, check: &Check<'_>, op: StoreOp) -> Decision {
        let (mut count, rest) = SharedCount::from_bytes(&self.value).unwrap();
        assert!(rest.is_empty());

        let request = self.reader.limiter().shared_request(check, op, self.now()).unwrap().unwrap();
        let result = self.reader.limiter().carry_out_shared(&request, &mut count, self.now());
        self.value = count.to_bytes();
        result.decision
    }

    fn check(&mut self, rule: &Arc<Rule>, cost: u64) -> [Decision; 3] {
        self.requests += 1;
        [
            self.single.check(&check(rule, cost), self.now(), Attempt::First).unwrap(),
            self.redis.decide(self.requests % NODES, LimitRef::Inline(rule), cost),
            self.in_memcached(&check(rule, cost), StoreOp::Check),
        ]
    }

    /// Sends `requests` with that `pause`, under the `rules` in turn. Returns how many each decider grants.
    fn granted(&mut self, rules: &[Arc<Rule>], requests: usize, pause: Nanos) -> [usize; 3] {
        let mut granted = [0; 3];
        for rule in rules.iter().cycle().take(requests) {
            for (sum, decision) in granted.iter_mut().zip(self.check(rule, 1)) {
                *sum += usize::from(decision.allowed);
            }
            self.redis.pass(pause);
        }
        granted
    }
}

#[test]
fn random_requests_under_several_windows_get_the_decisions_of_a_single_node() {
    let all = [
        (SlidingWindow, "10/2s"),
        (SlidingWindow, "15/3s"),
        (FixedWindow, "12/s"),
        (SlidingWindow, "100/20s"),
        (TokenBucket, "40/8s"),
        (FixedWindow, "35/7s"),
    ];

    spillgate_seeds::run(0..60, |seed| {
        let random = &mut Random::new(seed, Purpose::Clients);
        let rules = [(); 3].map(|()| definition(all[random.below(6) as usize]));
        let deciders = &mut Deciders::new();

        for request in 0..300 {
            let rule = &rules[random.below(3) as usize];
            let [single, redis, memcached] = deciders.check(rule, 1 + random.below(3)).map(|one| one.allowed);
            assert_eq!([redis, memcached], [single; 2], "request {request} under {:?}", rule.spec());

            // no pause ends within rounding of a token
            deciders.redis.pass(Nanos::from_millis(400 * random.below(3)));
        }
    });
}

#[test]
fn two_algorithms_count_the_same_tokens() {
    for one in Algorithm::ALL {
        for other in Algorithm::ALL {
            let rules = [(one, "20/d"), (other, "20/d")].map(definition);
            assert_eq!(Deciders::new().granted(&rules, 90, Nanos::from_millis(1)), [20; 3], "{one:?}, {other:?}");
        }
    }
}

#[test]
fn a_short_window_erases_nothing_of_a_long_one() {
    for long in [SlidingWindow, FixedWindow, TokenBucket, ExpiringCounter, CalendarWindow] {
        let rules = [(long, "30/d"), (FixedWindow, "2/s")].map(definition);
        let granted = Deciders::new().granted(&rules, 6000, Nanos::from_millis(10));
        assert!(granted.iter().all(|granted| (110..=150).contains(granted)), "{long:?}: {granted:?}");
    }
}

#[test]
fn a_user_who_keeps_two_periods_is_served() {
    for rates in [["10/2s", "15/3s"], ["3/s", "150/m"]] {
        for algorithm in [SlidingWindow, FixedWindow, TokenBucket] {
            let rules = rates.map(|rate| definition((algorithm, rate)));
            let granted = Deciders::new().granted(&rules, 400, Nanos::from_millis(600));
            assert_eq!(granted, [400; 3], "{algorithm:?}, {rates:?}");
        }
    }
}

#[test]
fn a_rolling_deploy_grants_no_more_than_the_larger_bucket() {
    let rules = ["120/m", "60/m", "60/m"].map(|rate| definition((TokenBucket, rate)));
    let granted = Deciders::new().granted(&rules, 6000, Nanos::from_millis(20));
    assert!(granted.iter().all(|granted| (230..=360).contains(granted)), "{granted:?}");
}

#[test]
fn a_reset_ends_the_usage_under_all_windows() {
    let rules = [(FixedWindow, "20/d"), (TokenBucket, "20/d")].map(definition);
    let deciders = &mut Deciders::new();
    deciders.granted(&rules, 30, Nanos::from_millis(1));

    let limit = LimitRef::Inline(&rules[0]);
    deciders.single.reset(limit, "k", deciders.now()).unwrap();
    deciders.redis.send_under(0, limit, StoreOp::Reset, 0);
    deciders.redis.deliver_all(0);
    deciders.in_memcached(&check(&rules[0], 0), StoreOp::Reset);

    assert_eq!(deciders.check(&rules[1], 20).map(|decision| decision.allowed), [true; 3]);
}

#[test]
fn a_charge_after_a_lower_rate_postpones_no_lapse() {
    let [old, new] = ["600/4s", "60/h"].map(|rate| definition((TokenBucket, rate)));
    let deciders = &mut Deciders::new();
    deciders.check(&old, 600);

    let limit = LimitRef::Inline(&new);
    deciders.single.charge(limit, "k", 10, deciders.now()).unwrap();
    deciders.redis.send_under(0, limit, StoreOp::Charge, 10);
    deciders.redis.deliver_all(0);
    deciders.in_memcached(&check(&new, 10), StoreOp::Charge);

    deciders.redis.pass(Nanos::from_millis(1500));
    assert_eq!(deciders.check(&new, 1).map(|decision| decision.retry_after.as_secs_ceil()), [3; 3]);
    deciders.redis.pass(Nanos::from_secs(4));
    assert_eq!(deciders.check(&new, 1).map(|decision| decision.remaining), [49; 3]);
}

#[test]
fn a_lower_rate_keeps_the_earlier_refill() {
    for (new, left) in [("300/h", 139), ("600/h", 439)] {
        let [old, new] = ["1200/m", new].map(|rate| definition((TokenBucket, rate)));
        let deciders = &mut Deciders::new();
        deciders.check(&old, 400);

        deciders.redis.pass(Nanos::from_millis(12_020));
        assert_eq!(deciders.check(&new, 1).map(|decision| decision.remaining), [left; 3]);
    }
}

#[test]
fn a_bucket_after_a_long_window_denies_for_one_period_at_most() {
    let [window, bucket] = [(FixedWindow, "1000/d"), (TokenBucket, "5/s")].map(definition);

    for (was_bucket_first, is_window_retried) in [(false, false), (false, true), (true, false), (true, true)] {
        let deciders = &mut Deciders::new();
        if was_bucket_first {
            deciders.check(&bucket, 1);
        }
        assert_eq!(deciders.check(&window, 999).map(|decision| decision.allowed), [true; 3]);

        for _ in 0..4 {
            assert_eq!(deciders.check(&bucket, 1).map(|decision| decision.retry_after.as_secs_ceil()), [1; 3]);
            if is_window_retried {
                deciders.check(&window, 2);
            }
            deciders.redis.pass(Nanos::from_millis(300));
        }

        let allowed = deciders.check(&bucket, 5).map(|decision| decision.allowed);
        assert_eq!(allowed, [true; 3], "{was_bucket_first}, {is_window_retried}");
    }
}
