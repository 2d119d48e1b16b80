//! A simulator that runs the daemon's core, and the strategies of other rate limiters, on virtual time.
//!
//! A run takes a [`scenario::Scenario`], a [`strategy::Strategy`] and a seed. It uses one thread and repeats bit for
//! bit. [`run`] drives it with the requests of [`workload`], the messages of [`network`] and the nodes of [`cluster`].
//! The strategy sees them through a [`world::World`]. [`measure`] and the [`checker`]s receive every event as an
//! [`observe::Observation`].

#![forbid(unsafe_code)]

pub mod billing;
pub mod bucket;
pub mod checker;
pub mod cluster;
pub mod event;
pub mod expectations;
pub(crate) mod hash;
pub mod math;
pub mod measure;
pub mod names;
pub mod network;
pub mod observe;
pub(crate) mod open;
pub mod random;
pub(crate) mod recorder;
pub mod repeat;
pub mod report;
pub mod run;
pub mod scenario;
pub mod stage;
pub mod strategy;
pub(crate) mod stream;
pub mod trace;
pub mod workload;
pub mod world;
