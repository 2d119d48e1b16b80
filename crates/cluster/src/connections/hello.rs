//! The first message of each end of a connection: which replica it is, and where peers can reach it. The certificate
//! proves the node's id.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spillgate_core::view::ReplicaId;

/// The largest hello. It fits two escaped names of 255 bytes, and the fields of later versions.
pub(crate) const HELLO_BYTES_MAX: usize = 4096;

/// The first message on a connection.
///
/// This version ignores fields that a later version adds. If the meaning of a field changes, the ALPN version must
/// change too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) cluster: String,
    pub(crate) node: Arc<str>,
    pub(crate) incarnation: u64,
    pub(crate) address: SocketAddr,
    /// How many peers of the sender are up. Of two processes with the same id, the one with fewer peers stops.
    /// Versions that don't send this field count as having none.
    #[serde(default)]
    pub(crate) peers: usize,
}

impl Hello {
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings, a number and an address have a JSON form")
    }

    /// # Errors
    /// The bytes aren't a hello, or its id or address isn't allowed. The text says which.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let hello: Self = serde_json::from_slice(bytes).map_err(|error| format!("not a hello: {error}"))?;
        if !is_node_id(&hello.node) {
            return Err("a hello whose node id is not allowed".into());
        }
        if !is_reachable(hello.address) {
            return Err(format!("a hello whose address {} cannot be reached", hello.address));
        }
        Ok(hello)
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        ReplicaId { node: self.node.clone(), incarnation: self.incarnation }
    }
}

/// Returns whether certificates and log lines can contain the id.
pub(crate) fn is_node_id(node: &str) -> bool {
    (1..=255).contains(&node.len()) && node.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

pub(crate) fn is_reachable(address: SocketAddr) -> bool {
    address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_round_trips_and_later_fields_are_ignored() {
        let hello = Hello {
            cluster: "prod".into(),
            node: "a".into(),
            incarnation: u64::MAX,
            address: "[::1]:8471".parse().unwrap(),
            peers: 0,
        };
        assert_eq!(Hello::decode(&hello.encode()), Ok(hello.clone()));
        let later =
            br#"{"cluster":"prod","node":"a","incarnation":18446744073709551615,"address":"[::1]:8471","x":[]}"#;
        assert_eq!(Hello::decode(later), Ok(hello));
    }

    #[test]
    fn a_malformed_hello_is_rejected() {
        let long = format!(r#"{{"cluster":"c","node":"{}","incarnation":1,"address":"1.2.3.4:5"}}"#, "n".repeat(256));
        for bytes in [
            &b""[..],
            b"\xff\xff",
            br#"{"cluster":"c","node":"a","incarnation":-1,"address":"1.2.3.4:5"}"#,
            br#"{"cluster":"c","node":"a\nb","incarnation":1,"address":"1.2.3.4:5"}"#,
            br#"{"cluster":"c","node":"","incarnation":1,"address":"1.2.3.4:5"}"#,
            br#"{"cluster":"c","node":"a","incarnation":1,"address":"0.0.0.0:5"}"#,
            br#"{"cluster":"c","node":"a","incarnation":1,"address":"1.2.3.4:0"}"#,
            long.as_bytes(),
        ] {
            assert!(Hello::decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
