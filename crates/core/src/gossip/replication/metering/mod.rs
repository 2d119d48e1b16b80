//! What nodes exchange about metered keys, beside their counts. [`crate::metering`] defines the terms.

pub(super) mod finality;
pub(super) mod hidden;
mod overlap;
mod receive;
pub(super) mod saved_cells;
mod send;

pub use self::hidden::HiddenUsage;
pub use self::receive::{Place, after_merge, before_adding_piece, is_spared_by_reset, place_of};
pub use self::send::{after_copy, before_ask, before_piece, before_report, ended_counts, send_losses, send_name};
