//! Tests of membership with more nodes than fit into one message.

use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use tokio::time::timeout;

use super::nodes::{DEADLINE, Event, Node, Setup, until};
use crate::{Definitions, MemberState, Queues};

/// A message has room for 221 nodes with ids of 255 bytes.
const DEPARTURES: usize = 240;
/// How many nodes are replaced at the same time.
const PLACES: usize = 6;

fn long_id(number: usize) -> String {
    format!("{number:x>255}")
}

#[track_caller]
fn assert_runs(node: &Node) {
    let stopped = node.cluster().shared.stopped.borrow().clone();
    assert!(stopped.is_none(), "a node has stopped: {stopped:?}");
}

/// Waits until the notice of each node has reached all others. Only membership carries notices.
fn exchange_notices(nodes: &[&Node]) {
    nodes.iter().for_each(|node| node.cluster().set_notice("here".into()));

    for node in nodes {
        for peer in nodes.iter().filter(|peer| peer.id() != node.id()) {
            until("the notice has arrived", || node.inbox.notices.lock().contains_key(&peer.id()));
        }
    }
}

/// Lets one node after the other join and leave. All use one port, which stays reserved by the returned socket.
fn replace_nodes(old: &Node, numbers: Range<usize>) -> UdpSocket {
    let mut listen = SocketAddr::from(([127, 0, 0, 1], 0));
    for number in numbers {
        let mut young = Setup { listen, ..Setup::new(&long_id(number)).seed(old) }.start();
        listen = young.cluster().local_addr();

        until("the old node has taken the young one in", || {
            assert_runs(old);
            assert_runs(&young);
            old.inbox.has(&Event::Up(young.id(), listen))
        });
        young.leave();
    }

    let mut socket = None;
    until("the port is free", || {
        socket = UdpSocket::bind(listen).ok();
        socket.is_some()
    });
    socket.unwrap()
}

#[test]
fn more_nodes_are_replaced_than_fit_into_a_message_and_none_stops() {
    let old = &Setup::new("old").start();
    let each = DEPARTURES / PLACES;
    let departed: Vec<UdpSocket> = std::thread::scope(|scope| {
        let replace = |place| scope.spawn(move || replace_nodes(old, place * each..(place + 1) * each));
        let places = Vec::from_iter((0..PLACES).map(replace));
        places.into_iter().map(|place| place.join().unwrap()).collect()
    });

    let is_gone = |state| matches!(state, MemberState::Left | MemberState::Dead);
    until("all have gone", || old.cluster().members().iter().all(|member| is_gone(member.state)));

    // these two find each other only through the old node
    let a = Setup::new(&long_id(DEPARTURES)).seed(old).start();
    let b = Setup::new(&long_id(DEPARTURES + 1)).seed(old).start();
    a.meets(&b);
    exchange_notices(&[old, &a, &b]);
    [old, &a, &b].into_iter().for_each(assert_runs);

    for young in [&a, &b] {
        let dials = &young.cluster().shared.mesh.dials;
        for address in departed.iter().map(|socket| socket.local_addr().unwrap()) {
            assert!(!dials.is_under_way(address) && dials.last_failure(address).is_none(), "{address} was dialed");
        }
    }
}

/// A connected peer without membership. It sends what a test gives it.
struct Puppet {
    node: Node,
    queues: Queues,
    peer: SocketAddr,
}

impl Puppet {
    fn connect(to: &Node) -> Self {
        let node = Setup::new("puppet").bind();
        let peer = to.cluster().advertised_addr();
        let shared = &node.cluster().shared;
        let queues = shared.waiting.lock().take().unwrap();
        shared.mesh.inbox.set(node.inbox.clone()).ok().unwrap();

        until("the puppet is connected", || {
            node.runtime().block_on(async { shared.mesh.dial(peer, None) });
            shared.mesh.registry.session_at(peer).is_some()
        });
        Self { node, queues, peer }
    }

