//! The replicated counts: what all nodes have granted and refunded for each key. They say what is left of a limit.
//!
//! - A *run* is one membership of a node in the cluster. A node begins a new run when it starts or has to rejoin.
//! - Each key has a PN-counter, the `Counter`. A [`Cell`] of that counter holds the cumulative grants and
//!   refunds of one run. Only that run increases the cell.
//! - An *update* ([`CellUpdate`]) is the message that carries the current value of one cell to a peer.
//! - A *report* is a numbered batch of a run's updates. `Runs` knows up to which number this node has the reports of
//!   each run.
//! - The *level* of a key is the tokens that are left of its whole limit. Each increase of a cell is applied to the
//!   level once, so the level stays right when the cell is dropped.
//! - To *fold* a run that has ended is to drop its cells. Their tokens stay in the levels.
//! - The *base usage* of a key is the usage that is in no run's cell. It comes from snapshots, imports and dropped
//!   cells.
//!
//! A [`Lineage`] says which snapshots the counts include.

mod ancestor;
mod cells;
mod counter;
pub mod lease_state;
mod lineage;
mod pending;
pub(crate) mod reset;
mod runs;

pub use self::ancestor::Ancestor;
pub(crate) use self::counter::Counter;
pub use self::counter::{Cell, CellUpdate, Counted, RunIndex};
pub(crate) use self::lineage::Addition;
pub use self::lineage::{ANCESTORS_MAX, Lineage};
pub(crate) use self::pending::{Pending, Reporter};
pub(crate) use self::runs::Runs;
pub use self::runs::{AWAY_MAX, Progress, RUNS_KEPT, RunId};
