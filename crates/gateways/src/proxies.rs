//! Notices when the address that is taken for the client's is that of a proxy, so that many clients share one key.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;

/// An address with this many different clients is shared. One person has only a few browsers and apps.
const CLIENTS_OF_PROXY: usize = 8;
/// The most addresses that are tracked. A proxy that has most requests is among the first.
const ADDRESSES_MAX: usize = 1024;

/// The address under which a request is counted, and what tells clients behind that address apart.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Sender<'r> {
    /// The address that is taken for the client's.
    pub address: IpAddr,
    /// The entry before it in `X-Forwarded-For`.
    pub forwards_for: Option<IpAddr>,
    /// Empty if it is unknown.
    pub user_agent: &'r [u8],
}

/// The senders of some requests.
#[derive(Debug, Default)]
pub struct Senders {
    requests: u64,
    /// The requests whose sender says that it forwards them. A public sender with a private client is left out, because
    /// that is the visitor's own proxy.
    forwarded: u64,
    by_address: HashMap<IpAddr, Traffic>,
}

#[derive(Debug, Default)]
struct Traffic {
    requests: u64,
    /// Hashes of the first different clients.
    clients: Vec<u64>,
}

impl Traffic {
    const fn is_shared(&self) -> bool {
        self.clients.len() == CLIENTS_OF_PROXY
    }
}

impl Senders {
    /// Counts a request. Returns whether many clients share its address.
    pub fn add(&mut self, sender: Sender<'_>) -> bool {
        self.requests += 1;
        self.forwarded +=
            u64::from(sender.forwards_for.is_some_and(|client| is_private(sender.address) || !is_private(client)));
        if self.by_address.len() == ADDRESSES_MAX && !self.by_address.contains_key(&sender.address) {
            return false;
        }

        let traffic = self.by_address.entry(sender.address).or_default();
        traffic.requests += 1;
        if !traffic.is_shared() {
            let mut hasher = DefaultHasher::new();
            sender.hash(&mut hasher);
            if !traffic.clients.contains(&hasher.finish()) {
                traffic.clients.push(hasher.finish());
            }
        }
        traffic.is_shared()
    }

    /// The number of requests.
    #[must_use]
    pub const fn requests(&self) -> u64 {
        self.requests
    }

    /// The address with the most requests, and their number.
    #[must_use]
    pub fn busiest(&self) -> Option<(IpAddr, u64)> {
        let all = self.by_address.iter().map(|(address, traffic)| (*address, traffic.requests));
        all.max_by_key(|(address, requests)| (*requests, *address))
    }

    /// Whether more than this `percent` of the requests were forwarded, or came from shared addresses.
    #[must_use]
    pub fn are_proxied(&self, percent: u64) -> bool {
        let shared = self.by_address.values().filter(|traffic| traffic.is_shared()).map(|traffic| traffic.requests);
        self.forwarded.max(shared.sum()) * 100 > self.requests * percent
    }
}

/// Whether no request from the internet can have this address.
#[must_use]
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_carrier_grade_nat = matches!(address.octets(), [100, 64..128, ..]);
            address.is_private() || address.is_loopback() || address.is_link_local() || is_carrier_grade_nat
        }
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local(),
    }
}
