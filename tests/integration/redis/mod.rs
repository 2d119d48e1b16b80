//! Redis as the central store.

mod always;
mod chaos;
mod fallback;
mod faults;
mod resp;
mod start;
mod user;
