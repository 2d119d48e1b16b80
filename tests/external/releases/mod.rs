//! The binary under test runs beside the last release.

mod bans;
mod ledger;
mod load;
mod lower_rate;
mod redis;
mod upgrade;
