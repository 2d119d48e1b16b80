//! Tests of certificates that are renewed while their nodes are connected.

use rustls::pki_types::CertificateDer;

use super::nodes::{Authority, Event, Node, Setup, until};
use crate::Definitions;

/// The certificate that `to` shows to `from` on the connection that `from` sends on.
fn shown(from: &Node, to: &Node) -> Option<CertificateDer<'static>> {
    let identity = from.cluster().shared.mesh.registry.session(&to.id())?.connection.peer_identity()?;
    identity.downcast::<Vec<CertificateDer<'static>>>().ok()?.first().cloned()
}

#[test]
fn a_renewed_certificate_is_shown_on_new_connections_that_take_the_place_of_the_old() {
    let authority = Authority::new();
    let a = Setup { credentials: Some(authority.issue("a")), ..Setup::new("a") }.start();
    let b = Setup { credentials: Some(authority.issue("b")), ..Setup::new("b").seed(&a) }.start();
    a.meets(&b);
    // Both ends may prefer the connections of either node. The second time, the other node has dialed last.
    for (renewed, other) in [(&a, &b), (&b, &a), (&b, &a), (&a, &b)] {
        let before = shown(other, renewed).unwrap();
        authority.issue(&renewed.id().node);
        assert!(renewed.cluster().renew_certificate().unwrap());
        assert!(!renewed.cluster().renew_certificate().unwrap(), "nothing has changed since");
        until("only a connection with the new certificate is left", || {
            let connections = [renewed, other].map(|node| node.cluster().shared.mesh.endpoint.open_connections());
            connections == [1, 1] && shown(other, renewed).is_some_and(|now| now != before)
        });
        renewed.send(other, b"still".to_vec());
        other.send(renewed, b"here".to_vec());
    }
    for (node, peer) in [(&a, &b), (&b, &a)] {
        let events = node.inbox.events_of(&peer.id().node);
        assert_eq!(events, [Event::Up(peer.id(), peer.cluster().advertised_addr())]);
    }
}

/// The authority is replaced on one node after the other. In between, the nodes can't make a new connection.
#[test]
fn a_connection_that_can_not_be_replaced_yet_stays() {
    let (old, new) = (Authority::new(), Authority::new());
    let a = Setup { credentials: Some(old.issue("a")), ..Setup::new("a") }.start();
    let b = Setup { credentials: Some(old.issue("b")), ..Setup::new("b").seed(&a) }.start();
    a.meets(&b);
    let first = [shown(&a, &b), shown(&b, &a)];
    new.issue_as("a", &old);
    assert!(a.cluster().renew_certificate().unwrap());
    let handshakes = || a.cluster().shared.mesh.endpoint.stats().outgoing_handshakes;
    let before = handshakes();
    until("a has tried in vain", || handshakes() > before + 1);
    a.send(&b, b"still".to_vec());
    new.issue_as("b", &old);
    assert!(b.cluster().renew_certificate().unwrap());
    until("each sees the other's new certificate", || {
        let now = [shown(&a, &b), shown(&b, &a)];
        now.iter().zip(&first).all(|(now, first)| now.is_some() && now != first)
    });
    assert_eq!((a.inbox.events_of("b").len(), b.inbox.events_of("a").len()), (1, 1));
}

#[test]
fn rules_that_differ_are_noticed_and_forgotten_when_they_are_the_same() {
    let rules = |rule: &str| Definitions::new([("api".to_owned(), rule.to_owned()), ("same".into(), "1".into())]);
    let a = Setup::new("a").start();
    let b = Setup::new("b").seed(&a).start();
    a.cluster().set_definitions(rules("10/s"));
    b.cluster().set_definitions(rules("20/s"));
    a.meets(&b);
    let differing = |node: &Node| node.cluster().differing_limits().into_values().flatten().collect::<Vec<_>>();
    until("both notice", || [&a, &b].iter().all(|node| differing(node) == ["api"]));
    a.cluster().set_definitions(rules("20/s"));
    until("both notice", || [&a, &b].iter().all(|node| differing(node).is_empty()));
}
