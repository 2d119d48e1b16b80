//! Sets how many tests with daemons run at once.
//!
//! The test harness runs one test for each core. These tests mostly wait, so that would leave the cores idle. Cargo's
//! configuration can only set a fixed number, for all machines and all tests.

const VARIABLE: &str = "RUST_TEST_THREADS";
/// More than this would starve the daemons on a slow machine with two cores.
const EXTRA_THREADS: usize = 4;

/// Runs before `main` in each test binary that uses this crate. The variable and `--test-threads` still take precedence.
#[ctor::ctor(unsafe)]
fn run_more_tests_than_cores() {
    if std::env::var_os(VARIABLE).is_some() {
        return;
    }

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // SAFETY: before `main`, no other thread reads the environment.
    unsafe { std::env::set_var(VARIABLE, (cores + EXTRA_THREADS).to_string()) };
}
