//! The messages in `spillgate.snapshot` and `spillgate.usage`, as Protocol Buffers.
//!
//! A new field takes the next free tag. A file that lacks it has the field's default, and an earlier version skips it. No
//! tag is ever used again. Times are nanoseconds, and wall-clock times count from the Unix epoch. For *cell*, *run*, *stay*
//! and *move*, see the terms in `internals.rs`.

use prost::Message;

/// A part of a snapshot.
///
/// A snapshot is written in *rounds*. Round 0 has the whole table. Each later round has what has changed, and replaces
/// what earlier rounds say about those keys and leases.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotPart {
    /// The wall-clock time at which the part was taken.
    #[prost(fixed64, tag = "1")]
    pub wall: u64,
    /// The rules that the part names by their indices.
    #[prost(message, repeated, tag = "2")]
    pub rules: Vec<Rule>,
    /// The runs that the part names by their indices.
    #[prost(message, repeated, tag = "3")]
    pub runs: Vec<Run>,
    /// The number of the part's round.
    #[prost(uint64, tag = "4")]
    pub round: u64,
    /// Whether this is the round's last part. A round after the first counts only if it is complete.
    #[prost(bool, tag = "5")]
    pub ends_round: bool,
    /// Some keys.
    #[prost(message, repeated, tag = "6")]
    pub keys: Vec<Key>,
    /// The lineage of the table that the keys' unsent counts come from.
    #[prost(message, optional, tag = "7")]
    pub lineage: Option<Lineage>,
    /// If those counts are carried over from an earlier snapshot, the wall-clock time of its last round.
    #[prost(fixed64, optional, tag = "8")]
    pub carried_from: Option<u64>,
    /// Some leases.
    #[prost(message, repeated, tag = "9")]
    pub leases: Vec<Lease>,
    /// The leases that the snapshot no longer has.
    #[prost(message, repeated, tag = "10")]
    pub removed_leases: Vec<Id>,
    /// Whether the cluster may lack the leases, because the node was cut off. Only the last round counts.
    #[prost(bool, tag = "11")]
    pub has_unsent_leases: bool,
    /// What the node owes a central store. Only the last round counts.
    #[prost(message, repeated, tag = "12")]
    pub handovers: Vec<Handover>,
    /// The names of the cluster's members. Only the last round counts.
    #[prost(string, repeated, tag = "13")]
    pub members: Vec<String>,
}

/// One count of a key in a snapshot. Without levels and unsent counts, it only removes the key's earlier state.
#[derive(Clone, PartialEq, Message)]
pub struct Key {
    /// The id of the count.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The tag by which that id differs from the hash of limit and key.
    #[prost(fixed64, tag = "2")]
    pub count_tag: u64,
    /// One level for each window that the key's requests define, the latest window last.
    #[prost(message, repeated, tag = "3")]
    pub levels: Vec<Level>,
    /// This node's counts that the cluster may lack.
    #[prost(message, repeated, tag = "4")]
    pub unsent: Vec<UnsentCounts>,
}

/// What a key has used under one rule.
#[derive(Clone, PartialEq, Message)]
pub struct Level {
    /// The index of the rule.
    #[prost(uint32, tag = "1")]
    pub rule: u32,
    /// For a bucket, the time after which it is full.
    #[prost(uint64, tag = "2")]
    pub full_in: u64,
    /// For a window, its usage.
    #[prost(message, optional, tag = "3")]
    pub window: Option<Window>,
    /// The tokens from before a lower rate, which a bucket gets back.
    #[prost(message, optional, tag = "4")]
    pub lapse: Option<Lapse>,
}

/// The usage of a window.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Window {
    /// The number of the window.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The tokens that were used in it.
    #[prost(uint64, tag = "2")]
    pub current: u64,
    /// The tokens that were used in the window before it.
    #[prost(uint64, tag = "3")]
    pub previous: u64,
}

/// Tokens that come back at once.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lapse {
    /// The tokens, in millionths.
    #[prost(uint64, tag = "1")]
    pub millionths: u64,
    /// The time after which they come back.
    #[prost(uint64, tag = "2")]
    pub after: u64,
}

/// The unsent counts of a key under one rule.
#[derive(Clone, PartialEq, Message)]
pub struct UnsentCounts {
    /// The index of the rule.
    #[prost(uint32, tag = "1")]
    pub rule: u32,
    /// The key's last reset before the counts.
    #[prost(message, optional, tag = "2")]
    pub reset: Option<Reset>,
    /// The cells.
    #[prost(message, repeated, tag = "3")]
    pub cells: Vec<UnsentCell>,
}

