//! A client of the rate limiter spillgate, and tower layers for axum and tonic.
//!
//! ```no_run
//! # async fn example() -> Result<(), spillgate_client::Error> {
//! use spillgate_client::{Check, Client};
//!
//! let spillgate = Client::new("http://127.0.0.1:8470")?;
//! let decision = spillgate.check(&Check::new("api", "user:42")).await?;
//! if !decision.allowed { /* 429, with decision.retry_after_ms */ }
//! # Ok(()) }
//! ```

mod addresses;
mod checks;
mod client;
mod customers;
mod cut_short;
mod error;
mod keys;
mod layer;
mod lease;
mod local;
mod masking;
mod message;
mod nodes;
mod outage;
mod places;
mod prefix;
#[cfg(feature = "tls")]
mod tls;
mod transport;
mod usage;

pub use addresses::{first_address, without_query};
pub use client::{Client, Unavailable};
pub use customers::{Customer, CustomerChange, CustomerLimit};
pub use error::{Error, NoResponse};
pub use keys::{Ban, BanPage, KeyPage, KeySettings, ScheduledChange};
pub use layer::{RateLimit, RateLimited, address_key};
pub use lease::{HoldLease, HoldingLease, Lease, LeaseRequest, Leased, LeasedBody};
pub use message::{Check, Counted, Decision, Decisions, Limit, Mode, Refund, Rule};
#[cfg(feature = "tls")]
pub use tls::{Tls, TlsError};
pub use usage::{NewUsage, Periods, PlanUsage, UsagePage, UsageQuery, UsageRaised, UsageRow, UsageSort};
