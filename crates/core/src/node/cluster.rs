//! The parts of a node that deal with peers. They are behind one lock, which checks never take.

use std::sync::Arc;

use super::NodeConfig;
use super::startup::Startup;
use super::suspension::Suspensions;
use crate::cluster::clock::Clock;
use crate::cluster::summary::{ClusterSummary, Knowledge};
use crate::cluster::wire::Loss;
use crate::gossip::peers::Peers;
use crate::gossip::replication::{Doubt, Replication};
use crate::model::time::{Instant, Nanos, Now, WallClock};
use crate::node::outbox::Outbox;
use crate::requests::leases::{Context, Leases, Outcomes};
use crate::requests::queues::Queues;
use crate::requests::{Limiter, Refunds, SmallLimits};
use crate::table::{Sweeper, Table};

/// What the last saved changes of metered usage have said about the whole table.
#[derive(Debug, Default)]
pub(super) struct SavedSummary {
    pub losses: Vec<Loss>,
    /// See [`crate::cluster::stored::UsagePart::final_until`].
    pub final_until: u64,
    /// When `final_until` may be computed again.
    pub final_due: Instant,
}

/// The parts of a node that checks don't need. Each part keeps its own fields private.
#[derive(Debug)]
pub(super) struct Cluster {
    pub peers: Peers,
    pub replication: Replication,
    pub leases: Leases,
    pub queues: Queues,
    pub refunds: Refunds,
    pub small_limits: SmallLimits,
    pub clock: Clock,
    pub sweeper: Sweeper,
    pub startup: Startup,
    pub suspensions: Suspensions,
    /// Whether the node has stopped granting for good. Its run ends once the peers have its counts.
    pub is_leaving: bool,
    /// Whether the slices have changed since the waiting requests were last retried.
    pub must_retry: bool,
    pub last_tick: Option<Now>,
    /// For how long the node was allowed to sleep after the last tick.
    pub allowed_sleep: Nanos,
    /// When the node last looked for borrowed shares to return.
    pub last_return: Instant,
    /// The names of the members in the last snapshot, whether this process has restored it or written it.
    pub saved_members: Vec<Arc<str>>,
    /// The number of the snapshot's next round, and the doubt of the earlier ones. `None` unless the last round was
    /// taken completely.
    pub next_round: Option<(u64, Doubt)>,
    pub saved_summary: SavedSummary,
    /// For how long the row of an ended period keeps its cells. Two clusters that meet can merge cells, but not totals.
    pub cells_kept: Nanos,
}

impl Cluster {
    /// The state of a node that has met no other.
    pub fn new(config: &NodeConfig) -> Self {
        let peers = Peers::new(&config.replica, config.pace);
        Self {
            replication: Replication::new(&peers.membership().run_id(), config.clustered),
            peers,
            leases: Leases::default(),
            queues: Queues::default(),
            refunds: Refunds::default(),
            small_limits: SmallLimits::default(),
            clock: Clock::default(),
            sweeper: Sweeper::default(),
            startup: Startup::new(config.clustered),
            suspensions: Suspensions::default(),
            is_leaving: false,
            must_retry: false,
            last_tick: None,
            allowed_sleep: Nanos::ZERO,
            last_return: Instant::START,
            saved_members: Vec::new(),
            next_round: None,
            saved_summary: SavedSummary::default(),
            cells_kept: Nanos::from_secs(86_400),
        }
    }

