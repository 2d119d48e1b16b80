//! What nodes exchange about metered keys, beside their counts. [`crate::metering`] defines the terms.

pub(super) mod finality;
pub(super) mod saved_cells;
