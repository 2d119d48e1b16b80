//! The scripts that spillgate runs in Redis, with their arguments and replies.
//!
//! The daemon sends each [`Call`] to a real Redis, and the simulator sends it to a [`Model`]. Both run the same scripts. This
//! crate has no socket and no clock. `scripts/usual.lua` is the place to begin reading.

mod call;
mod fields;
mod model;
mod reply;
mod script;

pub use call::{Call, Caller};
pub use model::{Model, Paths};
pub use reply::{FOREIGN, presences, replies};
pub use script::Script;
