//! The members of the cluster, their common time, and the formats of their messages and stored tables.

pub mod clock;
pub mod events;
pub mod membership;
pub mod protocol;
pub mod stored;
pub mod summary;
pub mod view;
pub mod wire;
