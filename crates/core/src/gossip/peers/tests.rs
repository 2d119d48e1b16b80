//! Tests the links of several nodes without keys, and builds such nodes for the tests of other modules.

use super::*;
use crate::cluster::membership::TableId;
use crate::cluster::membership::Verdict;
use crate::cluster::wire::{self, Item, Reports};
use crate::model::time::Now;

pub const PACE: Pace =
    Pace { interval: Nanos::from_millis(10), stale_after: Nanos::from_millis(200), forget_after: Nanos::from_secs(60) };

pub const fn at(ms: u64) -> Now {
    Now::at(Nanos::from_millis(ms))
}

fn replica(name: &str) -> ReplicaId {
    ReplicaId { node: name.into(), incarnation: 1 }
}

/// The peers of the node `a`, which has begun a cluster alone and has divided.
pub fn alone() -> Peers {
    let mut peers = Peers::new(&replica("a"), PACE);
    peers.membership.set_table(TableId { cluster: 1, members: 0 });
    peers.membership.prepare(Vec::new(), Vec::new(), Vec::new());
    while peers.membership.advance(true, at(0)).is_some() {}
    peers
}

/// Lets these nodes exchange their statuses at that millisecond.
fn exchange(nodes: &mut [Peers], ms: u64) {
    for from in 0..nodes.len() {
        let (mut sent, sender) = (Vec::new(), replica(nodes[from].me()));
        let reports = |peers: &Peers, _| Reports { run: peers.membership.run(), ..Reports::default() };
        nodes[from].tell(at(ms).at);
        nodes[from].send(false, at(ms), reports, |to, bytes| sent.push((to.clone(), bytes)));
        for (to, bytes) in sent {
            let Some(node) = nodes.iter_mut().find(|node| *node.me == *to.node) else { continue };
            let (peer, (header, items)) = (node.meet(&sender, at(ms).at), wire::decode(&bytes).expect("a message"));
            for item in items.flatten().filter({
                let is_next = node.begin_message(peer, &header, at(ms));
                move |_| is_next
            }) {
                if let Item::Status(listing, status) = item {
                    assert_eq!(node.handle_status(peer, listing, &status, at(ms).at), Verdict::Taken);
                }
            }
            node.end_message(peer, &header, at(ms).at);
        }
    }
}

/// The nodes `a`, `b` and `c`, which have met.
fn three() -> Vec<Peers> {
    let names = ["a", "b", "c"];
    let mut nodes = Vec::from(names.map(|name| Peers::new(&replica(name), PACE)));
    for (node, own) in nodes.iter_mut().zip(names) {
        names.iter().filter(|name| **name != own).for_each(|name| node.note_up(&replica(name), at(1).at));
    }
    (1..5).for_each(|round| exchange(&mut nodes, 50 * round));
    nodes
}

#[test]
fn a_member_that_leaves_probes_without_a_response_is_silent_and_then_unheard() {
    let mut nodes = three();
    assert_eq!(nodes[0].summary(true, crate::cluster::summary::Knowledge::Leases, at(200).at).silent, 0);
    (5..30).for_each(|round| exchange(&mut nodes[..2], 50 * round));
    let summary = nodes[0].summary(true, crate::cluster::summary::Knowledge::Leases, at(1500).at);
    assert_eq!((summary.members, summary.silent), (3, 1));
    assert!(nodes[0].watch(at(1500).at) && matches!(nodes[0].unheard(), [run] if &*run.node == "c"));
}

#[test]
fn the_ring_of_names_wraps_around() {
    let next = |node: &Peers| node[node.next_of(&node.all().collect::<Vec<_>>()).expect("a peer")].node().to_owned();
    assert_eq!(three().iter().map(next).collect::<Vec<_>>(), ["b", "c", "a"]);
}

#[test]
fn a_new_process_of_a_node_replaces_the_link_to_the_old_one() {
    let mut node = three().remove(0);
    node.note_up(&ReplicaId { incarnation: 2, ..replica("b") }, at(300).at);
    assert_eq!(node.all().count(), 2);
    node.note_ended(&replica("c"), at(300).at);
    assert_eq!((node.all().count(), node.membership.members()), (1, 2));
}
