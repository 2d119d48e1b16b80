//! Tests with real clusters on loopback. Each node has its own runtime. Stopping the runtime simulates a crash, because
//! no peer is told.

mod churn;
mod intruders;
mod nodes;
mod renewal;

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nodes::{Event, Node, OLD, Setup, replica, until};
use spillgate_core::view::ReplicaId;

use super::{Cluster, ClusterError, Member, MemberState};

fn states(node: &Node) -> Vec<(ReplicaId, MemberState)> {
    node.cluster().members().into_iter().map(|Member { replica, state, .. }| (replica, state)).collect()
}

#[test]
fn three_nodes_meet_and_messages_name_their_sender() {
    let a = Setup::new("a").start();
    let b = Setup::new("b").seed(&a).start();
    // c knows only b, and learns of a from b
    let c = Setup::new("c").seed(&b).start();
    let nodes = [&a, &b, &c];
    for node in nodes {
        for peer in nodes.iter().filter(|peer| peer.id() != node.id()) {
            node.sees(&Event::Up(peer.id(), peer.cluster().advertised_addr()));
        }
    }
    for size in [0, 1, 100_000, Setup::MESSAGE_BYTES_MAX] {
        b.send(&a, vec![size as u8; size]);
        a.sees(&Event::Message(b.id(), vec![size as u8; size]));
    }
    for node in nodes {
        let others: Vec<_> =
            nodes.iter().filter(|peer| peer.id() != node.id()).map(|peer| (peer.id(), MemberState::Alive)).collect();
        assert_eq!(states(node), others);
        assert_eq!(node.inbox.ups(), 2, "{:?}", node.inbox.events());
    }
    a.cluster().send(&replica("nobody", 1), vec![1]);
}

#[test]
fn records_come_to_one_peer_or_all_and_too_large_ones_harm_nothing() {
    let a = Setup::new("a").start();
    let b = Setup::new("b").seed(&a).start();
    let c = Setup::new("c").seed(&a).start();
    a.meets(&b);
    a.meets(&c);
    let largest = vec![7; 4 << 20];
    a.cluster().send_records(None, largest.clone());
    a.cluster().send_records(None, vec![7; (4 << 20) + 1]);
    for node in [&b, &c] {
        node.sees(&Event::Records(a.id(), largest.clone()));
        until("the larger one is refused", || node.inbox.too_long.load(Relaxed) == 1);
    }
    a.cluster().send_records(Some(&b.id()), vec![8]);
    a.send(&c, vec![9]);
    b.sees(&Event::Records(a.id(), vec![8]));
    c.sees(&Event::Message(a.id(), vec![9]));
    assert!(!c.inbox.has(&Event::Records(a.id(), vec![8])));
}

/// All messages share a stream. If a message isn't read to its end, those after it can't be read either, so the
/// connection ends.
#[test]
fn an_oversized_message_is_rejected_and_later_ones_use_a_new_connection() {
    let a = Setup::new("a").start();
    let b = Setup { message_bytes_max: 1000, ..Setup::new("b").seed(&a) }.start();
    a.meets(&b);
    a.send(&b, vec![1; 1000]);
    a.send(&b, vec![2; 1001]);
    let last = vec![3; 1000];
    until("another connection carries messages", || {
        a.send(&b, last.clone());
        b.inbox.has(&Event::Message(a.id(), last.clone()))
    });
    assert!(b.messages().iter().all(|bytes| bytes.len() == 1000));
}

#[test]
fn messages_come_in_their_order_each_once() {
    let a = Setup::new("a").start();
    let b = Setup::new("b").seed(&a).start();
    a.meets(&b);
    // short messages behind long ones
    let messages: Vec<Vec<u8>> = (0..60u8).map(|n| vec![n; if n % 2 == 0 { 100_000 } else { 1 }]).collect();
    messages.iter().for_each(|message| a.send(&b, message.clone()));
    b.sees(&Event::Message(a.id(), vec![59]));
    assert!(b.messages() == messages);
}

#[test]
fn a_message_sent_on_peer_up_arrives_even_if_the_receiver_is_not_ready() {
    let a = Setup { greets: true, ..Setup::new("a") }.start();
    let b = Setup { greets: true, ..Setup::new("b").seed(&a) }.start();
    a.sees(&Event::Message(b.id(), b"hello".to_vec()));
    b.sees(&Event::Message(a.id(), b"hello".to_vec()));
}

