//! Leases: grants that the cluster remembers until they are released or settled, or expire.
//!
//! Every node has the state of every lease, a [`LeaseState`]. Any node may change it, and two states of a lease merge in
//! any order. This type is unrelated to [`crate::model::records`].
//!
//! **Under a concurrency limit, the leases take the place of the counts.** A key's usage is the sum of its held leases.
//! So no slot can leak, and no slot can be given back twice. Slices and pieces work as under a rate.
//!
//! **Under a rate, a lease is an ordinary grant** of an estimated cost. A *settlement* later says what the grant should
//! have cost. One node, the lease's *keeper*, charges or refunds the difference. The keeper then notes that amount in
//! the lease's state, which is called *booking* it. The keeper is the granting node, or another member while that node
//! is silent or gone.
//!
//! This module has the types that callers and messages use. The module `requests::leases` keeps a node's leases.

mod bookings;
mod encoding;
mod record;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bincode::{Decode, Encode};

pub use self::bookings::{BOOKINGS_MAX, Booking, Bookings, Notes};
pub use self::record::{End, LeaseState};
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, LimitRef};
use crate::model::limit::{LEASE_TTL_MAX, Rule};
use crate::model::time::Nanos;

/// A node grants no lease while it knows this many that are held.
pub const LEASES_MAX: usize = 100_000;
/// The number of ended leases that a node remembers. It remembers further ones only if a peer may have missed their
/// end, if they have yet to be booked, or for their idempotency keys.
pub const ENDED_MAX: usize = 50_000;
/// By default, a node takes no new idempotency key while it remembers this many. That is room for 1000 a second.
pub const IDEMPOTENCY_KEYS_DEFAULT: usize = 600_000;
/// A node remembers a lease for this long after its expiry time, even if the lease was ended earlier.
pub const REMEMBERED: Nanos = Nanos::from_secs(600);
/// The longest label of a holder, in bytes.
pub const HOLDER_BYTES_MAX: usize = 256;
/// The longest time for which a node remembers a lease without a renewal.
pub(crate) const KEPT_MAX: Nanos = LEASE_TTL_MAX.plus(REMEMBERED);

/// Names a lease. Whoever knows it can end the lease, so it should be random.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct LeaseId(pub u128);

impl LeaseId {
    /// The first byte of the id if the lease was requested with an idempotency key.
    pub(crate) const MARKER: u128 = 0xa5 << 120;

    /// Makes an id of random bits, for a lease without an idempotency key.
    #[must_use]
    pub const fn random(bits: u128) -> Self {
        if Self(bits).has_idempotency_key() { Self(!bits) } else { Self(bits) }
    }

    pub(crate) const fn has_idempotency_key(self) -> bool {
        self.0 >> 120 == Self::MARKER >> 120
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for LeaseId {
    type Err = LeaseError;

    /// Reads 32 hexadecimal digits.
    fn from_str(text: &str) -> Result<Self, LeaseError> {
        let is_id = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_id {
            return Err(LeaseError::Unknown);
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| LeaseError::Unknown)
    }
}

/// The parameters of a request for a lease, apart from its check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The id that the lease gets.
    pub id: LeaseId,
    /// How long the lease lasts without a renewal. The rule's `lease_ttl` is the default and the maximum.
    pub ttl: Option<Nanos>,
    /// A label of at most [`HOLDER_BYTES_MAX`] bytes.
    pub holder: Option<Arc<str>>,
    /// Whether a lease under a rate is refunded if it expires.
    pub refunds_on_expiry: bool,
}

/// A request for a lease.
#[derive(Clone, Debug)]
pub struct LeaseRequest<'a> {
    /// The tokens to hold.
    pub check: Check<'a>,
    /// How long the request may wait for the tokens.
    pub wait: Nanos,
    /// The id and the options of the lease.
    pub terms: Terms,
}

/// A charge or a refund with an idempotency key. It counts once in the whole cluster, however often it is sent.
///
/// The nodes remember it for [`REMEMBERED`].
#[derive(Clone, Copy, Debug)]
pub struct IdempotentRequest<'a> {
    /// The id that the caller has given the request.
    pub idempotency_key: &'a str,
    /// The limit.
    pub limit: LimitRef<'a>,
    /// The key that is counted.
    pub key: &'a str,
    /// The tokens to charge or to refund.
    pub cost: u64,
    /// Whether the request is a refund.
    pub is_refund: bool,
    /// For a check of a batch, a hash of that whole batch.
    pub batch: Option<&'a str>,
}

