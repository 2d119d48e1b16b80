//! The tests that need other programs: Redis, Memcached, gateways, a browser, curl, Python, Node or the last release.
//! `cargo test` leaves them out. `tests/run` installs those programs, and runs these tests.
#![allow(clippy::unwrap_used, clippy::panic)] // clippy exempts only functions with a test attribute

mod api;
mod commands;
mod docs;
mod gateways;
mod limits;
mod memcached;
mod reality;
mod redis;
mod releases;
mod security;
mod seeds;
