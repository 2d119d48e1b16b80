//! What all protocols share below their requests: listeners, streams, timeouts, bodies and the bearer token.

pub mod body;
pub mod cork;
pub mod host;
pub mod listen;
pub mod timeouts;
pub mod token;
