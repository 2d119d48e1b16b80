//! spillgate's core: one limit, kept exactly by many nodes. Every node owns a share of every limit and gives away what
//! it does not need. The core does no I/O and reads no clock: [`node::Node`] takes events and the time, and returns the
//! messages to send and the responses to give. The daemon and the simulator drive the same code.
//!
//! **A check** calls `Node::check`, which locks one shard of the `table`. The key's `entry` holds this node's share of
//! the limit and a meter (`algorithm`) that counts the tokens in it. If there are enough, the node takes them and
//! allows the request.
//!
//! **A piece** moves tokens between nodes. If a node lacks tokens, the request waits (`waiting`), and `Node::ask_peers`
//! asks some peers for tokens, with `wire` messages over their `link`s. A peer handles such a message in
//! `Node::receive`. `policy` decides how much it can spare, and the peer cuts a piece off its own share, with the
//! tokens in it. The node that asked adds the piece to its share and decides the waiting request again.
//!
//! **Members** (`members`) determine the share of each node. When they change, every node shrinks its share at once,
//! and grows it only when all members have confirmed the same list (`node/joining.rs`). In between, the tokens move
//! (`node/handover.rs`). So the shares never add up to more than the whole. `docs/accuracy.md` has the proof.
#![forbid(unsafe_code)]

pub mod account;
pub mod algorithm;
pub mod catalog;
mod counter;
pub mod decision;
mod demand;
mod entry;
mod fill;
pub mod gossip;
mod key;
pub mod limit;
mod link;
mod links;
pub mod members;
pub mod node;
pub mod policy;
pub mod rate;
pub mod share;
mod table;
pub mod time;
pub mod untouched;
pub mod view;
pub mod waiting;
pub mod wire;