#[test]
fn a_node_that_leaves_is_gone_at_once_and_not_dead() {
    let a = Setup::new("a").start();
    let mut b = Setup::new("b").seed(&a).start();
    let c = Setup::new("c").seed(&a).start();
    for (one, other) in [(&a, &b), (&a, &c), (&b, &c)] {
        one.meets(other);
    }
    let left = Event::Left(b.id());
    let leaving = std::time::Instant::now();
    b.leave();
    assert!(leaving.elapsed() < Duration::from_secs(6), "{:?}", leaving.elapsed());
    for node in [&a, &c] {
        node.sees(&left);
        assert!(!node.inbox.has(&Event::Dead(b.id())), "{:?}", node.inbox.events());
        assert!(states(node).contains(&(b.id(), MemberState::Left)), "{:?}", states(node));
    }
    let again = Setup { incarnation: 2, ..Setup::new("b").seed(&a) }.start();
    a.meets(&again);
    assert!(states(&a).contains(&(again.id(), MemberState::Alive)));
}

#[test]
fn a_crash_is_noticed_and_a_new_run_takes_the_place_of_the_old() {
    let mut a = Setup::new("a").start();
    let b = Setup::new("b").seed(&a).start();
    let c = Setup::new("c").seed(&a).start();
    for (one, other) in [(&a, &b), (&a, &c), (&b, &c)] {
        one.meets(other);
    }
    let (old, port) = (a.id(), a.cluster().local_addr());
    a.crash();
    for node in [&b, &c] {
        node.sees(&Event::Dead(old.clone()));
        assert!(states(node).contains(&(old.clone(), MemberState::Dead)), "{:?}", states(node));
    }
    // the node was the seed of the others and has no seed itself, so the others must dial it again
    let again = Setup { incarnation: 2, listen: port, ..Setup::new("a") }.start();
    for node in [&b, &c] {
        node.meets(&again);
        let about_a = node.inbox.events_of("a");
        let up = |id| Event::Up(id, port);
        assert_eq!(about_a, [up(old.clone()), Event::Dead(old.clone()), Event::Lost(old.clone()), up(again.id())]);
        again.send(node, b"new".to_vec());
        node.sees(&Event::Message(again.id(), b"new".to_vec()));
    }
    assert_eq!(again.inbox.ups(), 2);
}

/// So no peer has to wait for a timeout.
#[test]
fn a_new_run_resets_the_connections_of_the_old() {
    // b is not started, so that it has no other reason to close the connection
    let (mut a, b) = (Setup::new("a").start(), Setup::new("b").bind());
    let port = a.cluster().local_addr();
    let Ok(to_old) = b.runtime().block_on(b.cluster().shared.mesh.call(port)) else { panic!("a has refused b") };
    a.crash();
    let _again = Setup { incarnation: 2, listen: port, ..Setup::new("a") }.start();
    until("the connection has ended", || to_old.connection.send_datagram(vec![0; 100].into()).is_err());
    let reason = to_old.connection.close_reason();
    assert!(matches!(reason, Some(quinn::ConnectionError::Reset)), "{reason:?}");
}

#[test]
fn a_crash_is_noticed_in_a_cluster_that_leaves_exchanges_out() {
    let mut first = Setup::new("first").start();
    let others: Vec<Node> = (0..6).map(|n| Setup::new(&format!("n{n}")).seed(&first).start()).collect();
    until("all have met", || others.iter().all(|node| node.cluster().shared.mesh.peers_up() == others.len()));
    let id = first.id();
    first.crash();
    others.iter().for_each(|node| node.sees(&Event::Dead(id.clone())));
    for node in &others {
        until("the silent connection is closed", || node.cluster().shared.mesh.registry.session(&id).is_none());
    }
}

#[test]
fn a_restart_supersedes_the_old_run_before_its_crash_is_detected() {
    let a = Setup::new("a").start();
    let mut b = Setup::new("b").seed(&a).start();
    a.meets(&b);
    let (old, port) = (b.id(), b.cluster().local_addr());
    b.crash();
    let again = Setup { incarnation: 2, listen: port, ..Setup::new("b").seed(&a) }.start();
    a.meets(&again);
    let about_b: Vec<_> = a.inbox.events_of("b").into_iter().filter(|event| !matches!(event, Event::Dead(_))).collect();
    assert_eq!(about_b, [Event::Up(old.clone(), port), Event::Lost(old), Event::Up(again.id(), port)]);
}

#[test]
fn dropping_the_last_handle_ends_the_node_and_frees_the_port() {
    let a = Setup::new("a").start();
    let mut b = Setup::new("b").seed(&a).start();
    a.meets(&b);
    let port = b.cluster().local_addr();
    b.drop_cluster();
    a.sees(&Event::Dead(b.id()));
    until("the port is free", || UdpSocket::bind(port).is_ok());
}

