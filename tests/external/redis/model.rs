//! Sends the same random calls to a real Redis and to the model that the simulator uses. Their replies must be equal.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::store::{Agreement, Compare, Decider, Episode, Heartbeat, StoreOp, StoreQuery};
use spillgate_core::limit::{Algorithm, Limit, Limits, PlanSpec, RuleSpec};
use spillgate_core::node::{Node, NodeConfig};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;
use spillgate_harness::redis_server::Redis;
use spillgate_redis::{Call, Caller, Model, Script, replies};

use crate::seeds;

const CALLS: usize = 400;
const KEYS: [&str; 2] = ["k", "{k} %\"\\\u{0}é"];

/// A node that makes queries. It has a limit for each algorithm, with a plan that has a count of its own.
pub(super) fn node(name: &str) -> Node {
    let limit = |algorithm: Algorithm| {
        let mut limit =
            Limit::new(algorithm.as_str(), RuleSpec::new(algorithm, "100/h".parse().unwrap()), &[]).unwrap();
        limit.add_plan(&PlanSpec { name: "long".into(), rate: "500/d".parse().ok(), ..PlanSpec::default() }).unwrap();
        limit
    };
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let replica = ReplicaId { node: name.into(), incarnation: 1 };
    let config = NodeConfig { replica, hash_key: [1; 16], max_keys: 1000, shards_max: 1, clustered: false, pace };
    Node::new(config, Limits::new(Algorithm::ALL.map(limit)).unwrap())
}

/// A query of `node`, with random requests to compare and to catch up.
pub(super) fn random_query(node: &Node, key: &str, chance: &mut StdRng, now: Now) -> StoreQuery {
    let lease = StoreOp::RefundLease { part: 0, granted: now.wall_millis() - chance.random_range(0..100) };
    let ops = [StoreOp::Check, StoreOp::Check, StoreOp::Try, StoreOp::Charge, StoreOp::Refund, lease, StoreOp::Reset];
    let limit = LimitRef::Named(Algorithm::ALL.choose(chance).unwrap().as_str());
    let (limit, cost) = (limit.or_plan(chance.random_bool(0.2).then_some("long")), chance.random_range(0..60));
    let episode = Episode {
        server: chance.random_range(0..4),
        is_catching_up: chance.random_bool(0.3),
        cluster: chance.random_range(1..3) * 1000,
        outage: Nanos(now.wall * u64::from(chance.random_bool(0.1))),
        ..Episode::default()
    };
    let (check, op) = (Check { limit, key, cost, priority: "normal" }, *ops.choose(chance).unwrap());
    let mut query = node.limiter().store_query(&check, op, episode, now).unwrap().unwrap();
    let compares = [Compare::Never, Compare::IfMissing, Compare::Raise, Compare::Restore, Compare::Replace];
    query.compare = *compares.choose(chance).unwrap();
    query.agreement = *[Agreement::Never, Agreement::Later, Agreement::Now].choose(chance).unwrap();
    query.owed = if chance.random_bool(0.3) { chance.random_range(-30..30) } else { 0 };
    query.least = if chance.random_bool(0.1) { chance.random_range(0..120) } else { 0 };
    query.reset = if chance.random_bool(0.05) { now.wall_millis() } else { 0 };
    query
}

/// Runs a call in Redis, and then in the model at the same time. Returns the reply and that time.
async fn run_in_both(redis: &Redis, model: &mut Model, call: &Call) -> (Vec<String>, u64) {
    let mut command = redis::cmd("EVAL");
    command.arg(call.script.text()).arg(call.keys.len() + call.optional_keys.len());
    command.arg(&call.keys).arg(&call.optional_keys).arg(&call.arguments);
    let real: Vec<String> = redis.try_ask(&command).await.unwrap();
    let micros = match call.script {
        Script::Presence => redis.ask::<String>(&["HGET", &call.keys[0], "(made)"]).await,
        _ => real[0].split(',').next().unwrap().to_owned(),
    };
    let wall = micros.rsplit(' ').next().unwrap().parse::<u64>().unwrap() * 1000;
    let modelled = model.run(call, wall).unwrap();
    if call.script == Script::Presence {
        // Redis lists the other nodes in any order
        let others = |words: &[String]| BTreeSet::from_iter(words[5..].chunks(3).map(<[_]>::to_vec));
        assert_eq!((&modelled[..5], others(&modelled)), (&real[..5], others(&real)), "{call:?}");
    } else {
        assert_eq!(modelled, real, "{call:?}");
    }
    (real, wall)
}

/// Both must have the same keys, which expire at the same time. A key that is about to expire may be gone in one of them.
async fn compare_keys(redis: &Redis, model: &Model) {
    let (real, expiries) = (redis.ask::<BTreeSet<String>>(&["KEYS", "*"]).await, model.expiries());
    assert!(real.iter().all(|key| expiries.contains_key(key)), "{real:?} {expiries:?}");
    for (key, expires) in expiries {
        let script = "return { redis.call('TIME')[1], redis.call('TTL', KEYS[1]) }";
        let (second, life): (u64, i64) = redis.ask(&["EVAL", script, "1", &key]).await;
        let modelled = (expires / Nanos::SECOND.0).saturating_sub(second);
        assert!(modelled.abs_diff(life.max(0).unsigned_abs()) <= 2, "{key} lives for {life} s, not {modelled}");
    }
}

#[test]
fn random_calls_get_the_same_replies_from_the_model_as_from_redis() {
    seeds::run(2, 0..4, async |seed| {
        let (redis, mut model, mut chance) =
            (Redis::start().await, Model::new(Nanos::ZERO), StdRng::seed_from_u64(seed));
        let nodes = ["a", "b", "c"].map(node);
        let mut wall = Nanos::from_secs(redis.ask::<(u64, u64)>(&["TIME"]).await.0).0;
        for step in 0..CALLS {
            let (node, key) = (nodes.choose(&mut chance).unwrap(), *KEYS.choose(&mut chance).unwrap());
            let (replica, is_fallback) = (node.replica().clone(), chance.random_bool(0.2));
            let caller = Caller { cluster: "test".to_owned(), replica, is_fallback };
            let now = Now { at: Instant::after_start(Nanos::from_millis(step as u64)), wall };
            let count = *[0, 1, 1, 1, 1, 3].choose(&mut chance).unwrap();
            let mut queries = Vec::from_iter((0..count).map(|_| random_query(node, key, &mut chance, now)));
            // a batch has only checks, and the first one for a key reports all that is owed
            for query in queries.iter_mut().filter(|query| count > 1 && query.op != StoreOp::Try) {
                query.op = StoreOp::Check;
            }
            queries.iter_mut().skip(1).for_each(|query| query.owed = 0);
            let heartbeat =
                Heartbeat { decider: Decider::Store, last: Nanos::ZERO, has_evicted: chance.random_bool(0.1) };
            let mut call =
                if count == 0 { caller.heartbeat(heartbeat) } else { caller.call(vec![key; count], &queries) };
            if count > 0 && chance.random_bool(0.2) {
                call.append(call.clone());
            }

            let words;
            (words, wall) = run_in_both(&redis, &mut model, &call).await;
            for (query, reply) in queries.iter().zip(replies(&queries, &words[..1]).unwrap_or_default()) {
                node.limiter().note_counted(query, &reply, now);
            }
        }
        compare_keys(&redis, &model).await;
        assert!(model.paths().usual > 0 && model.paths().recovery > 0, "{:?}", model.paths());
    });
}
