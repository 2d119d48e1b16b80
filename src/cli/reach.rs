//! Asks the node what a command does not reach, where the response to the command has no warnings.

use spillgate_gateways::network_in;
use spillgate_responses::{Cluster, Key, Warning};

use super::client::Client;
use super::output::warn;
use super::paging::escape;

/// Prints the node's warnings about `key`, if that is an address or a network, or seems to stand for other keys.
pub(super) async fn warn_if_other_key(client: &Client, limit: &str, key: &str) {
    if network_in(key).is_some() || Warning::of_spelling(key).is_some() {
        warn_of_key(client, limit, key).await;
    }
}

/// Prints the node's warnings about `key`. The command goes on without them if the node does not respond.
pub(super) async fn warn_of_key(client: &Client, limit: &str, key: &str) {
    if let Ok(state) = client.read::<Key>(&format!("/v1/keys/{}/{}", escape(limit), escape(key))).await {
        warn(&state.warnings);
    }
}

/// Prints the `warning` if other nodes may share this node's store, but don't get its changes.
pub(super) async fn warn_if_unshared(client: &Client, warning: Warning) {
    if let Ok(Cluster { cluster: None, redis, memcached, .. }) = client.read("/v1/cluster").await
        && (redis.is_some() || !memcached.is_empty())
    {
        warn(&[warning]);
    }
}
