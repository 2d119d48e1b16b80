//! Redis as the central store.

pub mod always;
mod chaos;
mod fallback;
mod faults;
mod resp;
mod start;
mod user;
