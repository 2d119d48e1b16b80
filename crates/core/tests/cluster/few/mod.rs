//! Tests of small clusters: what their clients are granted, and which `remaining` they see.

mod dead_node;
mod early_end;
mod lower_rates;
mod retry;
mod store;

use spillgate_core::decision::{Check, CheckError, LimitRef};
use spillgate_core::internals::escrow::share::WHOLE;
use spillgate_core::limit::{Accuracy, Algorithm, Limits};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;

use crate::network::{self, Stepwise};

const NAMES: usize = Stepwise::NAMES;

/// A limit of `tokens`, none of which comes back during a test.
fn limits(algorithm: Algorithm, tokens: u64) -> Limits {
    network::limits(network::limit(algorithm, &format!("{tokens}/365d"), Accuracy::default()))
}

#[test]
fn a_request_that_is_denied_while_the_node_starts_costs_no_token() {
    let mut cluster = Stepwise::new(1, &limits(Algorithm::TokenBucket, 100));
    assert!(!cluster.take(0, 1).allowed);
    cluster.meet();
    assert!(cluster.take(0, 100).allowed);
}

/// All requests reach one node, which borrows tokens from its peers and returns them while it is idle.
#[test]
fn an_idle_node_that_crashes_loses_only_its_share_of_the_tokens_left() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Stepwise::formed(3, &limits(algorithm, 100));
        assert_eq!(cluster.drain(&[0], 40), 40);
        cluster.pass(Nanos::SECOND);
        cluster.crash(0);
        let left = cluster.drain(&[1, 2], 100);
        assert!((36..=60).contains(&left), "{algorithm:?}: {left} of 60");
    }
}

/// After a burst, the node receives requests until it crashes.
#[test]
fn a_busy_node_that_crashes_loses_little_of_a_long_quota() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Stepwise::formed(3, &limits(algorithm, 3000));
        assert_eq!(cluster.drain(&[0], 1200), 1200);
        for _ in 0..50 {
            assert!(cluster.take(0, 1).allowed);
            cluster.pass(Nanos::from_millis(100));
        }
        cluster.crash(0);
        let left = cluster.drain(&[1, 2], 3000);
        assert!((1100..=1750).contains(&left), "{algorithm:?}: {left} of 1750");
    }
}

/// The pause is longer than `forget_after`, so the other nodes have taken over its share.
#[test]
fn a_paused_node_does_not_grant_the_share_that_others_have_taken_over() {
    let mut cluster = Stepwise::formed(3, &limits(Algorithm::TokenBucket, 100));
    let paused = cluster.network.machines[2].node.take();
    cluster.pass(Stepwise::FORGET.plus(Nanos::SECOND));
    assert!(cluster.drain(&[0, 1], 60) == 60);
    cluster.network.machines[2].node = paused;
    // before the node's first tick after the pause, and after it
    let more = cluster.drain(&[2], 100);
    cluster.pass(Nanos::SECOND);
    let more = more + cluster.drain(&[2, 0, 1], 100);
    assert!(more <= 40, "{more} of 40");
}

#[test]
fn a_removed_limit_is_unknown_even_if_its_key_is_in_the_table() {
    let mut cluster = Stepwise::formed(1, &limits(Algorithm::TokenBucket, 100));
    assert!(cluster.take(0, 10).allowed);
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };
    cluster.call(0, |node, now, _| {
        node.set_limits(Limits::default(), now);
        assert_eq!(node.check(&check, now, Attempt::First), Err(CheckError::UnknownLimit("api".to_owned())));
        node.set_limits(limits(Algorithm::TokenBucket, 100), now);
        assert_eq!(node.check(&check, now, Attempt::First).unwrap().remaining, 89);
    });
}

/// No token is lost, whichever node held most of them.
#[test]
fn nodes_that_leave_one_by_one_pass_on_all_their_tokens() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Stepwise::formed(3, &limits(algorithm, 100));
        assert_eq!(cluster.drain(&[0], 30) + cluster.drain(&[1], 30), 60);
        cluster.leave(0);
        cluster.leave(1);
        assert_eq!(cluster.drain(&[2], 100), 40, "{algorithm:?}");
    }
}

