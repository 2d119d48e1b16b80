//! A plain central limiter for one key. Its limit does not refill during a test.

use std::fmt;

use serde_json::{Value, json};

/// The capacity of every limit, and of its plans.
pub const CAPACITY: i64 = 1000;
pub const GOLD: i64 = 2000;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Check,
    Peek,
    Charge,
    Count,
    Refund,
    Reset,
    State,
    /// Takes a lease, or settles or releases one.
    Lease,
    /// Two checks and one under a limit that is unlimited or blocked, all or none.
    All,
    /// Three checks, each by itself.
    Each,
    /// A check, a charge and a peek in one pipeline of the Redis protocol.
    Pipeline,
    /// An import of usage, under a metered limit.
    Import,
    /// A charge of nothing. The node then knows the key's count.
    Touch,
    /// A check of all that is left.
    Drain,
}

impl Kind {
    /// The kinds that are sent at random.
    pub const ALL: [Self; 12] = [
        Self::Check,
        Self::Peek,
        Self::Charge,
        Self::Count,
        Self::Refund,
        Self::Reset,
        Self::State,
        Self::Lease,
        Self::All,
        Self::Each,
        Self::Pipeline,
        Self::Import,
    ];
}

pub struct Lease {
    pub id: String,
    /// The node that has granted it.
    pub node: usize,
    pub cost: i64,
    pub is_before_reset: bool,
    /// Whether the node that has granted it has restarted since.
    pub is_before_restart: bool,
}

/// A key under a limit.
pub struct Account {
    /// The limit's name, or the rule that the requests define.
    pub limit: Value,
    pub key: String,
    /// The plan that the requests name.
    pub plan: Option<&'static str>,
    pub kinds: Vec<Kind>,
    /// The node that gets the requests while the nodes are apart.
    pub home: usize,
    /// Whether that node gets the other requests too.
    pub stays_home: bool,
    pub capacity: i64,
    pub used: i64,
    pub leases: Vec<Lease>,
    pub history: Vec<String>,
}

impl Account {
    pub fn new(limit: Value, key: String, plan: Option<&'static str>, kinds: Vec<Kind>, home: usize) -> Self {
        let capacity = if plan.is_some() { GOLD } else { CAPACITY };
        Self {
            limit,
            key,
            plan,
            kinds,
            home,
            stays_home: false,
            capacity,
            used: 0,
            leases: Vec::new(),
            history: Vec::new(),
        }
    }

    pub fn body(&self, cost: i64) -> Value {
        let mut body = json!({"limit": self.limit, "key": self.key, "cost": cost});
        if let Some(plan) = self.plan {
            body["plan"] = json!(plan);
        }
        body
    }

    /// Negative in debt.
    pub const fn left(&self) -> i64 {
        self.capacity - self.used
    }

    pub fn remaining(&self) -> i64 {
        self.left().max(0)
    }

    /// Decides a check, and returns what the response must say.
    pub fn check(&mut self, cost: i64) -> Value {
        let allowed = cost <= self.left();
        self.used += if allowed { cost } else { 0 };
        json!({"allowed": allowed, "remaining": self.remaining(), "capacity": self.capacity})
    }

    /// Returns the tokens that are given back.
    pub fn refund(&mut self, cost: i64) -> i64 {
        let refunded = cost.min(self.used);
        self.used -= refunded;
        refunded
    }

    pub fn reset(&mut self) -> i64 {
        self.leases.iter_mut().for_each(|lease| lease.is_before_reset = true);
        std::mem::take(&mut self.used)
    }

    pub fn settle(&mut self, lease: &Lease, cost: i64) {
        if cost > lease.cost {
            self.used += cost - lease.cost;
        } else if !lease.is_before_reset {
            self.refund(lease.cost - cost);
        }
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = self.plan.map(|plan| format!(" with the plan {plan}")).unwrap_or_default();
        write!(f, "{} under {}{plan}: {}", self.key, self.limit, self.history.join(", "))
    }
}
