//! Collects facts that the node's operator may have to act on.

use std::net::SocketAddr;
use std::time::SystemTime;

use rustix::process::{Resource, getrlimit};
use spillgate_cluster::{Cluster, DialFailure, OutdatedPeer, Seed, Validity};
use spillgate_core::view::{PeerState, ReplicaId};
use spillgate_responses::{CertificateHealth, Health, Member, SeedHealth, SeedState};

/// The health of the process, and of the node's part in the cluster.
pub(super) fn of(cluster: Option<&Cluster>) -> Health {
    let (packet_buffer_bytes, packets_dropped) = cluster.map(Cluster::packets).unwrap_or_default();
    Health {
        seeds: cluster.map(Cluster::seeds).unwrap_or_default().into_iter().map(seed).collect(),
        certificate: cluster.and_then(Cluster::certificate_validity).map(|v| certificate(v, SystemTime::now())),
        seeds_refusing: cluster.iter().flat_map(|c| c.seeds_refusing()).map(|address| address.to_string()).collect(),
        duplicate_ids: cluster
            .into_iter()
            .flat_map(Cluster::duplicate_ids)
            .map(|(at, id)| (at.to_string(), id))
            .collect(),
        packet_buffer_bytes,
        packets_dropped,
        open_files_max: getrlimit(Resource::Nofile).current,
        ..Health::default()
    }
}

/// Notes for each peer whether it can be reached at the address that it advertises.
pub(super) fn add_reach(cluster: &Cluster, peers: &mut [Member]) {
    let tried = cluster.reach();
    for peer in peers {
        let id = ReplicaId { node: peer.node.as_str().into(), incarnation: peer.incarnation };
        let failed = match tried.get(&id) {
            Some(Ok(())) => None,
            Some(Err(reason)) => Some(reason.clone()),
            // the peer is not connected, so the cluster keeps dialling it
            None if !peer.is(PeerState::Alive) => match address(peer).and_then(|address| cluster.unreached(address)) {
                Some(DialFailure::Myself | DialFailure::Virtual) => Some("that is this node's own address".to_owned()),
                Some(DialFailure::Silent(reason) | DialFailure::Refused(reason)) => Some(reason),
                None => continue,
            },
            None => continue,
        };
        peer.reachable = Some(failed.is_none());
        peer.unreached = failed;
    }
}

/// Notes which peers this node rejects because they are too old, and adds those that are no members.
pub(super) fn add_outdated(cluster: &Cluster, peers: &mut Vec<Member>) {
    for OutdatedPeer { replica, address, reason } in cluster.outdated_peers() {
        peers.retain(|peer| *peer.node != *replica.node);
        let peer =
            Member::new(replica.node.to_string(), replica.incarnation, Some(address.to_string()), PeerState::Joining);
        peers.push(Member { older: true, reachable: Some(false), unreached: Some(reason), ..peer });
    }
}

fn address(peer: &Member) -> Option<SocketAddr> {
    peer.address.as_ref()?.parse().ok()
}

fn seed(seed: Seed) -> SeedHealth {
    let (state, reason) = match seed.unreached {
        None => (SeedState::Ok, None),
        Some(DialFailure::Myself) => (SeedState::Myself, None),
        Some(DialFailure::Virtual) => (SeedState::Myself, Some("it is a virtual address".to_owned())),
        Some(DialFailure::Silent(reason)) => (SeedState::Silent, Some(reason)),
        Some(DialFailure::Refused(reason)) => (SeedState::Refused, Some(reason)),
    };
    let was_reached = seed.was_reached && state == SeedState::Silent;
    SeedHealth { seed: seed.name, state, reason, was_reached }
}

pub(super) fn certificate(validity: Validity, now: SystemTime) -> CertificateHealth {
    let millis = |time: std::time::Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let expires_in_ms = match validity.end.duration_since(now) {
        Ok(left) => millis(left),
        Err(past) => -millis(past.duration()),
    };
    CertificateHealth { expires_in_ms, expires_soon: now >= validity.renewal_due() }
}
