//! Reports the state of the cluster that an operator may have to act on.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use spillgate_core::view::ReplicaId;

use super::identity::tls::Tls;
use super::{
    Cluster, ClusterError, Credentials, DialFailure, OutdatedPeer, Seed, SeedReach, SeedResponses, Shared, Validity,
};

/// Checks whether a node can use these credentials, as [`Cluster::bind`] does. Returns when peers accept its
/// certificate, or `None` if it never expires.
///
/// # Errors
/// The credentials can't be used, or no peer would accept them.
pub fn check_credentials(credentials: &Credentials, name: &str, node: &str) -> Result<Option<Validity>, ClusterError> {
    Ok(Tls::new(credentials, name, node)?.validity())
}

impl Cluster {
    /// Returns, for each live peer, the names of the rules that both nodes have with different settings.
    #[must_use]
    pub fn differing_limits(&self) -> BTreeMap<ReplicaId, Vec<String>> {
        self.shared.agreement.differing()
    }

    /// Returns, for each live peer that has rules for gateways, the names of this node's rules that differ there or are
    /// missing.
    #[must_use]
    pub fn differing_gateway_rules(&self) -> BTreeMap<ReplicaId, Vec<String>> {
        self.shared.gateway_rules.differing()
    }

    /// Returns whether peers refuse this node because they know another process with its id, and no peer is up.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.shared.mesh.refused.load(Relaxed) && self.shared.roster.lock().is_alone()
    }

    /// Returns the address and the node id of each process that was lately refused because that id is in use. This node
    /// can be one of them.
    #[must_use]
    pub fn duplicate_ids(&self) -> BTreeMap<SocketAddr, String> {
        let mesh = &self.shared.mesh;
        let own = self.is_refused().then(|| (mesh.hello.address, mesh.hello.replica().node.to_string()));
        mesh.duplicate_ids.recent().into_iter().chain(own).collect()
    }

    /// Returns the peers that this node refuses because they are too old, as long as they run.
    #[must_use]
    pub fn outdated_peers(&self) -> Vec<OutdatedPeer> {
        self.shared.roster.lock().outdated(Instant::now())
    }

    /// Returns the address of the last node that this node dialed but can't join, and the reason: another secret,
    /// cluster name or version, or a certificate.
    #[must_use]
    pub fn last_refusal(&self) -> Option<(SocketAddr, String)> {
        self.shared.mesh.last_refusal.lock().clone()
    }

    /// Returns when peers accept this node's certificate, or `None` if it never expires, as with a secret.
    #[must_use]
    pub fn certificate_validity(&self) -> Option<Validity> {
        self.shared.mesh.tls.validity()
    }

    /// Returns the configured seeds, and why some of them lead to no other node.
    #[must_use]
    pub fn seeds(&self) -> Vec<Seed> {
        let Shared { mesh, seeds, resolved, .. } = &*self.shared;
        seeds.iter().map(|seed| resolved.seed(seed, mesh)).collect()
    }

    /// Returns whether the seeds name other nodes, and whether all of them are connected.
    #[must_use]
    pub fn others(&self) -> SeedReach {
        let Shared { mesh, seeds, resolved, .. } = &*self.shared;
        seeds.iter().map(|seed| resolved.others(seed, mesh)).max().unwrap_or(SeedReach::None)
    }

    /// Returns how the addresses of the seeds have responded.
    #[must_use]
    pub fn seed_responses(&self) -> SeedResponses {
        let Shared { mesh, seeds, resolved, .. } = &*self.shared;
        resolved.responses(seeds, mesh)
    }

    /// Returns the addresses of seeds at which a node responds that is not of this cluster. One name may stand for
    /// nodes of both kinds.
    #[must_use]
    pub fn seeds_refusing(&self) -> Vec<SocketAddr> {
        let is_refusing = |address: &SocketAddr| matches!(self.unreached(*address), Some(DialFailure::Refused(_)));
        self.shared.resolved.addresses().into_iter().filter(is_refusing).collect()
    }

    /// Returns why no connected node advertises the address. `None` means that one does, or that the address hasn't
    /// been tried.
    #[must_use]
    pub fn unreached(&self, address: SocketAddr) -> Option<DialFailure> {
        self.shared.mesh.unreached(address)
    }

    /// Returns whether each connected peer can be reached at the address that it advertises, and if not, why. A missing
    /// peer is still being tried, and appears in a later call.
    #[must_use]
    pub fn reach(&self) -> BTreeMap<ReplicaId, Result<(), String>> {
        let Shared { mesh, reach, runtime, .. } = &*self.shared;
        reach.probe(mesh, runtime)
    }

    /// Returns the size of the port's receive buffer in bytes, and how many packets were dropped because it was full.
    /// Either is `None` if the system doesn't report it.
    #[must_use]
    pub fn packets(&self) -> (Option<usize>, Option<u64>) {
        (self.shared.port.buffer_bytes(), self.shared.port.dropped())
    }
}
