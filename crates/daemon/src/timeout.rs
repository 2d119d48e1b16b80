//! The timeout of an exchange with Redis or Memcached.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// A reply passes through several tasks, and each waits for its turn in a busy process. So must this many timers.
const STEPS: u32 = 8;
/// A timer of an idle process is late by up to this much.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// Waits for `time` in steps. If this process is paused or busy beyond a step, that is not held against the server.
pub async fn within<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    let mut left = time;
    loop {
        let step = left.min(time / STEPS);
        let start = Instant::now();
        if let Ok(result) = timeout(step, &mut work).await {
            return result;
        }

        left = left.saturating_sub(start.elapsed().min(step + TIMER_RESOLUTION));
        if left.is_zero() {
            break;
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {time:?}")))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_process_is_no_timeout_of_the_server() {
        let limit = Duration::from_millis(20);
        let mut waiting = std::pin::pin!(within(limit, std::future::pending::<io::Result<()>>()));
        for time in [100 * limit].into_iter().chain([Duration::from_millis(3); 6]) {
            assert!(waiting.as_mut().now_or_never().is_none());
            advance(time).await;
        }
        assert!(waiting.now_or_never().is_some_and(|result| result.is_err()));
    }
}
