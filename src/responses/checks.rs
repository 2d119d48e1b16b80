//! The responses to checks, refunds and leases, and errors.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schemas;

/// The decision of a check.
// The daemon writes this response without serde, in `api/answer/decided.rs`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Decision {
    pub allowed: bool,
    pub limit: String,
    pub key: String,
    pub cost: u64,
    pub capacity: u64,
    /// A charge can make this negative.
    pub remaining: i64,
    /// `null` if the check is never granted.
    pub retry_after_ms: Option<u64>,
    pub reset_after_ms: u64,
    pub delay_ms: u64,
    #[schema(schema_with = schemas::reason)]
    pub reason: Option<String>,
}

/// What a refund or a reset has given back.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Refunded {
    pub limit: String,
    pub key: String,
    pub refunded: u64,
    pub capacity: u64,
    pub remaining: u64,
}

/// Tokens that a holder has taken for a time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Lease {
    #[schema(schema_with = schemas::lease_id)]
    pub lease: String,
    pub limit: String,
    pub key: String,
    pub cost: u64,
    pub holder: Option<String>,
    pub node: String,
    #[schema(schema_with = schemas::lease_state)]
    pub state: String,
    pub age_ms: u64,
    pub expires_in_ms: u64,
}

/// The oldest leases that are held, and how many are held in all.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Leases {
    pub leases: Vec<Lease>,
    pub total: usize,
}

/// An error, as in RFC 9457.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Problem {
    #[schema(required)]
    pub r#type: String,
    #[schema(required)]
    pub title: String,
    #[schema(required, minimum = 400, maximum = 599)]
    pub status: u16,
    #[schema(required)]
    pub detail: String,
    /// The index of the item at fault, if the request has a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<usize>,
}
