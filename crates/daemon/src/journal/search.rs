//! Selects rows of the journal of denials.

use serde::{Deserialize, Serialize};
use spillgate_gateways::{IpNet, canonical_address, canonical_network, network_in};

use super::row::Row;
use super::span::Span;

/// What an operator looks for. Peers get it too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Search {
    /// A whole key, an address or a network.
    pub key: Option<String>,
    pub limit: Option<String>,
    #[serde(flatten)]
    pub span: Span,
    /// The most rows.
    pub n: usize,
}

/// A search, prepared for the rows of one node.
pub(super) struct Matcher<'a> {
    limit: Option<&'a str>,
    key: Option<&'a str>,
    network: Option<IpNet>,
}

impl<'a> Matcher<'a> {
    pub fn new(search: &'a Search) -> Self {
        let key = search.key.as_deref();
        Self { limit: search.limit.as_deref(), key, network: key.and_then(network_in).map(canonical_network) }
    }

    /// `handle` returns the id of a limit and a key.
    pub fn matches(&self, row: &Row, handle: impl Fn(&str, &str) -> u64) -> bool {
        if self.limit.is_some_and(|limit| limit != &*row.limit) {
            return false;
        }
        let has_key = |key| if row.hides_key() { handle(&row.limit, key) == row.key_id } else { key == &*row.key };
        if self.key.is_none_or(has_key) {
            return true;
        }

        let Some(wanted) = self.network else { return false };
        row.address.is_some_and(|address| wanted.contains(&canonical_address(address)))
            || networks_in(&row.key).any(|named| wanted.contains(&named) || named.contains(&wanted))
    }
}

/// The addresses and networks in a key like `2001:db8::/64|GET`, `throttle_anon_192.0.2.7` or `ip:192.0.2.7:login`.
fn networks_in(key: &str) -> impl Iterator<Item = IpNet> {
    let words = key.split(|c: char| !c.is_ascii_alphanumeric() && !".:/".contains(c));
    let segments = words.clone().flat_map(|word| word.split('/'));
    let unprefixed = segments.clone().filter_map(|segment| Some(segment.split_once(':')?.1));
    let dotted = key.split(|c: char| !c.is_ascii_digit() && c != '.');

    let texts = words.chain(segments).chain(unprefixed).chain(dotted).filter(|text| text.contains(['.', ':']));
    texts.filter_map(network_in).map(canonical_network)
}
