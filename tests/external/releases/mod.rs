//! The binary under test runs beside the last release.

mod bans;
mod dead_node;
mod ledger;
mod load;
mod lower_rate;
mod redis;
mod upgrade;
