//! Tells an operator who names an address or a network under which key a rule counts it.
//!
//! The named key is never replaced, because an application may send the same text as its own key.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::address;
use super::part::Part;
use super::rule::GatewayRule;

/// The address or the network that `key` spells, also as access logs do.
#[must_use]
pub fn network_in(key: &str) -> Option<IpNet> {
    // a key in quotes is the value of a header
    if key.starts_with('"') {
        return None;
    }
    match key.split_once('/') {
        Some((address, length)) => IpNet::new(address::parse(address)?, length.trim().parse().ok()?).ok(),
        None => address::parse(key).map(IpNet::from),
    }
}

/// Says what to name instead, if `key` is an address or a network that `rules` count under another key of `limit`.
pub(super) fn advice(rules: &BTreeMap<String, GatewayRule>, limit: &str, key: &str) -> Option<String> {
    let network = network_in(key)?;
    let mut by_key = BTreeMap::new();
    for (name, rule) in rules {
        let client = address::key(network.addr(), rule.addressing.ipv6_prefix);
        let ends = [network.network(), network.broadcast()];
        let is_one_client = ends.iter().all(|end| address::key(*end, rule.addressing.ipv6_prefix) == client);
        let keys = keys_of(rule, limit, &client);
        if keys.is_empty() || keys.contains(key) {
            continue;
        }
        let counted = Vec::from_iter(keys).join(" and ");
        let text = if is_one_client {
            format!("the rule {name} counts {key} under the key {counted}: name that to reach this client")
        } else {
            format!(
                "{key} reaches no client of the rule {name}, which has a key for each, like {counted}: name a network \
                 in the rule's deny or exempt, or in an entry's when"
            )
        };
        by_key.entry(counted).or_insert(text);
    }
    by_key.into_values().reduce(|all, text| format!("{all}; {text}"))
}

/// The keys of `limit` that `rule` makes of the address `client`.
fn keys_of(rule: &GatewayRule, limit: &str, client: &str) -> BTreeSet<String> {
    let entries = rule.limits.iter().filter(|entry| entry.limit == limit);
    let ways = entries.flat_map(|entry| entry.key.possible_ways(|_| false)).filter(|way| way.contains(&Part::Address));
    ways.map(|way| way.iter().map(|part| placeholder(part, client)).collect::<Vec<_>>().join("|")).collect()
}

/// What stands for `part` in the keys of the client whose address has the key `client`.
fn placeholder(part: &Part, client: &str) -> String {
    match part {
        Part::Address => client.to_owned(),
        Part::Text(text) => text.clone(),
        other => format!("<{other}>"),
    }
}
