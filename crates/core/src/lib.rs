//! Rate limits for one process, or shared by many nodes without a central store.
//!
//! # In one process
//!
//! ```
//! use spillgate_core::RateLimiter;
//!
//! let limiter = RateLimiter::new("100/s".parse()?)?;
//! let now = std::time::UNIX_EPOCH.elapsed()?;
//! let decision = limiter.check("alice", 1, now)?;
//! assert!(decision.allowed && decision.remaining == 99);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The crate does no I/O and reads no clock, so each call takes the time. [`RateLimiter::with_rule`] takes other
//! [algorithms](limit::Algorithm).
//!
//! # On many nodes
//!
//! A [`node::Node`] has several limits, refunds, [leases](lease) and [usage for billing](metering). It takes events,
//! and returns the messages for its peers. The code that calls it and carries those messages is the *driver*. The daemon
//! `spillgate` and its simulator each have one.
//!
//! To read the source, begin with `src/internals.rs`.
#![forbid(unsafe_code)]

// From the bottom up. A module imports only those before it.
mod model;

mod crdt;
mod escrow;

mod cluster;

pub mod metering;
mod store;

mod table;

pub mod gossip;

mod requests;

pub mod node;

#[doc(hidden)]
pub mod internals;

pub use self::cluster::view;
pub use self::crdt::lease_state as lease;
pub use self::model::limit::rate;
pub use self::model::{decision, limit, time};
pub use self::node::rate_limiter::RateLimiter;
