//! Tests the daemon from outside, with real processes and sockets. All tests are in one binary, so that it is built
//! only once. Those that need other programs are in `tests/external`.
#![allow(clippy::unwrap_used, clippy::panic)] // clippy exempts only functions with a test attribute

mod api;
mod chaos;
mod cluster;
mod commands;
mod customers;
// its faults need LD_PRELOAD
#[cfg(target_os = "linux")]
mod disks;
mod docs;
mod gateways;
mod incidents;
mod leases;
mod limits;
mod reality;
mod relay;
mod releases;
// its stand-in for systemd needs MSG_CMSG_CLOEXEC
#[cfg(target_os = "linux")]
mod restarts;
mod security;
mod tuning;
mod webhooks;
