//! Warns if the key of a command is an address that a rule counts under another key.

use spillgate_gateways::network_in;

use super::client::Client;
use super::output::warn;
use super::paging::escape;
use crate::responses::Key;

/// Prints the node's warnings about `key`, if that is an address or a network. The command goes on without them if the
/// node does not answer.
pub(super) async fn warn_if_other_key(client: &Client, limit: &str, key: &str) {
    if network_in(key).is_some()
        && let Ok(state) = client.read::<Key>(&format!("/v1/keys/{}/{}", escape(limit), escape(key))).await
    {
        warn(&state.warnings);
    }
}
