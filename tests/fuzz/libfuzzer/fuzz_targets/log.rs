//! See tests/fuzz/targets.rs.
#![no_main]

#[allow(dead_code)] // this target uses only one of the functions
#[path = "../../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    targets::log(bytes);
});
