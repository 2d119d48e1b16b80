//! A node that stops and starts again: what its callers notice, and what it bills.

mod sockets;
mod systemd;
mod traffic;

const LIMITS: &str = "
[[limit]]
name = 'api'
rate = '1M/50 years'
accuracy = 'strict'
[[rule]]
name = 'web'
unavailable = 'deny'
limits = [{ limit = 'api', key = ['header:x-customer'] }]
";
