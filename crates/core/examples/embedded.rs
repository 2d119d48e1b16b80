//! A rate limiter inside one process: `cargo run -p spillgate-core --example embedded`.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use spillgate_core::RateLimiter;

fn main() -> Result<(), Box<dyn Error>> {
    // Each key has a bucket of two tokens, and regains one every 500 ms.
    let limiter = RateLimiter::new("2/s".parse()?)?;
    let mut out = io::stdout().lock();

    for (millis, user) in [(0, "alice"), (0, "alice"), (100, "alice"), (100, "bob"), (600, "alice")] {
        // The limiter reads no clock. A server would pass `std::time::UNIX_EPOCH.elapsed()?`.
        let now = Duration::from_millis(millis);
        let decision = limiter.check(user, 1, now)?;

        if decision.allowed {
            writeln!(out, "{millis:>3} ms: {user} is allowed, {} left", decision.remaining)?;
        } else {
            writeln!(out, "{millis:>3} ms: {user} is denied, retry after {:?}", Duration::from(decision.retry_after))?;
        }
    }
    Ok(())
}