/// A cell that the cluster may lack.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UnsentCell {
    /// The cell.
    #[prost(message, required, tag = "1")]
    pub cell: Cell,
    /// The number of the window's part that it belongs to.
    #[prost(uint64, tag = "2")]
    pub part: u64,
    /// See [`crate::crdt::CellUpdate::missing`], in millionths.
    #[prost(sint64, tag = "3")]
    pub missing: i64,
}

/// See [`super::Handover`] for the fields.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Handover {
    /// The index of the key's rule.
    #[prost(uint32, tag = "1")]
    pub rule: u32,
    #[prost(string, tag = "2")]
    pub key: String,
    #[prost(uint64, tag = "3")]
    pub part: u64,
    #[prost(string, tag = "4")]
    pub owner: String,
    #[prost(uint64, tag = "5")]
    pub id: u64,
    #[prost(uint32, tag = "6")]
    pub server: u32,
    #[prost(sint64, optional, tag = "7")]
    pub sum: Option<i64>,
    #[prost(sint64, tag = "8")]
    pub owed: i64,
    #[prost(uint64, tag = "9")]
    pub saved: u64,
    #[prost(uint64, tag = "10")]
    pub reset: u64,
}

/// A part of the log of usage. It replaces what earlier parts say about its keys.
#[derive(Clone, PartialEq, Message)]
pub struct UsagePart {
    /// The wall-clock time at which the part was taken.
    #[prost(fixed64, tag = "1")]
    pub wall: u64,
    /// The rules that the part names by their indices.
    #[prost(message, repeated, tag = "2")]
    pub rules: Vec<Rule>,
    /// The runs that the part names by their indices.
    #[prost(message, repeated, tag = "3")]
    pub runs: Vec<Run>,
    /// The counts that have been removed. They are dropped before `keys` are restored.
    #[prost(message, repeated, tag = "4")]
    pub removed: Vec<Id>,
    /// Some metered keys.
    #[prost(message, repeated, tag = "5")]
    pub keys: Vec<Usage>,
    /// Some leases of metered limits and concurrency limits.
    #[prost(message, repeated, tag = "6")]
    pub leases: Vec<Lease>,
    /// The usage that rows are known to lack.
    #[prost(message, repeated, tag = "7")]
    pub losses: Vec<Loss>,
    /// The reports whose metered cells are in this part or in earlier ones.
    #[prost(message, optional, tag = "8")]
    pub digest: Option<Digest>,
    /// The rows that have ended by this wall-clock time are final, as this part and the earlier ones have them.
    #[prost(fixed64, tag = "9")]
    pub final_until: u64,
}

/// One count of a metered key.
#[derive(Clone, PartialEq, Message)]
pub struct Usage {
    /// The hash of limit and key.
    #[prost(message, required, tag = "1")]
    pub hash: Id,
    /// The key's text. Empty if it is unknown.
    #[prost(string, tag = "2")]
    pub text: String,
    /// The wall-clock time at which a request last changed the key's plan.
    #[prost(fixed64, tag = "3")]
    pub named_at: u64,
    /// The key's last reset.
    #[prost(message, optional, tag = "4")]
    pub reset: Option<Reset>,
    /// The running stay.
    #[prost(message, required, tag = "5")]
    pub running: Stay,
    /// Whether the running stay also has the cells that it has in the key's previous state, unless it lists them anew.
    #[prost(bool, tag = "6")]
    pub keeps_cells: bool,
    /// The ended stays, the newest first.
    #[prost(message, repeated, tag = "7")]
    pub ended: Vec<Stay>,
    /// The key's moves, the oldest first.
    #[prost(message, repeated, tag = "8")]
    pub moves: Vec<Move>,
    /// The stays that resets have cancelled.
    #[prost(message, repeated, tag = "9")]
    pub cancellations: Vec<Cancellation>,
}

/// The usage of one stay.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Stay {
    /// The index of the stay's rule.
    #[prost(uint32, tag = "1")]
    pub rule: u32,
    /// The number of the period under that rule.
    #[prost(uint64, tag = "2")]
    pub part: u64,
    /// The used tokens, in millionths, as far as they fit.
    #[prost(sint64, tag = "3")]
    pub used: i64,
    /// The whole tokens that don't fit into `used`.
    #[prost(uint64, tag = "4")]
    pub excess: u64,
    /// The cells that the usage includes.
    #[prost(message, repeated, tag = "5")]
    pub cells: Vec<Cell>,
}