#[test]
fn all_nodes_report_the_same_remaining_tokens() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Stepwise::formed(3, &limits(algorithm, 1000));
        for (i, tokens) in
            [0, 1, 2, 0, 2, 1, 1, 0, 2].into_iter().cycle().zip([20, 45, 15, 10, 30].into_iter().cycle()).take(30)
        {
            assert_eq!(cluster.drain(&[i], tokens), tokens);
            cluster.pass(Nanos::from_millis(30 * tokens));
        }
        cluster.pass(Nanos::from_secs(2));
        let reported: Vec<u64> = (0..3).map(|i| cluster.remaining(i)).collect();
        assert_eq!(reported, [280; 3], "{algorithm:?}");
    }
}

/// A client behind a load balancer sends five requests, each to the next node.
#[test]
fn the_last_token_is_granted_even_if_each_node_has_a_part_of_it() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Stepwise::formed(3, &limits(algorithm, 5));
        for i in [0, 1, 2, 0, 1] {
            assert!(cluster.take(i, 1).allowed, "{algorithm:?}");
            cluster.pass(Nanos::from_millis(50));
        }
        assert!(!cluster.take(2, 1).allowed, "{algorithm:?}");
    }
}

#[test]
fn all_nodes_report_the_same_remaining_tokens_after_others_join_and_leave() {
    for algorithm in Algorithm::ALL {
        let limits = limits(algorithm, 1000);
        let mut cluster = Stepwise::formed(3, &limits);
        let mut left = 1000;
        let mut check_remaining = |cluster: &mut Stepwise, what: &str| {
            cluster.pass(Nanos::SECOND);
            for i in cluster.network.up() {
                assert_eq!(cluster.remaining(i), left, "{algorithm:?}, {what}, at {i}");
                assert_eq!(cluster.drain(&[i], 20), 20);
                left -= 20;
                cluster.pass(Nanos::SECOND);
            }
        };
        check_remaining(&mut cluster, "at first");
        for _ in 0..3 {
            cluster.join(&limits);
            check_remaining(&mut cluster, "after a node has joined");
        }
        for i in 0..4 {
            cluster.leave(i);
            check_remaining(&mut cluster, "after a node has left");
        }
    }
}

/// The others join while the first still waits for its share.
#[test]
fn nodes_that_join_in_quick_succession_cost_no_token() {
    for algorithm in Algorithm::ALL {
        for spent in [0, 20] {
            let limits = limits(algorithm, 200);
            let mut cluster = Stepwise::formed(3, &limits);
            assert_eq!(cluster.drain(&[0], spent), spent);
            for new in 3..6 {
                cluster.boot(&limits);
                for peer in 0..new {
                    cluster.introduce(new, peer);
                    cluster.introduce(peer, new);
                }
            }
            for new in 3..6 {
                cluster.call(new, |node, now, output| node.set_discovering(false, now, output));
            }
            assert_eq!(spent + cluster.drain(&[0, 1, 2, 3, 4, 5], 300), 200, "{algorithm:?}");
        }
    }
}

#[test]
fn a_rolling_restart_neither_loses_nor_adds_tokens() {
    for algorithm in Algorithm::ALL {
        let limits = limits(algorithm, 1000);
        let mut cluster = Stepwise::formed(NAMES, &limits);
        let mut left = 1000;
        for i in 0..NAMES {
            // node `i + 1` has not been restarted yet, except in the last round
            assert_eq!(cluster.drain(&[i + 1], 50), 50);
            cluster.pass(Nanos::SECOND);
            cluster.leave(i);
            cluster.join(&limits);
            left -= 50;
            cluster.pass(Nanos::SECOND);
            for i in i + 1..cluster.started {
                assert_eq!(cluster.remaining(i), left, "{algorithm:?} at {i}");
            }
        }
        let all: Vec<usize> = (NAMES..2 * NAMES).collect();
        assert_eq!(cluster.drain(&all, 1000), left, "{algorithm:?}");
    }
}