    /// Calls the leases with the other parts that they need.
    pub fn with_leases<T>(&mut self, limiter: &Limiter, call: impl FnOnce(&mut Leases, &mut Context<'_>) -> T) -> T {
        self.with_queues(limiter, |_, leases, cx| call(leases, cx))
    }

    /// Makes the levels and slices of concurrency limits anew from their leases.
    pub fn divide_leases(&mut self, limiter: &Limiter, now: Now) {
        self.with_leases(limiter, |leases, cx| leases.divide(cx, now));
    }

    /// Calls the queues with the other parts that they need.
    pub fn with_queues<T>(
        &mut self,
        limiter: &Limiter,
        call: impl FnOnce(&mut Queues, &mut Leases, &mut Context<'_>) -> T,
    ) -> T {
        let Self { peers, replication, leases, queues, refunds, small_limits, .. } = self;
        call(queues, leases, &mut Context { limiter, peers, replication, refunds, small_limits })
    }

    /// Tries the waiting requests that were woken. Also tries those for keys that were charged or refunded for leases.
    /// Returns the outcomes of the leases, which the caller has to pass to `Node::unlock`.
    pub fn serve(&mut self, limiter: &Limiter, now: Now) -> Outcomes {
        let outcomes = self.leases.take_outcomes();
        self.queues.wake(outcomes.booked.iter().copied());
        self.with_queues(limiter, |queues, leases, cx| queues.serve(leases, cx, now));
        outcomes
    }

    /// Updates the state that decisions read. Returns whether a denied request may now get another decision.
    pub fn publish(&self, limiter: &Limiter, now: Instant) -> bool {
        let shared = limiter.summary();
        let is_free = self.suspensions.is_empty();
        if !limiter.is_clustered() {
            // A node without a cluster keeps granting while it leaves, because no peer waits for its last counts.
            let on_partition = self.peers.membership().on_partition();
            shared.publish(ClusterSummary { has_share: is_free || self.is_leaving, on_partition, ..shared.get() });
            return false;
        }
        let knowledge = self.startup.knowledge();
        let is_serving = is_free && !self.is_leaving && knowledge >= Knowledge::Counts;
        let usual = self.peers.summary(is_serving, knowledge, now);
        let continuing = self.peers.continuing_summary(usual, now);
        let has_takeover = continuing.is_some();
        let summary = ClusterSummary { has_takeover, ..usual };
        let continuing = ClusterSummary { has_takeover, ..continuing.unwrap_or(usual) };

        let continuing_before = shared.publish_continuing(continuing);
        let before = shared.publish(summary);
        shared.set_heard_all(self.peers.membership().heard_all());

        let standing = |of: ClusterSummary| (of.is_starting(), of.is_guest, of.is_recounting);
        standing(before) != standing(summary) || standing(continuing_before) != standing(continuing)
    }

    /// Passes the changes of leases and the queued messages to `outbox`.
    ///
    /// With `only_urgent`, a link waits for the next tick if it has only counts or batched changes of leases.
    pub fn send(&mut self, only_urgent: bool, now: Now, outbox: &mut impl Outbox) {
        self.leases.send(&mut self.peers, only_urgent, now.at);
        let header = |peers: &Peers, peer| self.replication.header_for(peers, peer);
        self.peers.send(only_urgent, self.clock.machine_time(now), header, |to, bytes| outbox.send(to, bytes));
    }

    /// Returns the cluster's time for a reading of the `machine`'s clocks. If that time has jumped, adjusts the windows
    /// in the table.
    ///
    /// `before` is the same instant as `machine`, with the cluster's time as it was until now.
    pub fn set_clock(&mut self, table: &Table, before: Now, machine: Now) -> WallClock {
        if let Some(jump) = self.clock.take_settled(machine.at) {
            for mut shard in table.each_shard() {
                shard.return_to_periods(jump, before);
            }
        }
        let (time, jump) = self.clock.set(machine, &self.peers.votes());
        if let Some(jump) = jump {
            // the saved parts have times of the old clock
            self.next_round = None;
            // This must happen before the new time is used. An entry that is accessed with the new time drops the usage
            // of its old period, and a return of the clock could not restore it.
            for mut shard in table.each_shard() {
                shard.leave_periods(jump, before, time.read(machine.at));
            }
        }
        self.peers.set_correction(self.clock.correction_millis());
        time
    }
}
