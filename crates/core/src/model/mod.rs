//! Limits and their arithmetic: what a single limiter would need too.

pub mod algorithm;
pub mod amount;
pub mod decision;
pub mod key;
pub mod limit;
pub mod pace;
pub mod records;
pub mod time;
