//! What a node tells its operator: metrics, logs, and the history of the last minutes.

pub mod history;
pub mod logs;
pub mod metrics;
pub mod recent;
