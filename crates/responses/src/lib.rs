//! The responses of the HTTP API. The daemon writes them, the commands and the doctor read them, and the OpenAPI
//! document is derived from them.
//!
//! A command also talks to daemons of the last release and of later ones. So it ignores fields that it doesn't know, and
//! a state keeps an unknown word. A field that the last release lacks needs a `serde(default)` until the next release.
#![allow(missing_docs)] // the comments become the OpenAPI document, which needs none that repeats a name

mod checks;
mod cluster;
mod customers;
#[cfg(feature = "fixtures")]
pub mod fixtures;
mod health;
mod history;
mod journal;
mod keys;
mod limits;
mod recording;
pub mod schemas;
mod settings;
mod states;
mod usage;
mod warnings;

use spillgate_core::time::Nanos;

pub use checks::{Decision, Lease, Leases, Problem, Refunded};
pub use cluster::{Cluster, Member, MemcachedServer, Redis};
pub use customers::{Customer, CustomerLimit, MixedPlans};
pub use health::{
    CertificateHealth, Enforcement, Health, HiddenUsage, HidingLimit, Hold, LinkHealth, RuleEntry, RuleTypo,
    SeedHealth, SharedAddress, WebhookHealth,
};
pub use history::{History, LimitHistory, NodeRates, Rates};
pub use journal::{
    BusyClient, ChangeRow, Changes, Coverage, CoveredNode, DenialRow, Denials, DeniedKey, InlineLimit, InlineLimits,
    only_in,
};
pub use keys::{Ban, BansPage, Key, LiftedBan, NodeUse, RecentUse, Replica, Top, TopKey};
pub use limits::{BanRule, DeletedLimit, Limit, Limits, OffLimit, Override, Plan, Rate, SetLimit, Switched};
pub use recording::Recording;
pub use settings::{KeySettings, KeysPage, KeysSet, ScheduledChange};
pub use states::{NodeState, SeedState, ServerState};
pub use usage::{PlanUsage, UsagePage, UsagePeriods, UsageRaised, UsageRow};
pub use warnings::{Orphans, Warning};

/// Milliseconds with three decimals, since times between nodes are often shorter than one millisecond.
pub fn millis(time: Nanos) -> f64 {
    (time.0 / 1_000) as f64 / 1e3
}
