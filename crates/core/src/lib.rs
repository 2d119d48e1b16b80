//! spillgate's core: one limit, kept exactly by many nodes. The core does no I/O and reads no clock: [`node::Node`]
//! takes events and the time, and returns the messages to send and the responses to give. The daemon and the simulator
//! drive the same code.
//!
//! **The [`counts`] say what is left.** Each key has a PN-counter. Nodes report their grants and refunds to their
//! `peers`, and each node applies all counts to one meter ([`algorithm`]) for the whole limit: the key's level.
//!
//! **A [`slice`](mod@slice) is a node's permission to grant a part of that without asking.** A check locks one shard of
//! the `table`, and takes its tokens from the key's slice. If there are too few, the request waits (`queues`) while
//! the node asks peers for a piece of their slices.
//!
//! **A recount makes all slices anew from the counts**, whenever the members change ([`membership`]). So no token has
//! to be handed over, and none can be lost. `docs/internals/accuracy.md` has the proof.
//!
//! **A [`lease`] is a grant that the cluster remembers.** Leases limit concurrent work, and settle estimates afterwards.
//!
//! **The [`records`] are what callers change while the cluster runs**: limits, and the [`settings`] and [`bans`] of keys.
//!
//! **A metered limit keeps what a company bills by**: each key's text and its ended periods, see [`metering`].
//!
//! Each kind of state has one owner, and only [`node`] knows them all. That module also states the order of all locks.
#![forbid(unsafe_code)]

pub mod algorithm;
pub mod amount;
pub mod bans;
mod clock;
pub mod counts;
pub mod decision;
pub mod gossip;
pub mod key;
pub mod lease;
mod leasing;
pub mod limit;
pub mod membership;
pub mod metering;
pub mod node;
mod outbox;
mod peers;
pub mod pool;
mod protocol;
mod queues;
pub mod records;
mod replication;
pub mod requests;
mod reset;
pub mod settings;
pub mod slice;
pub mod store;
mod summary;
mod table;
pub mod time;
pub mod view;
pub mod waiting;
pub mod wire;

pub use self::limit::rate;
