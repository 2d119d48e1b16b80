//! Compares the simulator with reality. Real processes and the simulator get the same requests at the same times, and
//! the simulator's own code measures both.
//!
//! A real run records on one clock when each request was sent and answered, and the simulator uses these times. The
//! only difference left is that a busy machine responds late. Overshoot depends on the times of the responses. If a
//! response is up to `late` seconds late, the bucket may have gained `rate * late` tokens meanwhile, which look like
//! overshoot. So each run tolerates as much overshoot as the machine's longest delay explains. Late messages between nodes
//! also change utilisation and denials; the tests state by how much. A run with larger differences may be repeated,
//! but the invariants of each accuracy must hold in every run.

pub mod arrivals;
pub mod twin;

use tokio::sync::{Mutex, MutexGuard};

/// How often a run may be repeated if a busy machine causes differences.
pub const TRIES: usize = 3;

/// Lets only one of these runs go on at a time, so that they don't slow each other down.
pub async fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::const_new(());
    TURN.lock().await
}
