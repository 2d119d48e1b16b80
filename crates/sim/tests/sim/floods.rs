//! A node denies a flood of a used-up key by itself. Redis, as the central limiter, must agree with each denial.

use spillgate_core::decision::Reason;
use spillgate_core::internals::store::Load;
use spillgate_core::internals::store::StoreOp::{Charge, Check, Refund, Reset};
use spillgate_core::limit::{Algorithm, RuleSpec};
use spillgate_core::time::Nanos;
use spillgate_sim::random::{Purpose, Random};

use crate::redis_nodes::{NODES, Nodes};

const CAPACITY: u64 = 10_000;

fn used_up(algorithm: Algorithm) -> Nodes {
    let mut nodes = Nodes::start(algorithm);
    nodes.command_time = Nanos(1000);
    nodes.request(0, Charge, CAPACITY);
    (0..NODES).for_each(|node| _ = nodes.request(node, Check, 1));
    nodes
}

/// How many of 2000 checks at the first node go to Redis.
fn sent(nodes: &mut Nodes, load: Load) -> usize {
    (0..2000).filter(|_| nodes.send_or_deny(0, 1, load).is_none()).count()
}

#[test]
fn only_a_flood_at_a_busy_redis_is_denied_by_the_node() {
    for algorithm in Algorithm::ALL {
        let nodes = &mut used_up(algorithm);
        assert_eq!([Load::Light, Load::Queued, Load::Full].map(|load| sent(nodes, load)), [2000, 500, 0]);

        nodes.pass(Nanos::from_millis(100));
        assert_eq!(sent(nodes, Load::Queued), 25);
    }
}

#[test]
fn a_flood_gets_a_refund_of_its_own_node_at_once_and_any_reset_within_a_second() {
    for algorithm in Algorithm::ALL {
        let nodes = &mut used_up(algorithm);
        assert_eq!(sent(nodes, Load::Queued), 500);
        nodes.request(0, Refund, 7);
        assert_eq!(sent(nodes, Load::Full), 7, "{algorithm:?}");

        nodes.deliver_all(0);
        nodes.request(1, Reset, 0);
        nodes.pass(Nanos::SECOND);
        assert_eq!(sent(nodes, Load::Queued), 2000, "{algorithm:?}");
    }
}

#[test]
fn an_old_count_of_the_node_hides_no_reset_when_futile_checks_have_no_room() {
    let nodes = &mut used_up(Algorithm::FixedWindow);
    assert_eq!(sent(nodes, Load::Queued), 500);
    nodes.deliver_all(0);
    nodes.request(1, Reset, 0);
    nodes.pass(Nanos::from_millis(1100));

    assert_eq!(sent(nodes, Load::Full), 1);
    nodes.deliver_all(0);
    assert_eq!(sent(nodes, Load::Full), 2000);
}

#[test]
fn a_flood_of_peeks_stays_at_the_node_only_for_a_key_in_debt() {
    let nodes = &mut used_up(Algorithm::FixedWindow);
    let peeks_sent = |nodes: &mut Nodes| (0..100).filter(|_| nodes.send_or_deny(0, 0, Load::Full).is_none()).count();
    assert_eq!(peeks_sent(nodes), 100);

    nodes.deliver_all(0);
    nodes.request(0, Charge, 1);
    assert_eq!(peeks_sent(nodes), 4);
}

#[test]
fn a_full_redis_gets_only_a_sample_of_a_key_that_the_node_knows_as_used_up() {
    for algorithm in Algorithm::ALL {
        let nodes = &mut used_up(algorithm);
        nodes.pass(Nanos::from_secs(60));
        assert_eq!(sent(nodes, Load::Full), 4, "{algorithm:?}");
    }
}

#[test]
fn random_floods_get_only_the_denials_of_one_central_limiter() {
    spillgate_seeds::run(0..120, |seed| {
        let random = &mut Random::new(seed, Purpose::Clients);
        let algorithm = Algorithm::ALL[seed as usize % Algorithm::ALL.len()];
        let is_slow = algorithm == Algorithm::CalendarWindow || random.happens(0.3);
        let mut spec = RuleSpec::new(algorithm, if is_slow { "40/m" } else { "40/s" }.parse().unwrap());
        spec.max_delay = (algorithm == Algorithm::LeakyBucket).then_some(Nanos::from_millis(510));
        let nodes = &mut Nodes::with_rule(&spec);
        nodes.command_time = Nanos::ZERO;

        let mut denials = 0;
        for _ in 0..1500 {
            let node = random.below(NODES as u64) as usize;
            let cost = random.between(1, 9);
            match random.below(100) {
                0 => {
                    (0..NODES).for_each(|node| _ = nodes.deliver_all(node));
                    nodes.pass(Nanos::from_millis(random.below(700)));
                }
                1..=20 => nodes.run_commands(node),
                21..=58 => _ = nodes.deliver_reply(node),
                _ => {
                    let Some(denial) = nodes.send_or_deny(node, cost, Load::Full) else { continue };
                    assert_eq!((denial.allowed, denial.reason), (false, Some(Reason::OverLimit)));
                    assert!(!nodes.would_grant(node, cost), "{denial:?}");
                    denials += 1;
                }
            }
        }
        assert!(denials > 10, "only {denials} denials were compared");
    });
}

#[test]
fn random_floods_of_counts_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..120, |seed| {
        let random = &mut Random::new(seed, Purpose::Clients);
        let nodes = &mut used_up(Algorithm::ALL[seed as usize % Algorithm::ALL.len()]);

        let mut central = CAPACITY;
        for _ in 0..200 {
            let node = random.below(NODES as u64) as usize;
            match random.below(8) {
                0 => nodes.send_reports(node),
                1 | 2 => nodes.run_command(node),
                3 | 4 => _ = nodes.deliver_reply(node),
                kind => {
                    let cost = random.between(1, 9);
                    match nodes.send_or_deny(node, cost, if kind == 5 { Load::Light } else { Load::Full }) {
                        Some(denial) => nodes.count_denial(node, &denial),
                        None => nodes.send(node, Charge, cost),
                    }
                    central += cost;
                }
            }
        }

        assert_eq!(nodes.recover(), central);
        let paths = nodes.redis.paths();
        assert!(paths.usual > 0 && paths.recovery > 0, "{paths:?}");
    });
}
