//! What all protocols share for an operator: fills the [journal](crate::journal), reads those of the peers, and finds
//! what a command reaches.

mod ban_reach;
mod handles;
mod key_use;
mod names;
pub(super) mod network_bans;
mod queries;
mod reach;
mod record;
mod stores;

pub use self::ban_reach::unsent_names;
pub use self::queries::Polls;
pub(super) use self::queries::{Freshness, Query};
pub(crate) use self::queries::{Stock, stock_of};
