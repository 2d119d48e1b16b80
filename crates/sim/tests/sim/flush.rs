//! Redis loses its keys while the connections stay open. Nodes without peers must restore each token once.

use spillgate_core::internals::store::StoreOp::{Charge, Refund};
use spillgate_core::limit::Algorithm;
use spillgate_core::time::Nanos;
use spillgate_sim::random::{Purpose, Random};

use crate::redis_nodes::{NODES, Nodes};

/// Runs `events` under each algorithm. Redis must have `used` tokens once all nodes have reported.
#[track_caller]
fn assert_used_after(used: u64, events: impl Fn(&mut Nodes)) {
    for algorithm in Algorithm::ALL {
        let mut nodes = Nodes::start(algorithm);
        events(&mut nodes);
        assert_eq!(nodes.recover(), used, "{algorithm:?}");
    }
}

#[test]
fn a_total_counts_once_when_a_second_without_heartbeats_follows_a_flush() {
    assert_used_after(460, |nodes| {
        nodes.request(0, Charge, 10);
        nodes.redis.lose_all();
        nodes.request(0, Charge, 450);
        nodes.send_heartbeat(1);
        nodes.deliver_all(1);
        nodes.pass(Nanos::from_secs(2));
    });
}

#[test]
fn a_charge_in_flight_counts_once_when_a_heartbeat_shows_a_flush() {
    assert_used_after(460, |nodes| {
        nodes.request(0, Charge, 10);
        nodes.redis.lose_all();
        nodes.send_heartbeat(0);
        nodes.send(0, Charge, 450);
        nodes.run_commands(0);
        nodes.deliver_reply(0);
        nodes.send_reports(0);
    });
}

#[test]
fn a_flush_does_not_undo_another_nodes_refund() {
    assert_used_after(20, |nodes| {
        nodes.request(1, Charge, 450);
        nodes.request(2, Refund, 450);
        nodes.redis.lose_all();
        nodes.request(0, Charge, 10);
        nodes.request(1, Charge, 10);
    });
}

#[test]
fn a_node_that_first_sees_a_key_after_a_flush_erases_no_usage() {
    for cost in [0, 300] {
        assert_used_after(450 + cost, |nodes| {
            nodes.request(0, Charge, 450);
            nodes.redis.lose_all();
            nodes.request(1, Charge, cost);
        });
    }
}

#[test]
fn a_receipt_is_not_repeated_on_top_of_a_restored_total() {
    assert_used_after(31, |nodes| {
        let lost = nodes.now.wall + 1;
        nodes.request(0, Charge, 10);
        nodes.request(1, Charge, 20);
        nodes.recover();
        nodes.redis.lose_since(lost);
        nodes.request(1, Charge, 1);
    });
}

#[test]
fn a_clock_that_is_put_back_does_not_look_like_a_flush() {
    assert_used_after(30, |nodes| {
        nodes.request(0, Charge, 10);
        nodes.redis_lag = Nanos::from_secs(20);
        nodes.request(1, Charge, 10);
        nodes.request(1, Charge, 10);
    });
}

/// Sends random requests, and delivers some of the messages. Returns what a central limiter would count of them.
fn send_traffic(nodes: &mut Nodes, random: &mut Random) -> u64 {
    let mut used = 0;
    for _ in 0..random.below(60) {
        let node = random.below(NODES as u64) as usize;
        match random.below(12) {
            0 | 1 => {
                let cost = random.below(4) * 30;
                nodes.send(node, Charge, cost);
                used += cost;
            }
            2 => {
                // a refund must not overtake its charge
                (0..NODES).for_each(|node| nodes.run_commands(node));
                let cost = used.min(random.between(1, 200));
                nodes.send(node, Refund, cost);
                used -= cost;
            }
            3 => nodes.send_heartbeat(node),
            4 => nodes.send_reports(node),
            5 => nodes.pass(Nanos::from_millis(random.below(1500))),
            6..=8 => nodes.run_command(node),
            _ => _ = nodes.deliver_reply(node),
        }
    }
    (0..NODES).for_each(|node| nodes.run_commands(node));
    used
}

/// Only the requests whose replies are in flight at the flush may be lost.
#[test]
fn random_requests_around_a_flush_leave_the_tokens_of_one_central_limiter() {
    spillgate_seeds::run(0..600, |seed| {
        let random = &mut Random::new(seed, Purpose::Clients);
        let algorithm = Algorithm::ALL[seed as usize % Algorithm::ALL.len()];
        let nodes = &mut Nodes::start(algorithm);
        let before = send_traffic(nodes, random);
        if random.happens(0.7) {
            (0..NODES).for_each(|node| _ = nodes.deliver_all(node));
        }
        let least = before.saturating_sub(nodes.unconfirmed(Charge));
        let most = before + nodes.unconfirmed(Refund);

        nodes.redis.lose_all();
        let after = send_traffic(nodes, random);

        let used = nodes.recover();
        // a total lacks the refill while its reply is in flight, and that fraction of a token is rounded up
        let rounding = u64::from(!algorithm.windowed());
        let expected = least + after..=most + after + rounding;
        assert!(expected.contains(&used), "{used} tokens are used, not {expected:?}");
    });
}
