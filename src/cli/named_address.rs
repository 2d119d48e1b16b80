//! Warns if the key of a command may not be the one under which the requests are counted.

use spillgate_gateways::network_in;

use super::client::Client;
use super::output::warn;
use super::paging::escape;
use crate::responses::Key;

/// Prints the node's warnings about `key`, if that is an address or a network, or looks like a pattern.
pub(super) async fn warn_if_other_key(client: &Client, limit: &str, key: &str) {
    if network_in(key).is_some() || key.contains('*') {
        warn_of_key(client, limit, key).await;
    }
}

/// Prints the node's warnings about `key`. The command goes on without them if the node does not respond.
pub(super) async fn warn_of_key(client: &Client, limit: &str, key: &str) {
    if let Ok(state) = client.read::<Key>(&format!("/v1/keys/{}/{}", escape(limit), escape(key))).await {
        warn(&state.warnings);
    }
}
