//! Checks one key seven times. A fresh node allows five requests and denies the rest.
//!
//! ```sh
//! spillgate serve --limit api=5/m
//! cargo run -p spillgate-client --example check   # in another terminal
//! ```
//!
//! Set `SPILLGATE_URL` if the node is not at `http://127.0.0.1:8470`.

use std::process::ExitCode;
use std::time::Duration;

use spillgate_client::{Check, Client, Error, Unavailable};

#[tokio::main]
async fn main() -> ExitCode {
    let url = std::env::var("SPILLGATE_URL").unwrap_or_else(|_| "http://127.0.0.1:8470".to_owned());
    if let Err(error) = run(&url).await {
        eprintln!("error: {error}");
        eprintln!("This example needs `spillgate serve --limit api=5/m` at {url}. SPILLGATE_URL sets another address.");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run(url: &str) -> Result<(), Error> {
    // By default, the client fails open: it allows a request if no node responds within 100 ms.
    let client = Client::new(url)?.timeout(Duration::from_secs(2)).unavailable(Unavailable::Error);

    for _ in 0..7 {
        let decision = client.check(&Check::new("api", "user:42")).await?;
        match (decision.allowed, decision.retry_after_ms) {
            (true, _) => println!("allowed, {} remaining", decision.remaining),
            (false, Some(wait_ms)) => println!("denied, retry in {wait_ms} ms"),
            (false, None) => println!("denied"),
        }
    }
    Ok(())
}
