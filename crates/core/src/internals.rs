//! How the core works, and the terms that its comments use. The exports are for the daemon and the simulator, and may
//! change in any version.
//!
//! **The counts say what is left.** Each key has a PN-counter (`crdt`). Nodes report their grants and refunds to their
//! peers (`gossip`). Each node applies all of them to one bucket or window (`model`) for the whole limit.
//!
//! **A slice is a node's permission to grant a part of a limit without asking its peers** (`escrow`). A check locks
//! one shard of the `table`, and takes its tokens from the key's slice. If there are too few, the request waits
//! (`requests`) while the node asks peers for a piece of their slices.
//!
//! **A recount makes all slices anew from the counts**, whenever the members change (`cluster`). So no token has
//! to be handed over, and none can be lost. `docs/internals/accuracy.md` has the proof.
//!
//! **A lease is a grant that the cluster remembers.** Leases limit concurrent work, and let a caller replace an
//! estimated cost with the real one.
//!
//! **The records are what callers change while the cluster runs**: limits, and the settings and bans of
//! keys.
//!
//! **A node without a share decides provisionally**, with a limiter that has no peers (`requests/provisional`).
//!
//! **A metered limit keeps usage for billing**: each key's text and its ended periods, see `metering`.
//!
//! Each kind of state has one owner, and only `node` knows them all. That module also states the order of all locks.
//!
//! # Terms
//!
//! A function named `handle_*` processes what has arrived. One named `take_*` removes a value and returns it.
//!
//! `docs/reference/glossary.md` has the terms that users meet. The comments of this crate also rely on these:
//!
//! | term | meaning |
//! | --- | --- |
//! | run | One membership of a node. A process begins a new run when it starts, and whenever it has to rejoin. |
//! | count | The tokens that a key has used under one rule. Most keys have one count, and so one table entry. |
//! | level | The tokens that are left. A key's level is that of the whole cluster, computed from its count. |
//! | lapse | The end of a debt that a lower rate has caused. |
//! | in debt | A key or a slice is in debt while its level is negative. |
//! | slow limit | A limit whose window, or whose empty bucket's time to fill, is a minute or more. Others are *fast*. |
//! | share | A node's fraction of a key's limit. |
//! | slice | A node's part of a key's limit: its share, together with the tokens in it. |
//! | piece | A part of a slice on its way to a peer. |
//! | takeover | A recount among the living members while one is dead. It divides only the limits that *continue*. |
//! | division | The slices that one recount or takeover has made. Only slices of the same division exchange pieces. |
//! | cell | One run's grants and refunds in a key's PN-counter. Its type is `crdt::Cell`. |
//! | slot | One unit of a concurrency limit. |
//! | report | A numbered batch of the cells that a run has changed. |
//! | sync | To send a central store or a member all that it has missed. |
//! | link | The ordered messages to one peer. It outlasts a broken connection. |
//! | record | A limit that was set over the API, a key's settings, a ban or a top-up. |
//! | turn | The oldest requests that wait for a key at one node. Peers see a turn as a `Want`. |
//! | digest | For each run, the number of the last report that a node has. |
//! | fold | To drop the cells of a run that has ended. Their tokens stay in the key's usage. |
//! | lineage | Which cluster a table belongs to, and which earlier clusters' usage it includes. |
//! | reset mark | The time of a key's last reset. Cells and pieces carry it, so that older ones can be told apart. |
//! | part | A span of a window whose tokens expire together: a whole fixed window, or a tenth of a sliding one. |
//! | row | What a metered key has used in one period, as it is listed for billing. |
//! | move | A note that the tokens of one row are listed in another, because the key's calendar has changed. |
//! | stay | A metered key's time in one period. A reset begins a new stay, and so does a return after a move. |

pub use crate::cluster::{events, membership, stored, wire};
pub use crate::model::{algorithm, amount, key, records};
pub use crate::requests::queues::deadlines;
pub use crate::requests::{bans, key_changes, pool};

pub mod crdt {
    pub use crate::crdt::*;
}

pub mod escrow {
    pub use crate::escrow::*;
}

pub mod requests {
    pub use crate::requests::*;
}

pub mod store {
    pub use crate::store::*;
}
