//! The members of the cluster, their common time, and the format of their messages.

pub mod clock;
pub mod events;
pub mod membership;
pub mod protocol;
pub mod summary;
pub mod view;
pub mod wire;
