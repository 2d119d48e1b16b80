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
mod floods;
mod leaving;
mod mixed;
mod model;
mod outages;
mod overload;
mod paths;
mod pipelines;
mod rejections;
mod resp;
mod restore;
mod rollback;
mod sentinel;
mod start;
mod usage;
mod user;
