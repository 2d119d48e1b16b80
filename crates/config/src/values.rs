//! Checks names and seeds, which keys and flags share.

use std::net::SocketAddr;

use super::kinds::NAME_BYTES_MAX;
use spillgate_toml::shorten;

/// A seed to which no node can connect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("seed {0:?} must be a host and a port like \"10.0.0.1:8471\", \"node-b.example:8471\" or \"[fd00::1]:8471\"")]
pub(super) struct SeedError(String);

/// Returns whether a node or a cluster can have this name.
pub(super) fn is_name(text: &str) -> bool {
    let end = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    text.len() <= NAME_BYTES_MAX
        && end(text.chars().next())
        && end(text.chars().last())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Returns the seed unchanged.
///
/// # Errors
/// The seed has no host, or no port that can be dialed.
pub(super) fn checked_seed(text: &str) -> Result<String, SeedError> {
    let wrong = || SeedError(shorten(text));
    if text.parse::<SocketAddr>().is_ok_and(|a| a.port() != 0) {
        return Ok(text.to_owned());
    }
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let host_fits =
        (1..=253).contains(&host.len()) && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let port_fits = port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|p| p != 0);
    if host_fits && port_fits { Ok(text.to_owned()) } else { Err(wrong()) }
}
