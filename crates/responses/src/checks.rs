//! The responses to checks, refunds and leases, and errors.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::warnings::Warning;
use crate::schemas;

/// The decision of a check.
// The daemon writes this response without serde, in `api/render/decided.rs`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Decision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The limit's name.
    pub limit: String,
    /// The key.
    pub key: String,
    /// The tokens that the request has asked for.
    pub cost: u64,
    /// The most tokens that the key can have.
    pub capacity: u64,
    /// The tokens that the key has left, on all nodes together. A charge can make this negative.
    pub remaining: i64,
    /// How long to wait before a denied request is sent again. `null` if it can never be allowed.
    pub retry_after_ms: Option<u64>,
    /// How long until the key has all its tokens again, if it uses none meanwhile. For a banned key, how long until the
    /// ban ends. It is 0 under a concurrency limit, because nobody knows when the leases end.
    pub reset_after_ms: u64,
    /// Under a leaky bucket, how long an allowed request should wait for its turn.
    pub delay_ms: u64,
    #[schema(schema_with = schemas::reason)]
    pub reason: Option<String>,
    /// Present and `true` if the limit is a dry run, or is switched off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// The window of the header `RateLimit-Policy`. It is absent unless that header has rounded it up to seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window_ms: Option<u64>,
    /// Present and `false` if the node has stopped while the request waited. The reason is then `unavailable`. The
    /// request has taken nothing, so it can be sent to another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken: Option<bool>,
}

/// What a refund or a reset has given back.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Refunded {
    /// The limit's name.
    pub limit: String,
    /// The key.
    pub key: String,
    /// The tokens that were given back. They are fewer than requested if the key had used fewer.
    pub refunded: u64,
    /// The most tokens that the key can have.
    pub capacity: u64,
    /// The tokens that the key has now.
    pub remaining: u64,
    /// Present if the key is an address that a rule counts under another key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// Tokens that a holder has taken for a time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Lease {
    #[schema(schema_with = schemas::lease_id)]
    pub lease: String,
    /// The limit's name.
    pub limit: String,
    /// The key, or only its end if the limit's keys are secret.
    pub key: String,
    /// The tokens that the lease holds.
    pub cost: u64,
    /// The label that the request for the lease has given.
    pub holder: Option<String>,
    /// The node that has granted the lease.
    pub node: String,
    #[schema(schema_with = schemas::lease_state)]
    pub state: String,
    /// The time since the lease was granted.
    pub age_ms: u64,
    /// How long the lease lasts unless it is renewed.
    pub expires_in_ms: u64,
}

/// The oldest leases that are held, and how many are held in all.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Leases {
    /// The leases, the oldest first.
    pub leases: Vec<Lease>,
    /// How many leases match the query, including those beyond `n`.
    pub total: usize,
}

/// An error, as in RFC 9457.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
// A proxy in front of the daemon may send fewer fields.
#[serde(default)]
pub struct Problem {
    /// The kind of error, like `urn:spillgate:problem:unknown-limit`.
    #[schema(required)]
    pub r#type: String,
    /// The kind of error in words.
    #[schema(required)]
    pub title: String,
    /// The HTTP status.
    #[schema(required, minimum = 400, maximum = 599)]
    pub status: u16,
    /// What is wrong, and what to do about it.
    #[schema(required)]
    pub detail: String,
    /// The index of the item at fault, if the request has a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<usize>,
    /// Present and `false` if a request with status 503 has changed nothing, so that it can be sent to another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken: Option<bool>,
}