/// Node 1 learns from node 2 that node 0 leaves, before the tokens of node 0 arrive.
#[test]
fn tokens_of_a_leaving_node_count_even_if_they_arrive_late() {
    for algorithm in Algorithm::ALL {
        let mut cluster = Stepwise::formed(3, &limits(algorithm, 300));
        cluster.network.hold(0, 1);
        cluster.call(0, |node, now, output| node.leave(now, output));
        cluster.pass(Nanos::from_millis(150));
        cluster.network.heal();
        cluster.pass(Nanos::SECOND);
        cluster.kill(0);
        assert_eq!(cluster.drain(&[1, 2], 400), 300, "{algorithm:?}");
    }
}

/// Messages of different senders arrive in random order, and members change while messages are in transit.
#[test]
fn random_joins_and_leaves_neither_lose_nor_add_tokens() {
    spillgate_seeds::run(1..300, |seed| {
        let limits = limits(Algorithm::ALL[seed as usize % 4], 1000);
        let mut cluster = Stepwise::formed(1 + seed as usize % 3, &limits);
        cluster.dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let (mut left, mut story) = (1000, format!("seed {seed}"));

        for _ in 0..8 {
            let up = cluster.network.up();
            let one = up[cluster.chance(up.len())];
            match cluster.chance(3) {
                0 if cluster.started < NAMES || up.len() < NAMES && !up.contains(&(cluster.started - NAMES)) => {
                    story += &format!(", {} joins", cluster.started);
                    cluster.join_among(&up, &limits);
                }
                1 if up.len() > 1 => {
                    story += &format!(", {one} leaves");
                    cluster.leave_among(&up, one);
                }
                _ => {
                    let cost = 1 + cluster.chance(40) as u64;
                    story += &format!(", {cost} at {one}");
                    left -= cluster.drain(&[one], cost);
                }
            }
        }

        cluster.pass(Nanos::SECOND);
        let up = cluster.network.up();
        let rest = cluster.drain(&up, 2000);
        // rounding may cost the last token
        assert!(rest == left || rest + 1 == left, "{rest} of {left} tokens left: {story}");
    });
}

#[test]
fn idle_nodes_return_to_equal_shares() {
    for algorithm in Algorithm::ALL {
        let limits = limits(algorithm, 200);
        let mut cluster = Stepwise::formed(3, &limits);
        assert_eq!(cluster.drain(&[0], 20), 20);
        for _ in 0..3 {
            cluster.join(&limits);
        }
        for i in 0..6 {
            assert_eq!(cluster.drain(&[i], 10), 10);
        }
        cluster.pass(Nanos::from_secs(3));
        for i in 0..6 {
            let node = cluster.network.node(i);
            let slice = node.audit().slice(LimitRef::Named("api"), "k", cluster.network.present(i)).unwrap();
            assert!(
                (f64::from(slice.share) / f64::from(WHOLE) * 6.0 - 1.0).abs() < 0.01,
                "{algorithm:?} at {i}: {slice:?}"
            );
        }
    }
}

/// They learn the usage from the third node, which has kept running.
#[test]
fn two_nodes_that_restart_after_a_crash_report_the_remaining_tokens() {
    for algorithm in [Algorithm::TokenBucket, Algorithm::LeakyBucket] {
        let limits = limits(algorithm, 100);
        let mut cluster = Stepwise::formed(3, &limits);
        assert_eq!(cluster.drain(&[0], 60), 60);
        cluster.pass(Nanos::from_secs(2));
        cluster.crash(0);
        cluster.crash(1);
        // the next processes have the names of the first two
        cluster.started = NAMES;
        for _ in 0..2 {
            cluster.join(&limits);
        }
        let left = [NAMES, NAMES + 1].map(|i| cluster.take(i, 1).remaining);
        assert!(left.iter().all(|left| (11..40).contains(left)), "{algorithm:?}: {left:?}");
    }
}

/// Node 0 still expects to meet a third node, but node 1 does not.
#[test]
fn nodes_that_start_together_have_the_whole_limit_even_if_one_is_late() {
    for algorithm in Algorithm::ALL {
        let limits = limits(algorithm, 300);
        let mut cluster = Stepwise::new(3, &limits);
        for (one, other) in [(0, 1), (1, 0)] {
            cluster.introduce(one, other);
        }
        cluster.call(1, |node, now, output| node.set_discovering(false, now, output));
        cluster.pass(Nanos::from_millis(100));
        cluster.meet();
        assert_eq!(cluster.drain(&[0, 1, 2], 400), 300, "{algorithm:?}");
    }
}
