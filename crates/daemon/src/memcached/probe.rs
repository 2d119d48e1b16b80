//! Tests whether a server shares counts. Each node writes a value of its own, and reads it and those of its peers.
//!
//! A command like `version` would not do: a proxy responds to it by itself, and so does a server that can't write.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use spillgate_core::view::PeerState;
use spillgate_text::printable;

use super::connection::{Connection, Write, Written};
use crate::driver::Driver;
use crate::timeout::within;

const VALUE: &[u8] = b"probe";
const EXPIRY_SECONDS: u64 = 60;
/// The most peers whose values a probe reads.
const PEERS_MAX: usize = 32;

/// Why a server that responds shares no counts, or not all.
pub(super) enum Flaw {
    /// It gives this reason for not writing or reading the probe. Other keys may still work.
    Rejects(String),
    /// It lacks the probe of this peer.
    Lacks(Arc<str>),
}

impl Flaw {
    pub fn explain(&self) -> String {
        match self {
            Self::Rejects(why) => format!("a test value can't be stored: {why}"),
            Self::Lacks(peer) => format!(
                "it lacks what node {} writes; if this lasts, that node does not use it, or the address leads to several servers: name each one",
                printable(peer)
            ),
        }
    }
}

pub(super) struct Probe {
    pub cluster: String,
    pub driver: Driver,
    pub timeout: Duration,
}

impl Probe {
    /// Returns an error if the connection is of no use.
    pub async fn run(&self, connection: &mut Connection) -> io::Result<Option<Flaw>> {
        let own = self.name_of(&self.driver.node().replica().node);
        // On a full server, `set` would delete the old value. Counts could then be written at times, and be granted twice.
        let add = Write::Replace { value: VALUE.to_vec(), token: None, expiry: EXPIRY_SECONDS };
        let replace = Write::Overwrite { value: VALUE.to_vec(), expiry: EXPIRY_SECONDS };
        if let Some(Written::Rejected(why)) =
            within(self.timeout, connection.write(&[(own, add), (own, replace)])).await?.pop()
        {
            return Ok(Some(Flaw::Rejects(why)));
        }

        let peers = self.peers();
        let names: Vec<_> = peers.iter().map(|peer| self.name_of(peer)).chain([own]).collect();
        let mut values = within(self.timeout, connection.read(&names)).await?;

        Ok(match values.remove(&own) {
            None => Some(Flaw::Rejects("it is gone at once".to_owned())),
            Some(Err(why)) => Some(Flaw::Rejects(why)),
            Some(Ok(_)) => peers.into_iter().find(|peer| !values.contains_key(&self.name_of(peer))).map(Flaw::Lacks),
        })
    }

    fn name_of(&self, node: &str) -> u128 {
        // no limit has such a name
        super::hash(&format!("{} (probe) {node}", self.cluster))
    }

    /// The running peers. Each has written its first probe before it joined.
    fn peers(&self) -> Vec<Arc<str>> {
        let mut peers = self.driver.node().peers(self.driver.now().at);
        peers.retain(|peer| peer.state == PeerState::Alive && peer.revision.is_some());
        peers.into_iter().take(PEERS_MAX).map(|peer| peer.replica.node).collect()
    }
}

/// A warning if the host of `address` has several addresses of one family.
pub(super) async fn warning_of_name(address: &str) -> io::Result<Option<String>> {
    Ok(warning_of_addresses(tokio::net::lookup_host(address).await?.collect()))
}

fn warning_of_addresses(all: BTreeSet<SocketAddr>) -> Option<String> {
    let ipv4 = all.iter().filter(|address| address.is_ipv4()).count();
    let most = ipv4.max(all.len() - ipv4);
    (most > 1).then(|| {
        format!("the name has {most} addresses, and nodes that reach different servers share no counts: name each one")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_one_ipv4_and_one_ipv6_address_counts_as_one_server() {
        let warns = |all: [&str; 2]| warning_of_addresses(all.map(|one| one.parse().unwrap()).into()).is_some();
        assert!(!warns(["127.0.0.1:1", "[::1]:1"]));
        assert!(warns(["127.0.0.1:1", "127.0.0.2:1"]));
        assert!(warns(["[::2]:1", "[::1]:1"]));
    }
}
