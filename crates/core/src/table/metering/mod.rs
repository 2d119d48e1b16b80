//! What a shard does only for metered keys. [`crate::metering`] defines the terms.

mod cancel;
mod keys;
pub(super) mod log;
mod rows;
pub(super) mod unsaved;
