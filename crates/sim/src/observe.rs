//! Everything that can be observed in a run, as it happens.
//!
//! Times count from the start of the workload. During the warm-up only faults and changes of links are observed.

use spillgate_core::decision::Decision;
use spillgate_core::node::SliceView;
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::Explanation;

use crate::billing::BillingEvent;
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};

/// One request of a client to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Its number, from 1 in the order of arrival. Each retry has its own.
    pub id: u64,
    /// The number of the first attempt. It differs from `id` only for a retry.
    pub first: u64,
    /// The number of this attempt, from 1.
    pub attempt: u16,
    /// The workload that it belongs to, by index.
    pub workload: u16,
    /// The limit that it counts against.
    pub limit: LimitIndex,
    /// The key that it counts against.
    pub key: KeyIndex,
    /// The number of tokens that it needs.
    pub cost: u64,
    /// The node that receives it.
    pub node: Endpoint,
    /// When it arrived, since the start of the workload.
    pub at: Nanos,
}

/// Why a request was allowed or denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// It was allowed.
    Granted,
    /// There are not enough tokens.
    OverLimit,
    /// Peers may have tokens, but did not respond in time.
    Unconfirmed,
    /// The peers that respond have too few tokens, and another peer is silent.
    Partition,
    /// The cost is above the capacity, so it can never be granted.
    TooLarge,
    /// The endpoint that decides did not respond in time.
    Unreachable,
    /// The client got no response: no node accepted the request, or the node ended or was paused for too long.
    Unanswered,
    /// The node has said that it can't decide. That is no denial: the client's choice for outages applies.
    Unavailable,
}

impl Reason {
    /// Every reason.
    pub const ALL: [Self; 8] = [
        Self::Granted,
        Self::OverLimit,
        Self::Unconfirmed,
        Self::Partition,
        Self::TooLarge,
        Self::Unreachable,
        Self::Unanswered,
        Self::Unavailable,
    ];

    /// The name in reports and traces.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::OverLimit => "over_limit",
            Self::Unconfirmed => "unconfirmed",
            Self::Partition => "partition",
            Self::TooLarge => "too_large",
            Self::Unreachable => "unreachable",
            Self::Unanswered => "unanswered",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A strategy's response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// Why the request is allowed or denied.
    pub reason: Reason,
    /// How long the client has to wait before it continues. Only leaky buckets delay requests.
    pub delay: Nanos,
    /// How long the client should wait before it retries. Zero if the request is allowed or no time is known.
    pub retry_after: Nanos,
}

impl Verdict {
    /// Allowed without delay.
    pub const ALLOWED: Self =
        Self { allowed: true, reason: Reason::Granted, delay: Nanos::ZERO, retry_after: Nanos::ZERO };

    /// Denied for this reason.
    #[must_use]
    pub const fn denied(reason: Reason) -> Self {
        Self { allowed: false, reason, delay: Nanos::ZERO, retry_after: Nanos::ZERO }
    }
}

/// A request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decided {
    /// When the request was answered. Its tokens count as admitted from this moment.
    pub at: Nanos,
    /// The request.
    pub request: Request,
    /// The response.
    pub verdict: Verdict,
}

impl Decided {
    /// How long the client waited for the response.
    #[must_use]
    pub const fn waited(&self) -> Nanos {
        self.at.since(self.request.at)
    }
}

/// How a message travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Channel {
    /// The message can be lost, duplicated and reordered. It can't be longer than a datagram.
    Datagram,
    /// Messages arrive in order. A lost one is sent again until it arrives or the connection is given up.
    Stream,
}

/// What happened to a message that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// It is in transit.
    Carried,
    /// It is in transit twice.
    Doubled,
    /// It was lost by chance. A stream sends it again.
    Lost,
    /// The link is cut. A stream sends the message again.
    Cut,
    /// The queue of the link is full. A stream sends the message again.
    Full,
    /// It is longer than a datagram may be.
    TooLong,
    /// The receiver does not run.
    NoReceiver,
}