/// The tokens in one row of a key go to the row of another period.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Move {
    /// Orders the moves of a key.
    #[prost(uint64, tag = "1")]
    pub at: u64,
    /// The period of the row that the tokens leave.
    #[prost(message, required, tag = "2")]
    pub from: Interval,
    /// The index of the rule of the period that gets the tokens.
    #[prost(uint32, tag = "3")]
    pub rule: u32,
    /// The number of that period.
    #[prost(uint64, tag = "4")]
    pub part: u64,
}

/// See [`crate::cluster::wire::Cancellation`] for the fields.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Cancellation {
    #[prost(message, required, tag = "1")]
    pub period: Interval,
    #[prost(message, required, tag = "2")]
    pub stays: Interval,
    #[prost(uint64, tag = "3")]
    pub mark: u64,
    #[prost(uint64, tag = "4")]
    pub kept_until: u64,
}

/// See [`crate::cluster::wire::Loss`] for the fields.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Loss {
    #[prost(string, tag = "1")]
    pub limit: String,
    #[prost(uint64, tag = "2")]
    pub tokens: u64,
    #[prost(message, required, tag = "3")]
    pub ends: Interval,
    #[prost(uint64, tag = "4")]
    pub previous_until: u64,
    #[prost(uint64, tag = "5")]
    pub kept_until: u64,
}

/// The reports whose metered counts are saved.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Digest {
    /// One item for each run.
    #[prost(message, repeated, tag = "1")]
    pub progress: Vec<Progress>,
    /// Whether some node of the cluster has saved only totals, and no cells.
    #[prost(bool, tag = "2")]
    pub lacks_cells: bool,
}

/// See [`crate::crdt::Progress`] for the fields.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Progress {
    #[prost(message, required, tag = "1")]
    pub run: Run,
    #[prost(uint64, tag = "2")]
    pub complete: u64,
    #[prost(uint64, tag = "3")]
    pub highest: u64,
    #[prost(uint64, optional, tag = "4")]
    pub forgotten_in: Option<u64>,
    #[prost(bool, tag = "5")]
    pub is_folded: bool,
}

/// See [`crate::crdt::lease_state::LeaseState`] and its notes for the fields.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Lease {
    /// The hash of limit and key, or under a concurrency limit the hash of the key's slots.
    #[prost(message, required, tag = "1")]
    pub hash: Id,
    /// The index of the lease's rule.
    #[prost(uint32, tag = "2")]
    pub rule: u32,
    /// For how much longer the node would have remembered the lease.
    #[prost(uint64, tag = "3")]
    pub kept: u64,
    #[prost(message, required, tag = "4")]
    pub id: Id,
    #[prost(string, tag = "5")]
    pub key: String,
    #[prost(string, optional, tag = "6")]
    pub holder: Option<String>,
    #[prost(message, required, tag = "7")]
    pub run: Run,
    #[prost(uint64, tag = "8")]
    pub division: u64,
    #[prost(uint64, tag = "9")]
    pub cost: u64,
    #[prost(bool, tag = "10")]
    pub is_counted: bool,
    #[prost(bool, tag = "11")]
    pub refunds_on_expiry: bool,
    #[prost(uint64, tag = "12")]
    pub ttl: u64,
    #[prost(fixed64, tag = "13")]
    pub granted: u64,
    #[prost(uint64, tag = "14")]
    pub part: u64,
    #[prost(fixed64, tag = "15")]
    pub window_end: u64,
    #[prost(uint64, tag = "16")]
    pub renewed: u64,
    #[prost(message, optional, tag = "17")]
    pub end: Option<LeaseEnd>,
    #[prost(message, repeated, tag = "18")]
    pub bookings: Vec<Booking>,
    #[prost(uint64, tag = "19")]
    pub cancelled_by: u64,
    #[prost(uint64, tag = "20")]
    pub spared_by: u64,
    #[prost(uint64, tag = "21")]
    pub requested_charge: u64,
    #[prost(uint64, tag = "22")]
    pub requested_refund: u64,
    #[prost(uint64, tag = "23")]
    pub waived: u64,
}

/// The release or settlement of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LeaseEnd {
    /// The wall-clock time.
    #[prost(fixed64, tag = "1")]
    pub at: u64,
    /// The actual cost. A release has none.
    #[prost(uint64, optional, tag = "2")]
    pub cost: Option<u64>,
}

