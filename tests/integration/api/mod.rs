//! The HTTP API and the Redis protocol of a node.

mod charge;
mod general_redis;
mod history;
mod http;
mod http2;
pub mod listeners;
mod metrics;
mod pipelines;
mod rejections;
mod resp;
