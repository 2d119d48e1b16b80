//! What the customers of a metered limit are told, and what the nodes list. See [`crate::scenario::Billing`].
//!
//! Each grant of a customer costs another power of four: 1, 4, 16 and so on. Written in base four, the usage of a row
//! therefore says which grants it contains. For example, 17 is the first and the third grant, and 2 is the first one
//! counted twice.

/// The grants of one customer. The cost of the last one is just below the most that a request may cost.
pub const GRANTS_MAX: u32 = 15;

/// The cost of a customer's grant with this number, from 0.
#[must_use]
pub const fn cost_of(grant: u32) -> u64 {
    1 << (2 * grant)
}

/// What a customer has used in one period. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UsageRow {
    /// The customer's number.
    pub customer: u32,
    /// When the period begins.
    pub starts: u64,
    /// When the period ends.
    pub ends: u64,
    /// The tokens.
    pub used: u64,
    /// The customer's plan.
    pub plan: Option<String>,
    /// The tokens of the customer's rate.
    pub capacity: Option<u64>,
    /// Whether the node says that the row may be billed.
    pub is_final: bool,
}

/// Something that has happened at one node.
#[derive(Clone, Copy, Debug)]
pub enum BillingEvent<'a> {
    /// The node has granted or charged tokens.
    Granted {
        /// The customer's number.
        customer: u32,
        /// The number of the grant, see [`cost_of`].
        grant: u32,
        /// Whether this is the part of a settlement above the estimate, or a charge with an idempotency key. Another
        /// node may count that, and later.
        is_settlement: bool,
        /// The length of the customer's running period at that node, in nanoseconds.
        period: u64,
    },
    /// The node has granted tokens provisionally. It counts them when it has joined.
    GrantedProvisionally {
        /// The customer's number.
        customer: u32,
        /// The number of the grant.
        grant: u32,
    },
    /// The node's disk has all its provisional grants.
    SavedProvisional,
    /// The node has counted its provisional grants, including those from its disk.
    BilledProvisional,
    /// The node has given the tokens of a grant back.
    Refunded {
        /// The customer's number.
        customer: u32,
        /// The number of the grant.
        grant: u32,
        /// Whether a lease was settled for nothing. Another node may count that, and later.
        is_settlement: bool,
    },
    /// The node has counted a charge again, because it did not know its idempotency key.
    Repeated {
        /// The customer's number.
        customer: u32,
        /// The number of the grant.
        grant: u32,
    },
    /// The node has reset a customer.
    Reset {
        /// The customer's number.
        customer: u32,
    },
    /// The node has read a customer's count in Redis.
    Compared {
        /// The customer's number.
        customer: u32,
        /// The count in Redis.
        stored: u64,
        /// The usage of the customer's running period at the node.
        used: u64,
        /// The length of that period, in nanoseconds.
        period: u64,
    },
    /// An administrator has changed the limit, or the settings of a customer.
    Changed,
    /// The node lists these rows, and no others. A node that is joining lists nothing.
    Listed(&'a [UsageRow]),
    /// The node has dropped usage because its table is full, and says so.
    Evicted,
    /// The node's disk has all that the node has counted.
    Saved,
}
