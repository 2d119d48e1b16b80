//! The binary under test reads the data of all released versions.

mod samples;
