//! The commands of the `spillgate` binary. `spillgate serve` runs the node of `spillgate-daemon`.

pub mod cli;
