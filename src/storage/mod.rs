//! What a node keeps in its data directory.

pub mod changed_limits;
pub mod records;
pub mod snapshot;
