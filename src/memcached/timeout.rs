//! The timeout of an exchange with a server.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

/// Waits for `time` in two halves, so that a pause of this process uses up only one of them.
pub(super) async fn within<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    for _ in 0..2 {
        if let Ok(result) = timeout(time / 2, &mut work).await {
            return result;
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
        for time in [100 * limit, limit] {
            assert!(waiting.as_mut().now_or_never().is_none());
            advance(time).await;
        }
        assert!(waiting.now_or_never().is_some_and(|result| result.is_err()));
    }
}
