//! A rule's lists of addresses: clients that are not counted, and clients that are denied.

use std::net::IpAddr;

use super::networks::{Networks, ipv4_within};

/// The list that an address is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    /// Its requests are allowed and not counted.
    Exempt,
    /// Its requests are denied.
    Denied,
}

/// Both lists of a rule.
pub type AddressLists = Networks<Listed>;

impl AddressLists {
    /// The list with the longest prefix that contains a client's address. A client of unknown address is denied if
    /// there is a denied prefix of length 0, because such a rule is for known clients only.
    #[must_use]
    pub fn find(&self, client: Option<IpAddr>) -> Option<Listed> {
        let Some(client) = client else {
            return self.has_all(Listed::Denied).then_some(Listed::Denied);
        };
        match ipv4_within(client) {
            // behind NAT64, a client is on a list by either of its addresses
            Some(within) => self.longest(within.into()).or_else(|| self.longest(client.to_canonical())),
            None => self.longest(client),
        }
    }
}
