//! Tests of nodes that come back after the others have ended their run, and of those that never do.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::escrow::share::WHOLE;
use spillgate_core::limit::{Accuracy, Algorithm};

use crate::network::{Cluster, FORGET, MS, SECOND, limit, limits};

/// Three nodes on four machines.
fn three_nodes(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(4, limits(limit(Algorithm::TokenBucket, "100/s", Accuracy::Strict)));
    (cluster.incarnations, cluster.random.0, cluster.delay) = (1000, seed, (MS, 5 * MS));
    cluster.start_all(&vec![Default::default(); 3]);
    cluster
}

/// Asserts that the nodes have the whole limit, that each can use all of it, and that each has one link to each other.
fn assert_complete(cluster: &mut Cluster) {
    cluster.settle();
    let share = |i| cluster.node(i).audit().slice(LimitRef::Named("api"), "unused", cluster.present(i)).unwrap().share;
    assert_eq!(cluster.up().into_iter().map(share).sum::<u32>(), WHOLE);
    for i in cluster.up() {
        assert_eq!(cluster.node(i).peers(cluster.present(i).at).len() + 1, cluster.up().len(), "node {i}");
        assert!(cluster.request(i, "k", 99, 3 * SECOND).allowed, "node {i}");
    }
}

/// Replaces the process of node 2 by one with an earlier incarnation.
fn restart_in_the_past(cluster: &mut Cluster) {
    cluster.crash(2);
    // as in the daemon, no message of a process arrives once its successor is up
    [0, 1, 3].into_iter().for_each(|other| cluster.lose(2, other));
    cluster.incarnations -= 100;
    cluster.start(2);
}

#[test]
fn random_restarts_with_a_clock_that_was_set_back_give_the_node_its_share() {
    spillgate_seeds::run(0..20, |seed| {
        let mut cluster = three_nodes(seed);
        for _ in 0..3 {
            restart_in_the_past(&mut cluster);
            assert_complete(&mut cluster);
        }
        cluster.start(3);
        assert_complete(&mut cluster);
        cluster.run(2 * FORGET);
        assert_complete(&mut cluster);
    });
}

#[test]
fn a_node_restarted_with_an_earlier_clock_rejoins_even_if_peers_learn_of_it_indirectly() {
    for seed in 0..20 {
        let mut cluster = three_nodes(seed);
        for other in [1, 3] {
            cluster.cut(other, 2);
            cluster.cut(2, other);
        }
        restart_in_the_past(&mut cluster);
        cluster.run(seed * 5 * MS);
        cluster.start(3);
        cluster.run(seed * 100 * MS);
        cluster.heal();
        // nodes wait for a second for tokens from the process that has crashed
        cluster.run(SECOND);
        assert_complete(&mut cluster);
        cluster.run(2 * FORGET);
        assert_complete(&mut cluster);
    }
}

#[test]
fn a_process_can_rejoin_any_number_of_times() {
    let mut cluster = three_nodes(1);
    for _ in 0..300 {
        cluster.pause(2, FORGET + 100 * MS);
        cluster.run(FORGET + 100 * MS);
        cluster.settle();
    }
    cluster.start(3);
    assert_complete(&mut cluster);
}

#[test]
fn member_lists_for_a_forgotten_node_do_not_pile_up() {
    let resent_after = |restarts| {
        let mut cluster = three_nodes(1);
        let gone = cluster.node(2).replica().clone();
        cluster.crash(2);
        cluster.run(FORGET + SECOND);
        for _ in 0..restarts {
            cluster.leave(1);
            cluster.run(50 * MS);
            cluster.start(1);
            cluster.settle();
        }
        // a new connection receives all messages that the node has kept
        cluster.call(0, |node, now, output| {
            node.peer_up(&gone, now, output);
            output.messages.iter().filter(|(to, _)| *to == gone).count()
        })
    };
    let (few, many) = (resent_after(1), resent_after(20));
    assert!(many <= few + 1, "{many} messages after 20 restarts, {few} after one");
}

#[test]
fn a_forgotten_node_does_not_reappear_when_the_list_drops_its_run() {
    let mut cluster = three_nodes(1);
    cluster.crash(1);
    cluster.crash(2);
    cluster.run(FORGET + SECOND);
    // skips the ticks of a day
    cluster.pause(0, 86_400 * SECOND);
    cluster.run(86_401 * SECOND);
    cluster.start(3);
    assert_complete(&mut cluster);
    assert!(cluster.node(0).audit().members().0.run("n1").is_none());
}
