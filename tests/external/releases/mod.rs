//! The binary under test runs beside the last release, and reads what each release has written to a store.

mod bans;
mod credentials;
mod customers;
mod dead_node;
mod ledger;
mod load;
mod lower_rate;
mod migration;
mod redis;
mod stores;
mod upgrade;