/// What one run has charged and refunded for a lease.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Booking {
    /// A hash of the run.
    #[prost(fixed64, tag = "1")]
    pub run: u64,
    /// The charged tokens.
    #[prost(uint64, tag = "2")]
    pub granted: u64,
    /// The refunded tokens.
    #[prost(uint64, tag = "3")]
    pub refunded: u64,
}

/// See [`crate::model::limit::WireRule`] for the fields.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Rule {
    #[prost(string, tag = "1")]
    pub limit: String,
    #[prost(bool, tag = "2")]
    pub inline: bool,
    #[prost(uint32, tag = "3")]
    pub algorithm: u32,
    #[prost(uint64, tag = "4")]
    pub tokens: u64,
    #[prost(uint64, tag = "5")]
    pub period: u64,
    #[prost(uint64, tag = "6")]
    pub capacity: u64,
    #[prost(uint32, tag = "7")]
    pub accuracy: u32,
    #[prost(uint32, tag = "8")]
    pub overshoot_ppm: u32,
    #[prost(message, optional, tag = "9")]
    pub calendar: Option<Calendar>,
    #[prost(message, optional, tag = "10")]
    pub source: Option<RuleSource>,
    /// The number of the stay that the rule counts in.
    #[prost(uint64, tag = "11")]
    pub stay: u64,
    /// The tokens of a period that the price covers, if the rule names them.
    #[prost(uint64, optional, tag = "12")]
    pub included: Option<u64>,
}

/// The periods of a calendar window.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Calendar {
    /// The months of a period. 0 if a period has a fixed length.
    #[prost(uint32, tag = "1")]
    pub months: u32,
    /// The time zone.
    #[prost(string, tag = "2")]
    pub zone: String,
    /// The local time at which a period starts.
    #[prost(string, tag = "3")]
    pub starts: String,
}

/// See [`crate::model::limit::WireSource`] for the fields.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct RuleSource {
    #[prost(string, optional, tag = "1")]
    pub asked_plan: Option<String>,
    #[prost(fixed64, optional, tag = "2")]
    pub pattern: Option<u64>,
    #[prost(bytes = "vec", optional, tag = "3")]
    pub settings: Option<Vec<u8>>,
    #[prost(string, optional, tag = "4")]
    pub plan: Option<String>,
    #[prost(fixed64, tag = "5")]
    pub count_tag: u64,
    #[prost(uint64, tag = "6")]
    pub extra: u64,
    #[prost(uint32, tag = "7")]
    pub history: u32,
    #[prost(bool, optional, tag = "8")]
    pub is_unlimited: Option<bool>,
}

/// See [`crate::crdt::Cell`] for the fields.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Cell {
    /// The index of the run.
    #[prost(uint32, tag = "1")]
    pub run: u32,
    #[prost(uint32, tag = "2")]
    pub serial: u32,
    #[prost(uint64, tag = "3")]
    pub granted: u64,
    #[prost(uint64, tag = "4")]
    pub refunded: u64,
    #[prost(uint64, tag = "5")]
    pub report: u64,
    #[prost(bool, tag = "6")]
    pub is_restored: bool,
}

/// A reset of a key.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Reset {
    /// The reset's mark.
    #[prost(uint64, tag = "1")]
    pub mark: u64,
    /// The index of the run whose report has carried the reset, if that is known.
    #[prost(uint32, optional, tag = "2")]
    pub carrier: Option<u32>,
    /// The number of that report.
    #[prost(uint64, tag = "3")]
    pub report: u64,
}

/// A run of a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Run {
    /// The node's id.
    #[prost(string, tag = "1")]
    pub node: String,
    /// The number of the run.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// Where the counts in a table come from.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lineage {
    /// The number of the cluster.
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    /// Earlier clusters whose counts are included, the youngest first.
    #[prost(message, repeated, tag = "2")]
    pub ancestors: Vec<Ancestor>,
}

/// See [`crate::crdt::Ancestor`] for the fields.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[allow(missing_docs)]
pub struct Ancestor {
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    #[prost(uint64, tag = "2")]
    pub saved: u64,
    #[prost(bool, tag = "3")]
    pub has_cells: bool,
}

/// A number of 128 bits.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Id {
    /// The upper half.
    #[prost(fixed64, tag = "1")]
    pub high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub low: u64,
}

/// A range of times or numbers.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Interval {
    /// Its start.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// Its end.
    #[prost(uint64, tag = "2")]
    pub end: u64,
}
