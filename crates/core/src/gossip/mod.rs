//! The traffic between nodes, with its intervals and timeouts.

pub(crate) mod peers;
pub(crate) mod replication;

pub use crate::model::pace::{KEEP_ALIVE, Pace};
