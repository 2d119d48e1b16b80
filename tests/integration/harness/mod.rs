//! Starts and observes what the tests need: daemons, commands, Redis, browsers, terminals and a bad network.

pub mod browser;
pub mod command;
pub mod daemon;
pub mod http1;
pub mod mount;
pub mod nodes;
pub mod redis_server;
pub mod relay;
pub mod terminal;
pub mod world;
