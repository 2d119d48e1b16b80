//! Reads `[memcached]`: the servers that keep the counts.

use std::path::PathBuf;

use spillgate_core::limit::{Limit, Limits};
use spillgate_core::time::Nanos;

use super::NamedFile;
use super::keys::known;
use super::redis::{ClientCertificate, named, read_client_certificate};
use super::section::Section;
use super::values::checked_seed;

const TIMEOUT_DEFAULT: Nanos = Nanos::from_millis(20);
const PORT_DEFAULT: u16 = 11211;

/// The Memcached servers of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemcachedSection {
    /// At least one, each as `host:port` in lower case.
    pub servers: Vec<String>,
    /// How long a server may take for a response.
    pub timeout: Nanos,
    /// `None` for TCP without TLS.
    pub tls: Option<MemcachedTls>,
}

/// The files for TLS to Memcached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemcachedTls {
    /// PEM file of the authorities that sign the servers' certificates. `None` means those of the system.
    pub ca_file: Option<PathBuf>,
    /// The certificate that this node shows.
    pub client_certificate: Option<ClientCertificate>,
}

/// All spellings of a server give the same text, because the text decides which keys the server gets.
fn server(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    checked_seed(&text).or_else(|_| checked_seed(&format!("{text}:{PORT_DEFAULT}"))).ok()
}

/// Reads `[memcached]`. Returns `None` if it is absent, or has no list of servers.
pub(super) fn read_memcached(root: &Section<'_>, files: &mut Vec<NamedFile>) -> Option<MemcachedSection> {
    let section = &root.table("memcached");
    if !section.is_present() {
        return None;
    }
    if root.has("redis") {
        root.report(root.place(known!("memcached")), "[memcached] and [redis] exclude each other: remove one of them");
    }

    let timeout = section.duration("timeout").map_or(TIMEOUT_DEFAULT, |timeout| timeout.value);
    let tls = MemcachedTls {
        ca_file: named(section, "ca_file", files),
        client_certificate: read_client_certificate(section, files),
    };
    let has_tls = section.flag("tls").is_some_and(|flag| flag.value);
    if let Some(key) = ["ca_file", "cert_file"].into_iter().find(|key| section.has(key) && !has_tls) {
        section.report(section.place(key), &format!("{key} is only for TLS: add tls = true"));
    }

    let listed =
        section.list("servers", "one host and its port, like \"cache-1:11211\"", |item| server(item.as_str()?))?;
    let mut servers = listed.value;
    servers.sort();
    servers.dedup();
    if servers.is_empty() {
        section.report(listed.place, "servers must name at least one server, like [\"cache-1:11211\"]");
    }
    Some(MemcachedSection { servers, timeout, tls: has_tls.then_some(tls) })
}

/// Reports the limits that a node without a cluster would not share.
pub(super) fn report_unshared(root: &Section<'_>, limits: &Limits) {
    for text in limits.iter().filter_map(|(_, limit)| unshared_by_memcached(limit)) {
        root.report(root.place(known!("memcached")), &text);
    }
}

/// Why a node with Memcached and without a cluster can't have this limit.
#[must_use]
pub fn unshared_by_memcached(limit: &Limit) -> Option<String> {
    let (kind, remedy) = match limit.rule() {
        rule if rule.is_concurrency() => ("a concurrency", ""),
        rule if rule.is_metered() => ("metered", ", or set history = 0"),
        _ => return None,
    };

    Some(format!(
        "limit {:?} is not shared: it is {kind}, so Memcached does not keep it, and each node would grant all of it; \
         add [cluster]{remedy}",
        limit.rule().limit()
    ))
}
