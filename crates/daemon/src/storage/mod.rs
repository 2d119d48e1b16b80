//! What a node keeps in its data directory.

mod aside;
pub mod directory;
pub(crate) mod events;
mod files;
mod identity;
pub(crate) mod journal;
mod json_log;
mod keyring;
pub mod legacy;
mod log;
pub mod owner;
pub(crate) mod provisional;
pub mod records;
pub mod snapshot;
mod unread;
pub mod unusable;
pub mod usage;

pub use identity::Identity;
pub use keyring::Keyring;
