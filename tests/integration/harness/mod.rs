//! Starts and observes what the tests need: daemons, commands, Redis, browsers, terminals and a bad network.

pub mod browser;
pub mod command;
pub mod daemon;
pub mod data_dir;
pub mod http1;
pub mod metrics;
pub mod mount;
pub mod nodes;
pub mod overshoot;
pub mod pipeline;
pub mod ports;
pub mod redis_node;
pub mod redis_server;
pub mod relay;
pub mod seeds;
pub mod signals;
pub mod terminal;
pub mod world;
