//! What all runs have granted and refunded. The counts say what is left of a limit.
//!
//! Each key has a `Counter`, with slots for the runs that have used it. A run numbers its reports, and `Runs` knows
//! up to which number this node has the reports of each run. A [`Lineage`] says which snapshots the counts include.

mod counter;
mod lineage;
mod report;
mod runs;
mod slots;

pub(crate) use self::counter::Counter;
pub use self::counter::{Count, Counted, RunIndex, Slot};
pub(crate) use self::lineage::Addition;
pub use self::lineage::{ANCESTORS_MAX, Lineage};
pub(crate) use self::report::{Pending, Reporter};
pub(crate) use self::runs::Runs;
pub use self::runs::{AWAY_MAX, Progress, RUNS_KEPT, RunId};