/// What happens to nodes, and what membership tells them. [`crate::strategy::Strategy::fault`] receives each fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node's process starts, without any state. [`crate::world::World::incarnation`] returns the number of the
    /// process.
    Up(Endpoint),
    /// A node's process ends and loses its state. Its peers are not told.
    Crashed(Endpoint),
    /// A node is told to leave. It receives no more requests. Its process ends when the strategy calls
    /// [`crate::world::World::end_leaving`], or after 5 s.
    Leaving(Endpoint),
    /// A node's process has ended after [`Fault::Leaving`].
    Gone(Endpoint),
    /// A node is paused. Until it resumes it receives nothing, and its timers do not fire.
    Paused(Endpoint),
    /// A node resumes. It receives everything that came in the meantime.
    Resumed(Endpoint),
    /// Membership tells `node` that this process of `peer` is up.
    PeerUp {
        /// The node that is told.
        node: Endpoint,
        /// The peer.
        peer: Endpoint,
        /// The number of the peer's process.
        incarnation: u64,
    },
    /// Membership tells `node` that `peer` is dead or can't be reached. This can be wrong.
    PeerDead {
        /// The node that is told.
        node: Endpoint,
        /// The peer.
        peer: Endpoint,
        /// The number of the peer's process.
        incarnation: u64,
    },
    /// Membership tells `node` that `peer` has left for good.
    PeerLeft {
        /// The node that is told.
        node: Endpoint,
        /// The peer.
        peer: Endpoint,
        /// The number of the peer's process.
        incarnation: u64,
    },
}

/// What a node can reach of a key that nobody has borrowed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reach {
    /// Whether the node says that it is ready.
    pub is_ready: bool,
    /// Whether the node and the peers that it can talk to are a majority of its members. It is false while links are
    /// degraded, because nobody knows whom the node hears then.
    pub has_majority: bool,
    /// Whether it can't reach some running node that one of its peers can reach.
    pub has_broken_link: bool,
    /// The sum of the shares of the node and of those peers, from 0 to 1. A degraded link counts as working.
    pub shares: f64,
    /// The largest such sum at the node or at one of those peers.
    pub shares_nearby: f64,
    /// The division that the node's slices belong to.
    pub division: Option<u64>,
}

