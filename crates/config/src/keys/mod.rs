//! Every key of the configuration file, with its type, default and meaning. The parser and the JSON Schema both use
//! these tables.

mod cluster;
mod gateways;
mod limit;
mod node;

use super::kinds::{Key, Kind, key};

/// The keys of the whole file.
pub(super) static ROOT: &[Key] = &[
    key("node", Kind::Table(node::NODE), "This node."),
    key("http", Kind::Table(node::HTTP), "The HTTP API."),
    key("resp", Kind::Table(node::RESP), "The port for Redis clients. Without this section, it is closed."),
    key("cluster", Kind::Table(cluster::CLUSTER), "The other nodes. Without this section, the node runs alone."),
    key(
        "redis",
        Kind::Table(cluster::REDIS),
        "A central Redis that decides when the cluster can't, or always. Default: none.",
    ),
    key(
        "memcached",
        Kind::Table(cluster::MEMCACHED),
        "Memcached servers that keep the counts, in place of Redis. Default: none.",
    ),
    key("limit", Kind::Tables(limit::LIMIT), "A named limit. Write one [[limit]] for each limit."),
    key(
        "envoy",
        Kind::Table(gateways::ENVOY),
        "Envoy's rate limit service. It listens at the address of the HTTP API.",
    ),
    key(
        "rule",
        Kind::Tables(gateways::RULE),
        "A rule for gateways, which ask for it at /v1/allow/NAME. Write one [[rule]] for each rule.",
    ),
    key("webhook", Kind::Tables(node::WEBHOOK), "A receiver of events. Write one [[webhook]] for each receiver."),
];

/// The name of a key, checked at compile time. It is for code that runs only for a rare error in a file.
/// [`Section`](super::section::Section) checks the names by which values are read.
macro_rules! known {
    ($name:literal) => {
        const {
            assert!($crate::keys::is_key($crate::keys::ROOT, $name), concat!($name, " is no key"));
            $name
        }
    };
}
pub(super) use known;

/// Returns whether `keys`, or any table below them, has a key `name`.
pub(super) const fn is_key(keys: &[Key], name: &str) -> bool {
    let [first, rest @ ..] = keys else { return false };
    let is_below = matches!(first.kind, Kind::Table(below) | Kind::Tables(below) if is_key(below, name));
    is_equal(first.name.as_bytes(), name.as_bytes()) || is_below || is_key(rest, name)
}

/// Compares two texts, which `==` can't do at compile time.
const fn is_equal(one: &[u8], other: &[u8]) -> bool {
    match (one, other) {
        ([a, one @ ..], [b, other @ ..]) => *a == *b && is_equal(one, other),
        _ => one.is_empty() && other.is_empty(),
    }
}
