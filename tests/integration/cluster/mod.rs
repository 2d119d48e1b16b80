//! Several nodes that share their limits while members come, go and fail.

mod accuracy;
mod any_node;
mod churn;
mod dead_node;
mod forming;
mod joining;
mod leaving;
mod logs;
mod outages;
pub mod outdated;
pub mod overload;
mod persistence;
mod provisional;
mod returning;
mod stopping;
mod unavailable;
mod waits;