/// Why an [`IdempotentRequest`] must not be carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdempotencyError {
    /// Another request has had the same idempotency key.
    #[error("this idempotency key belongs to another request; give each request a key of its own")]
    OtherRequest,
    /// The node does not know which requests its peers have carried out, or could not tell them of this one.
    #[error(
        "this node is joining or leaving its cluster, so it can't tell whether the request has counted; send it again"
    )]
    Unavailable,
    /// The node has no room for another idempotency key. This is the number that it has room for.
    #[error(
        "this node remembers {0} idempotency keys of the last ten minutes, and has no room for another; send the \
         request again later, or raise max_idempotency_keys in [node] and restart all nodes"
    )]
    TooMany(usize),
}

/// The result of [`crate::node::Node::acquire`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acquired {
    /// The final decision. The lease exists if the decision allows the request.
    Decided(Decision),
    /// The request waits after this denial. [`crate::node::Outbox::answer`] receives the final decision.
    Waiting(Decision),
    /// The limit has a rate. The caller decides the check as any other, and then calls [`crate::node::Node::reserve`].
    NeedsCheck,
}

/// What a holder does with a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Renews the lease, so that its time to live starts again.
    Renew,
    /// Gives all tokens of the lease back.
    Release,
    /// Replaces the lease's estimated cost by the actual cost.
    Settle(u64),
}

/// The oldest requests that wait at a node for a key, as the node describes them to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Want {
    /// The wall-clock time at which the first of them arrived.
    pub since: u64,
    /// The sum of their costs. 0 if no request waits any more. Under a window, the sum includes the node's later
    /// requests of the same priority, up to the key's capacity.
    pub cost: u64,
    /// The tokens that the node lacks.
    pub need: Amount,
}

/// Whether a lease is held, or how it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The lease holds its tokens.
    Held,
    /// The holder has given the tokens back.
    Released,
    /// The holder has named the actual cost.
    Settled,
    /// The lease was not renewed in time.
    Expired,
}

impl State {
    /// The name in responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::Released => "released",
            Self::Settled => "settled",
            Self::Expired => "expired",
        }
    }
}

/// A lease as a node sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseView {
    /// The lease's id.
    pub id: LeaseId,
    /// The rule under which the lease was granted.
    pub rule: Arc<Rule>,
    /// The key.
    pub key: Arc<str>,
    /// The tokens that were granted, or the actual cost after a settlement.
    pub cost: u64,
    /// The holder's label.
    pub holder: Option<Arc<str>>,
    /// The node that has granted the lease.
    pub node: Arc<str>,
    /// Whether the lease is held, or how it has ended.
    pub state: State,
    /// The time since the grant, by the wall clock.
    pub age: Nanos,
    /// How long the lease lasts without a renewal.
    pub ttl: Nanos,
    /// The time until the lease expires. Zero unless the lease is held.
    pub expires_in: Nanos,
    /// Whether the key's counts reflect the lease's current cost, so that nothing is left to charge or refund.
    pub is_booked: bool,
    /// What is left of the delay that a leaky bucket has given the grant.
    pub delay: Nanos,
}

/// The leases under one limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTally {
    /// Leases that are held in the whole cluster.
    pub held: u64,
    /// Leases that have expired while this node was their keeper. Only the keeper counts an expiry, so that the sum
    /// over all nodes counts each lease once.
    pub expired: u64,
}

/// Why a lease can't be granted or changed. Nothing was changed then.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// The check is invalid.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// The holder's label is too long.
    #[error("holder has {0} bytes, it may have at most {HOLDER_BYTES_MAX}")]
    Holder(usize),
    /// Too many leases are held.
    #[error("{LEASES_MAX} leases are held, and a node keeps no more; release leases, or shorten lease_ttl")]
    TooMany,
    /// The key holds this many leases, and that is at least the number that the node still has room for.
    #[error(
        "the key holds {0} leases, and may hold no more than are still free of the {LEASES_MAX} that a node keeps; \
         release leases, or shorten lease_ttl"
    )]
    TooManyOfKey(usize),
    /// The node does not know the lease.
    #[error("the lease has ended long ago, or has never existed")]
    Unknown,
    /// The node is joining or has left the cluster, so it could not send a change to its peers.
    #[error("this node is joining or leaving its cluster; try again, or ask another node")]
    Unavailable,
    /// The lease has ended in this way.
    #[error("the lease has ended: it is {}", .0.as_str())]
    Ended(State),
    /// A lease under a concurrency limit has no cost to settle.
    #[error("limit {0:?} limits concurrency, so there is no cost to settle; release the lease")]
    NoRate(String),
}
