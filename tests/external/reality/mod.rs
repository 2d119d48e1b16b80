//! Compares the simulator's central store with a real one, as [`spillgate_harness::reality`] describes.

mod central;
mod store;
