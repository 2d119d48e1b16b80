//! The binary under test runs beside the last release.

mod ledger;
mod load;
mod redis;
mod upgrade;