#[test]
fn of_two_connections_dialed_at_once_one_stays() {
    let (a, b) = (Setup::new("a").bind(), Setup::new("b").bind());
    let (to_a, to_b) = (a.cluster().local_addr(), b.cluster().local_addr());
    let (a_mesh, b_mesh) = (a.cluster().shared.mesh.clone(), b.cluster().shared.mesh.clone());
    a.begin();
    b.begin();
    a.runtime().block_on(async { a_mesh.dial(to_b, None) });
    b.runtime().block_on(async { b_mesh.dial(to_a, None) });
    a.meets(&b);
    until("one connection is left", || [&a_mesh, &b_mesh].iter().all(|mesh| mesh.endpoint.open_connections() == 1));
    a.send(&b, b"still".to_vec());
    b.sees(&Event::Message(a.id(), b"still".to_vec()));
    assert_eq!((a.inbox.ups(), b.inbox.ups()), (1, 1));
}

#[test]
fn a_lost_connection_is_no_event_and_comes_back() {
    let a = Setup::new("a").start();
    let b = Setup::new("b").seed(&a).start();
    a.meets(&b);
    let lost = a.cluster().shared.mesh.registry.session(&b.id()).unwrap().connection;
    lost.close(super::connections::close_code::LEFT, b"test");
    until("another connection carries messages", || {
        a.send(&b, b"again".to_vec());
        b.inbox.has(&Event::Message(a.id(), b"again".to_vec()))
    });
    assert_eq!((a.inbox.events_of("b").len(), b.inbox.ups()), (1, 1), "{:?}", a.inbox.events());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2")]
fn a_seed_by_name_may_come_later_and_be_this_node_itself() {
    let reserved = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = reserved.local_addr().unwrap();
    let b = Setup::new("b").seed_at(format!("localhost:{}", port.port())).start();
    drop(reserved);
    // its own address, once as it advertises it, and once in another form
    let (own, around) = (port.to_string(), format!("127.0.0.2:{}", port.port()));
    let setup = Setup::new("a").seed_at(own).seed_at(around.clone()).seed_at("nowhere.invalid:1".into());
    let a = Setup { listen: ([0, 0, 0, 0], port.port()).into(), ..setup }.start();
    assert_eq!(a.cluster().advertised_addr(), port);
    a.meets(&b);
    let around = around.parse().unwrap();
    until("it met itself, and will not try again soon", || {
        a.cluster().shared.mesh.dials.backoff(around) > Duration::from_secs(30)
    });
    assert_eq!(states(&a), [(b.id(), MemberState::Alive)]);
}

#[test]
fn membership_too_large_for_a_datagram_takes_a_stream() {
    // each digest contains five ids of 250 bytes
    let long = |n: u32| format!("{n}-{}", "long".repeat(62));
    let first = Setup::new(&long(0)).start();
    let others: Vec<_> = (1..5).map(|n| Setup::new(&long(n)).seed(&first).start()).collect();
    for node in &others {
        until("everybody is up", || node.inbox.ups() == 4 && first.inbox.ups() == 4);
    }
    let stay = std::time::Instant::now() + Duration::from_secs(2);
    until("two seconds are over", || std::time::Instant::now() > stay);
    for node in &others {
        assert!(!node.inbox.events().iter().any(|event| matches!(event, Event::Dead(_))), "{:?}", node.inbox.events());
    }
}

#[test]
fn nodes_connect_across_one_step_of_secret_rotation_but_not_two() {
    let new = "the-new-secret-of-the-cluster";
    let steps = [OLD.to_owned(), format!("{OLD}\n{new}"), format!("{new}\n{OLD}"), new.to_owned()];
    for pair in steps.windows(2) {
        let a = Setup { secret: pair[0].clone(), ..Setup::new("a") }.start();
        let b = Setup { secret: pair[1].clone(), ..Setup::new("b").seed(&a) }.start();
        a.meets(&b);
    }
    let a = Setup { secret: steps[0].clone(), ..Setup::new("a") }.start();
    let b = Setup { secret: steps[2].clone(), ..Setup::new("b").seed(&a) }.start();
    stay_apart(&a, &b);
}

#[test]
fn nodes_with_different_secrets_or_cluster_names_never_connect() {
    let a = Setup::new("a").start();
    let friend = Setup::new("friend").seed(&a).start();
    a.meets(&friend);
    let stranger = Setup { secret: "another-secret-of-good-length".into(), ..Setup::new("stranger").seed(&a) }.start();
    let neighbour = Setup { name: "neighbour".into(), ..Setup::new("neighbour").seed(&a) }.start();
    stay_apart(&a, &stranger);
    stay_apart(&a, &neighbour);
    assert_eq!(states(&a), [(friend.id(), MemberState::Alive)]);
    assert_eq!((a.inbox.ups(), a.inbox.events_of("friend").len()), (1, 1));
}

/// Asserts that both nodes have dialed and refused each other more than once, and that neither has anything to report.
fn stay_apart(a: &Node, b: &Node) {
    let stats = |node: &Node| node.cluster().shared.mesh.endpoint.stats();
    let to_b = b.cluster().local_addr();
    until("handshakes have failed both ways", || {
        let mesh = a.cluster().shared.mesh.clone();
        a.runtime().block_on(async { mesh.dial(to_b, None) });
        stats(a).outgoing_handshakes >= 2 && stats(b).outgoing_handshakes >= 2
    });
    until("no handshake is under way", || a.cluster().shared.mesh.registry.session_at(to_b).is_none());
    assert!(states(b).is_empty() && b.inbox.events().is_empty(), "{:?} {:?}", states(b), b.inbox.events());
    assert!(!states(a).iter().any(|(replica, _)| *replica == b.id()), "{:?}", states(a));
    b.send(a, vec![1]);
    assert!(a.messages().is_empty());
}

#[test]
fn one_id_used_twice_stays_with_the_process_that_is_up_whichever_clock_is_ahead() {
    for incarnation in [1, 3] {
        let a = Setup::new("a").start();
        let first = Setup { incarnation: 2, ..Setup::new("twin").seed(&a) }.start();
        a.meets(&first);
        // it doesn't know the first process, and learns its address from `a`
        let second = Setup { incarnation, ..Setup::new("twin").seed(&a) }.start();
        let ended = second.ended();
        let address = first.cluster().advertised_addr();
        assert!(matches!(ended, ClusterError::Duplicate { address: at, .. } if at == address), "{ended}");
        assert!(second.cluster().is_refused() && second.inbox.events().is_empty());
        assert!(first.inbox.events_of("twin").is_empty() && !first.cluster().is_refused());
        assert_eq!(states(&a), [(first.id(), MemberState::Alive)]);
        assert_eq!(a.inbox.events(), [Event::Up(first.id(), address)]);
    }
}

/// A node was cut off for a while, and another process was started in its place.
#[test]
fn of_two_processes_with_one_id_the_one_without_peers_stops() {
    let a = Setup::new("a").start();
    let alone = Setup::new("twin").start();
    let newer = Setup { incarnation: 2, ..Setup::new("twin").seed(&a) }.start();
    a.meets(&newer);
    alone.runtime().block_on(async { alone.cluster().shared.mesh.dial(a.cluster().advertised_addr(), None) });
    let ended = alone.ended();
    assert!(matches!(ended, ClusterError::Duplicate { .. }), "{ended}");
    assert_eq!(states(&a), [(newer.id(), MemberState::Alive)]);
}

#[test]
fn a_node_whose_clock_went_back_can_rejoin() {
    let a = Setup::new("a").start();
    let mut b = Setup { incarnation: 9, ..Setup::new("b").seed(&a) }.start();
    a.meets(&b);
    b.crash();
    let again = Setup { incarnation: 3, ..Setup::new("b").seed(&a) }.start();
    a.meets(&again);
    a.sees(&Event::Lost(b.id()));
    assert_eq!(states(&a), [(again.id(), MemberState::Alive)]);
}

#[test]
fn certificates_from_files_join_nodes_by_their_names() {
    let authority = nodes::Authority::new();
    let a = Setup { credentials: Some(authority.issue("a")), ..Setup::new("a") }.start();
    let b = Setup { credentials: Some(authority.issue("b")), ..Setup::new("b").seed(&a) }.start();
    a.meets(&b);
    let other = nodes::Authority::new();
    let stranger = Setup { credentials: Some(other.issue("c")), ..Setup::new("c").seed(&a) }.start();
    stay_apart(&a, &stranger);
}

#[test]
fn bind_reports_a_port_in_use_and_invalid_names() {
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port: SocketAddr = taken.local_addr().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let bind_error = |setup: Setup| runtime.block_on(Cluster::bind(setup.config())).err().unwrap().to_string();
    let error = bind_error(Setup { listen: port, ..Setup::new("a") });
    assert!(error.contains(&port.to_string()), "{error}");
    let error = bind_error(Setup::new("not a name"));
    assert!(error.contains("not a name"), "{error}");
    let error = bind_error(Setup::new(&"n".repeat(256)));
    assert!(error.contains("255"), "{error}");
    let error = bind_error(Setup { name: String::new(), ..Setup::new("a") });
    assert!(error.contains("cluster name"), "{error}");
}
