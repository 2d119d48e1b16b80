//! Marks the errors that keep the daemon from starting.

use std::fmt;

/// The context of an error that kept the daemon from starting although its configuration is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CouldNotStart;

impl fmt::Display for CouldNotStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("could not start")
    }
}
