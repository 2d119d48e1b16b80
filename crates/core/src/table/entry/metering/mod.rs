//! What only the entry of a metered key does. [`crate::metering`] defines the terms.

mod calendar;
mod cancel;
mod clock;
mod names;
mod stays;
