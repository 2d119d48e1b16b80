//! Redis as the central store.

mod agreement;
mod always;
mod certificates;
mod changes;
mod chaos;
mod deleted;
mod fallback;
mod faults;
mod features;
mod leaving;
mod mixed;
mod model;
mod outages;
mod overload;
mod pipelines;
mod resp;
mod restore;
mod rollback;
mod sentinel;
mod start;
mod usage;
mod user;