    /// Sends `message` again and again, until a message arrives that `is_wanted`.
    fn repeat(&mut self, message: &ChitchatMessage, is_wanted: impl Fn(&ChitchatMessage) -> bool) {
        let mesh = &self.node.cluster().shared.mesh;
        let _runtime = self.node.runtime().enter();
        until("the response has arrived", || {
            mesh.send_membership(self.peer, message.serialize_to_vec());

            let next = self.node.runtime().block_on(timeout(DEADLINE, self.queues.membership.recv()));
            let (_, bytes) = next.expect("the peer's membership is silent").unwrap();
            is_wanted(&ChitchatMessage::deserialize(&mut &bytes[..]).unwrap())
        });
    }
}

/// The first message of an exchange, from a peer that still lists these nodes, which have departed from `address`.
fn syn_with_departed(numbers: Range<usize>, address: SocketAddr) -> ChitchatMessage {
    let mut bytes = (numbers.len() as u16).serialize_to_vec();
    for number in numbers {
        ChitchatId::new(long_id(number), 1, address).serialize(&mut bytes);
        [1_u64, 0, 0].iter().for_each(|field| field.serialize(&mut bytes));
    }
    ChitchatMessage::Syn { cluster_id: "test".into(), digest: Deserializable::deserialize(&mut &bytes[..]).unwrap() }
}

#[test]
fn full_lists_of_departed_nodes_stop_no_node_and_are_not_passed_on() {
    let departed = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = departed.local_addr().unwrap();
    let a = Setup::new("a").start();
    let mut puppet = Puppet::connect(&a);

    for first in [0, 220, 440] {
        let id = long_id(first + 100);
        let names_it = |message: &ChitchatMessage| match message {
            ChitchatMessage::SynAck { digest, .. } => format!("{digest:?}").contains(&id),
            _ => false,
        };
        puppet.repeat(&syn_with_departed(first..first + 220, address), names_it);
    }

    // the rules don't fit behind a full list, so they come in a message of their own
    a.cluster().set_definitions(Definitions::new((0..1000).map(|n| (n.to_string(), n.to_string()))));
    puppet.repeat(&syn_with_departed(0..220, address), |message| matches!(message, ChitchatMessage::Ack { .. }));
    assert_eq!(puppet.node.inbox.too_long.load(Relaxed), 0);

    let b = Setup::new("b").seed(&a).start();
    exchange_notices(&[&a, &b]);
    assert_runs(&a);

    let dials = &b.cluster().shared.mesh.dials;
    assert!(!dials.is_under_way(address) && dials.last_failure(address).is_none());
}

#[test]
fn neither_the_id_nor_the_state_of_a_crashed_node_is_passed_on() {
    let a = Setup::new("a").start();
    let mut crashed = Setup::new("crashed").seed(&a).start();
    exchange_notices(&[&a, &crashed]);
    crashed.crash();

    let empty = syn_with_departed(0..0, a.cluster().local_addr());
    Puppet::connect(&a).repeat(&empty, |message| {
        let text = format!("{message:?}");
        matches!(message, ChitchatMessage::SynAck { .. }) && text.contains("here") && !text.contains("crashed")
    });
}

#[test]
fn a_node_that_was_cut_off_finds_those_that_joined_meanwhile() {
    let a = Setup::new("a").start();
    let b = Setup::new("b").start();
    b.runtime().block_on(async { b.cluster().shared.mesh.dial(a.cluster().advertised_addr(), None) });
    exchange_notices(&[&a, &b]);

    // this blocks the node's only thread
    let (resume, paused) = std::sync::mpsc::channel::<()>();
    b.runtime().spawn(async move { paused.recv() });
    a.sees(&Event::Dead(b.id()));
    until("the connection is closed", || a.cluster().shared.mesh.registry.session(&b.id()).is_none());

    let c = Setup::new("c").seed(&a).start();
    a.meets(&c);

    drop(resume);
    b.meets(&c);
    exchange_notices(&[&a, &b, &c]);
}
