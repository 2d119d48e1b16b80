//! What nodes exchange about metered keys, beside their counts. [`crate::metering`] defines the terms.

pub(super) mod finality;
pub(super) mod hidden;
mod overlap;
mod receive;
pub(super) mod saved_cells;
mod send;

pub use self::hidden::HiddenUsage;
pub use self::receive::{after_merge, before_adding_piece, place_of, rule_for_merge};
pub use self::send::{after_copy, before_ask, before_piece, before_report, copy_for_old_peer, ended_counts, send_name};
