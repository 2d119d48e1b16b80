//! Records the requests of a limit for `spillgate tune`.
//!
//! The command polls. The first poll begins a recording at each node, and every poll takes a [`RecordedPart`]: the requests since
//! the poll before. So a node holds only a fraction of a second, and drops a recording that nobody polls any more.
#![allow(missing_docs)] // only spillgate's other crates use this one, so a name needs no comment that repeats it

mod action;
mod earlier;
mod part;
mod recorder;
mod sample;
#[cfg(test)]
mod tests;

pub use self::action::{Action, Outcome};
pub use self::part::{PartKey, RecordedPart, RecordedRule};
pub use self::recorder::{Event, Poll, RECORDINGS_MAX, Recorder};
pub use self::sample::{Bounds, KeyName, Request, Sample, SampledKey};
