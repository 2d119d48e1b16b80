//! Several nodes that share their limits while members come, go and fail.

pub mod accuracy;
mod any_node;
mod churn;
mod forming;
mod joining;
mod leaving;
mod outages;
pub mod overload;
pub mod persistence;
mod returning;
