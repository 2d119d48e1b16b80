//! What only the entry of a metered key does. [`crate::metering`] defines the terms.

mod calendar;
mod cancel;
mod clock;
mod names;
mod stays;

use super::Entry;
use crate::metering::Periods;

/// A key's ended periods, if it has any. Only this module reads the field.
#[derive(Clone, Debug, Default)]
pub(super) struct History(Option<Box<Periods>>);

/// Makes all changes to a key's [`History`], and keeps its level and its slice in step with that.
#[derive(Debug)]
pub struct MeteredKey<'e> {
    entry: &'e mut Entry,
}

impl Entry {
    pub const fn metered(&mut self) -> MeteredKey<'_> {
        MeteredKey { entry: self }
    }
}
