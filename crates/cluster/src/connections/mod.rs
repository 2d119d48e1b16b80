//! The QUIC connections to peers: the socket, dialing and accepting, and the messages on each connection.

pub(super) mod addresses;
pub(super) mod close_code;
mod congestion;
mod dials;
mod duplicate_ids;
pub(super) mod endpoint;
pub(super) mod hello;
mod log_throttle;
pub(super) mod mesh;
pub(super) mod pacing;
pub(super) mod port;
pub(crate) mod queries;
pub(super) mod reachability;
pub(super) mod refusal;
mod registry;
pub(super) mod renewal;
pub(super) mod session;
mod socket;
pub(super) mod watchdog;