/// Something that happened in a run.
#[derive(Clone, Copy, Debug)]
pub enum Observation<'a> {
    /// The workload begins.
    Began {
        /// The scenario of the run.
        scenario: &'a Scenario,
        /// The strategy's name.
        strategy: &'static str,
        /// The seed.
        seed: u64,
    },
    /// A request arrived.
    Offered(&'a Request),
    /// A request was answered, or given up as unanswered. That happens exactly once to every request.
    Decided(&'a Decided),
    /// A probe was answered. Probes are requests of cost 1 that belong to no workload. After the workload and
    /// [`Scenario::settle`] they test whether each node grants tokens again.
    Probed(&'a Decided),
    /// The client of an allowed request has ended its work, and holds its lease no more.
    Ended {
        /// When it ended.
        at: Nanos,
        /// The request.
        request: &'a Request,
    },
    /// A message was sent.
    Sent {
        /// When it was sent.
        at: Nanos,
        /// The sender.
        from: Endpoint,
        /// The receiver.
        to: Endpoint,
        /// How it travels.
        channel: Channel,
        /// Its length in bytes.
        bytes: usize,
        /// What happened to it.
        fate: Fate,
    },
    /// All peers have confirmed what a node has charged.
    Converged {
        /// When this was reported.
        at: Nanos,
        /// The node that has charged it.
        node: Endpoint,
        /// How long the confirmation took.
        took: Nanos,
    },
    /// A node states how far the cluster may have exceeded a limit at most.
    Bound {
        /// When it was stated.
        at: Nanos,
        /// The node that states it.
        node: Endpoint,
        /// The limit.
        limit: LimitIndex,
        /// The bound in tokens.
        tokens: f64,
    },
    /// What a node knows about a watched key.
    Known {
        /// When it was sampled.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// The limit.
        limit: LimitIndex,
        /// The key.
        key: KeyIndex,
        /// What the node knows. `None` means that it has no entry for the key, so the key is full.
        explanation: Option<&'a Explanation>,
    },
    /// What a node holds of a watched key. This is reported with every sample, and after everything that happens to the
    /// node except requests.
    Slice {
        /// When it was reported.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// The limit.
        limit: LimitIndex,
        /// The key.
        key: KeyIndex,
        /// The share and the tokens that the node holds.
        slice: SliceView,
    },
    /// How the running nodes share the limits. This is reported with every sample, and whenever it changes.
    Sides {
        /// When it was reported.
        at: Nanos,
        /// How many nodes have a share.
        with_share: usize,
        /// How many pairs of these nodes are apart: one of the two does not count the other as a member. Each then has
        /// a share of its own whole limit.
        apart: usize,
        /// How many sides there are, each with its own whole limit. Every two nodes of different sides are apart,
        /// or one of them is leaving and the other has forgotten it.
        sides: usize,
        /// How many groups of running nodes can't reach each other, whatever the nodes know of that.
        islands: usize,
        /// How often a node has taken its first share before all nodes that it counts as members had heard of it.
        too_early: usize,
    },
    /// What a node can reach. This is reported with every sample.
    Reach {
        /// When it was sampled.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// `None` if the node does not serve.
        reach: Option<Reach>,
    },
    /// A node has denied a request, and has had no share of its own since the request arrived.
    DeniedWithoutShare {
        /// The denial.
        decided: &'a Decided,
        /// Whether the node has had a share of the limits that continue, from a takeover.
        had_taken_over: bool,
        /// Whether the node has been ready at some time since the request arrived.
        was_ready: bool,
        /// The tokens of the key that other requests wait for, at all nodes.
        awaited: u64,
    },
    /// A node has decided a request provisionally, after it was unavailable for it.
    Provisional {
        /// When it was decided.
        at: Nanos,
        /// The request.
        request: &'a Request,
        /// The node's clocks.
        now: Now,
        /// The decision.
        decision: &'a Decision,
    },
    /// Grants that have died with a node, because no survivor had their counts.
    Forgotten {
        /// When the node's process ended.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// The limit.
        limit: LimitIndex,
        /// The key.
        key: KeyIndex,
        /// The tokens.
        tokens: u64,
    },
    /// A node has evicted a key that had usage.
    Evicted {
        /// When it was reported.
        at: Nanos,
        /// The limit.
        limit: LimitIndex,
        /// The key.
        key: KeyIndex,
    },
    /// How a node uses Redis. This is reported at short intervals.
    Redis {
        /// When it was reported.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// Whether Redis responds to the node.
        is_up: bool,
        /// Whether the node grants what Redis allows, even beyond its own slice.
        decides_alone: bool,
    },
    /// The size of a node's table of keys.
    Table {
        /// When it was sampled.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// The number of keys in the table.
        keys: usize,
        /// The number of keys that were evicted although they held information.
        evictions: u64,
    },
    /// The limits, settings and bans that a node has. This is reported with every sample after the workload, if callers
    /// change them.
    Records {
        /// When it was sampled.
        at: Nanos,
        /// The node.
        node: Endpoint,
        /// The number of records.
        count: usize,
        /// A hash of all records.
        hash: u64,
    },
    /// Something happened under the metered limit of [`Scenario::billing`].
    Billing {
        /// When it happened.
        at: Nanos,
        /// Where it happened.
        node: Endpoint,
        /// The node's wall clock, in nanoseconds since the Unix epoch.
        wall: u64,
        /// What happened.
        event: BillingEvent<'a>,
    },
    /// Something happened to a node, or membership told it about a peer.
    Fault {
        /// When it happened.
        at: Nanos,
        /// What happened.
        fault: Fault,
    },
    /// Links have changed, or a change has ended.
    Links {
        /// When it happened.
        at: Nanos,
        /// The name of the change in reports.
        label: &'a str,
        /// Whether the change has ended.
        over: bool,
    },
}

/// Receives the observations of a run.
pub trait Observer {
    /// Receives one observation.
    fn observe(&mut self, seen: &Observation<'_>);
}

impl<O: Observer + ?Sized> Observer for &mut O {
    fn observe(&mut self, seen: &Observation<'_>) {
        (**self).observe(seen);
    }
}
