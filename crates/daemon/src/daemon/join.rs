//! Joins the cluster, and decides when the node is ready.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use spillgate_cluster::{Cluster, DialFailure, SeedReach};
use spillgate_core::node::{Knowledge, Lack, Suspension};
use spillgate_core::view::BrokenLink;
use spillgate_responses::Hold;
use tokio::time::{Instant, sleep};

use super::control::DaemonControl;
use super::single_data::{self, Gate};
use super::{holds, systemd};
use crate::driver::Driver;
use crate::queries::{Stock, stock_of};

/// How long a node waits for others to find it, if it has no seeds or has met them all. A running cluster may have lost all
/// its seeds at once. Its other nodes dial these seeds, but the seeds don't know them.
const FOUND_WITHIN: Duration = Duration::from_secs(1);
/// How long a majority of the last members waits for seeds that don't respond. One that runs responds within this time.
const MAJORITY_WAIT: Duration = Duration::from_secs(3);
/// How often the log repeats a hold, so that it stays among the last lines.
const REPEAT_HOLD_EVERY: Duration = Duration::from_secs(60);
/// How often to check whether the node may grant. A look costs more in a larger cluster, and is rarer there.
const POLL_EVERY: Duration = Duration::from_millis(5);
/// How often to check whether peers reject this node.
const POLL_LATER: Duration = Duration::from_millis(250);
/// The same for a node that has its share. Peers reject such a node only after it was cut off for longer than this. A
/// node that steps out stays out for longer too, so the log does not miss that.
const POLL_WHEN_IDLE: Duration = Duration::from_millis(900);

/// The task that joins the cluster.
pub(super) struct Join {
    pub(super) driver: Driver,
    pub(super) cluster: Cluster,
    pub(super) control: Arc<DaemonControl>,
    /// After this time, the node begins a cluster if no other node has responded.
    pub(super) timeout: Duration,
    /// The same, if the seeds name nodes that don't respond.
    pub(super) seeds_timeout: Duration,
    /// Whether the node has no seeds.
    pub(super) alone: bool,
    /// See [`holds::of_seeds`].
    pub(super) may_begin_alone: bool,
    /// Whether the node has restored any count or record, or a snapshot that lists members.
    pub(super) has_data: bool,
    /// See [`holds::of_files`].
    pub(super) unusable_files: Option<Hold>,
    /// The key of the hash in the restored snapshot, if that has counts.
    pub(super) restored_key: Option<[u8; 16]>,
}

impl Join {
    /// There is a `gate` if a node without a cluster has written the data directory.
    pub(super) async fn run(mut self, gate: Option<Arc<Gate>>) {
        let start = Instant::now();
        if let Some(gate) = gate {
            self.decide_about_single_data(&gate, start).await;
            gate.open();
        }

        let mut is_held = false;
        let began_alone = self.join(start, &mut is_held).await;
        self.control.began_alone.store(began_alone, Relaxed);
        self.control.finish_start();

        // a restored table may lack the texts of keys, but the settings have them
        let driver = self.driver.clone();
        let name_keys =
            move || driver.node().records().chunks().for_each(|some| driver.node().renew_rules(&some, driver.now()));
        drop(tokio::task::spawn_blocking(name_keys));

        let mut was_rejected = false;
        let mut hash_key = self.restored_key;
        let mut is_out = false;
        let mut cluster = None;
        let mut hidden_tokens = 0;
        loop {
            self.hold_beside_outdated(&mut is_held);
            self.log_staying_out(&mut is_out);
            self.follow_hash_key(&mut hash_key);
            self.log_other_cluster(&mut cluster);
            self.log_hidden_usage(&mut hidden_tokens);

            sleep(if self.driver.node().summary().has_share { POLL_WHEN_IDLE } else { POLL_LATER }).await;
            if self.driver.node().summary().members > 1 || self.cluster.others() == SeedReach::None {
                self.control.began_alone.store(false, Relaxed);
            }

            if self.cluster.others() <= SeedReach::Connected && !self.cluster.may_gain_peers() {
                self.driver.node().metering().note_all_seeds(self.driver.now());
            }

            // if another process has this node's id, this node must not grant anything beside it
            let is_rejected = self.cluster.is_refused();
            if std::mem::replace(&mut was_rejected, is_rejected) != is_rejected {
                self.control.set_refused(is_rejected);
                self.driver.set_suspended(Suspension::Rejected, is_rejected);
            }
        }
    }

    /// Keeps a node without a share from granting while a peer runs that is too old. That peer may have the whole limit.
    /// A node with a share goes on, so that one old process can't stop a cluster.
    fn hold_beside_outdated(&self, was_held: &mut bool) {
        let is_held = !self.driver.node().summary().has_share && !self.cluster.outdated_peers().is_empty();
        if std::mem::replace(was_held, is_held) == is_held {
            return;
        }
        self.driver.set_suspended(Suspension::OutdatedPeer, is_held);
        if is_held {
            tracing::error!("this node is not ready while a peer runs that is too old to share limits with it");
        } else {
            tracing::info!("no peer of an old version runs any more");
        }
    }

    /// Logs when the node steps out of the cluster because a link is broken, and when it comes back.
    fn log_staying_out(&self, was_out: &mut bool) {
        let node = self.driver.node();
        if node.summary().is_ready() && !*was_out {
            return;
        }
        let mut links = node.broken_links(self.driver.now().at).into_iter();
        let link = links.find(|link| link.is_out && link.node == node.replica().node);
        match (std::mem::replace(was_out, link.is_some()), link) {
            (false, Some(BrokenLink { peer, .. })) => {
                tracing::error!(%peer, "this node can't reach a peer that others reach: it is not ready until it can");
            }
            (true, None) => tracing::info!("this node joins the cluster again"),
            _ => {}
        }
    }

    /// Logs when the node has left its cluster for another. `own` is the id of the cluster that it was last seen in.
    fn log_other_cluster(&self, own: &mut Option<u64>) {
        let Some(origin) = self.driver.node().origin() else { return };
        if own.replace(origin.lineage.cluster).is_some_and(|own| own != origin.lineage.cluster) {
            tracing::warn!(
                "this node has joined again and added its counts, because it has met a larger cluster, or a node with later usage \
                on its disk"
            );
        }
    }

    /// Warns if a join may have lost more than the `logged` metered tokens.
    fn log_hidden_usage(&self, logged: &mut u64) {
        let hidden = self.driver.node().hidden_usage();
        if std::mem::replace(logged, hidden.tokens) != hidden.tokens {
            tracing::warn!(
                keys = hidden.keys,
                tokens = hidden.tokens,
                "usage may be missing: a backup or another cluster has joined, and only the higher of two totals was kept"
            );
        }
    }

    /// Warns if the node has taken over a table with another key of the hash. Only its metered keys are added to that table.
    fn follow_hash_key(&self, own: &mut Option<[u8; 16]>) {
        let Some(origin) = self.driver.node().origin() else { return };
        if own.replace(origin.hash_key).is_some_and(|own| own != origin.hash_key) {
            tracing::warn!(
                "this node's snapshot or earlier counts are not used, except for metered usage, because the cluster hashes keys \
                with another key: this was a single node, or the cluster was begun under another secret or `ca` file"
            );
        }
    }

    /// Returns when the node can serve all requests. Returns whether it began alone although its seeds name others.
    async fn join(&mut self, start: Instant, is_held: &mut bool) -> bool {
        let mut waiting_since = start;
        let mut has_warned = false;
        let mut was_discovering = true;
        let mut hold_logged_at = None;
        loop {
            self.hold_beside_outdated(is_held);
            if *is_held || self.cluster.is_refused() {
                // a peer that accepts this node in the end still needs time to send it the table
                waiting_since = Instant::now();
            }

            let waited = waiting_since.elapsed();
            let others = self.cluster.others();
            // this comes first, because the node may begin a cluster as soon as it stops discovering
            let hold = self.update_hold();
            let is_reported = self.unusable_files.is_some() || waited >= self.timeout;
            self.report_hold(hold.as_ref().filter(|_| is_reported), &mut hold_logged_at);

            let has_peers = self.driver.node().summary().members > 1;
            let is_discovering = *is_held || waited < self.discovery_timeout(others, has_peers);
            if std::mem::replace(&mut was_discovering, is_discovering) != is_discovering {
                let is_alone = self.driver.node().summary().members <= 1;
                if !is_discovering && (others == SeedReach::Missing || others != SeedReach::None && is_alone) {
                    self.driver.node().metering().await_members();
                }
                self.driver.set_discovering(is_discovering);
            }

            let summary = self.driver.node().summary();
            let peers = summary.members.saturating_sub(1);
            if summary.is_ready() && summary.knowledge == Knowledge::Leases {
                self.report_hold(None, &mut hold_logged_at);
                match peers {
                    0 => self.warn_alone(waited),
                    _ => tracing::info!(peers, after_ms = start.elapsed().as_millis(), "joined the cluster and ready"),
                }
                return peers == 0 && others != SeedReach::None;
            }

            let is_late = waited >= self.timeout && hold.is_none() && (is_discovering || peers > 0);
            if is_late && !std::mem::replace(&mut has_warned, true) {
                let why = if is_discovering {
                    "it waits for seeds that don't answer, because they may have the cluster's counts"
                } else {
                    "it is still copying the cluster's counts, settings or leases, or waits for a member"
                };
                tracing::warn!(?waited, peers, silent = summary.silent, "this node is not ready yet: {why}");
            }

            // a long wait must leave the CPU to the handshakes, also when many nodes share a machine
            sleep((POLL_EVERY * (1 + u32::from(peers) / 5)).max((waited / 10).min(POLL_LATER))).await;
        }
    }

    /// Restores the data of a single node, unless a peer has data. Waits for the seeds like a node without data.
    async fn decide_about_single_data(&mut self, gate: &Gate, start: Instant) {
        let Some(files) = self.control.records.disk.as_ref().map(|disk| Arc::clone(&disk.files)) else { return };
        let mut hold_logged_at = None;
        loop {
            let peers = gate.peers();
            let has_waited = start.elapsed() >= self.discovery_timeout(self.cluster.others(), !peers.is_empty());
            let stocks = join_all(peers.iter().map(|peer| stock_of(&self.cluster, peer))).await;

            // a peer that stays up and does not respond may have an earlier version
            let still_up = gate.peers();
            let may_have_data = |(peer, stock): (_, &Option<Stock>)| match stock {
                Some(stock) => *stock == Stock::Data,
                None => still_up.contains(peer),
            };
            if peers.iter().zip(&stocks).any(may_have_data) {
                self.unusable_files = Some(holds::of_single_node_data(files.directory.path()));
                return;
            }

            let is_all_known =
                still_up == peers && self.cluster.outdated_peers().is_empty() && !self.cluster.is_refused();
            let has_cluster = stocks.contains(&Some(Stock::NewCluster)) && !self.cluster.may_gain_peers();
            let hold = holds::of_seeds_with_single_data(&self.cluster.seed_responses(), self.may_begin_alone);
            if is_all_known && (has_waited && hold.is_none() || has_cluster) {
                break;
            }

            let is_reported = start.elapsed() >= self.timeout;
            self.report_hold(hold.as_ref().filter(|_| is_reported), &mut hold_logged_at);
            sleep(POLL_LATER / 5).await;
        }

        let limits = Arc::clone(&self.control.records.limits);
        let taken = tokio::task::spawn_blocking(move || single_data::take(files, &limits)).await;
        self.unusable_files = taken.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        self.has_data = !self.driver.node().table().is_empty() || self.driver.node().records().has_data();
    }

    /// Tells the core whether this node may only join a running cluster, and returns the reason.
    fn update_hold(&mut self) -> Option<Hold> {
        if self.driver.node().origin().is_some() {
            self.has_data = true;
            self.unusable_files = None;
        }

        let node = self.driver.node();
        let (lack, hold) = match &self.unusable_files {
            None if !self.has_data => {
                let has_certificate = self.cluster.certificate_validity().is_some();
                let of_seeds = holds::of_seeds(&self.cluster.seed_responses(), self.may_begin_alone, has_certificate);
                (Lack::Data, of_seeds.or_else(|| holds::of_peers(&node.peers_with_unusable_files())))
            }
            of_files => (Lack::UsableFiles, of_files.clone()),
        };
        node.set_only_joining(hold.is_some().then_some(lack));
        hold
    }

    /// Shows the `hold` in `doctor`, in `systemctl status` and in the log.
    fn report_hold(&self, hold: Option<&Hold>, logged_at: &mut Option<Instant>) {
        let before = std::mem::replace(&mut *self.control.hold.lock(), hold.cloned());
        if before.as_ref() != hold {
            systemd::tell_status(&hold.map(ToString::to_string).unwrap_or_default());
        }

        let Some(hold) = hold else { return };
        let has_new_remedy = before.is_none_or(|before| before.remedy != hold.remedy);
        if has_new_remedy || logged_at.is_none_or(|at| at.elapsed() >= REPEAT_HOLD_EVERY) {
            tracing::error!("not ready until it can join a running cluster: {hold}");
            *logged_at = Some(Instant::now());
        }
    }

    /// Returns for how long after its start this node keeps a new cluster from beginning. That would have full limits,
    /// although a node that knows the counts may be on its way. If a member has a table, nobody waits.
    fn discovery_timeout(&self, others: SeedReach, has_peers: bool) -> Duration {
        let is_alone = !has_peers;
        match others {
            SeedReach::Missing if self.driver.node().has_met_enough(self.driver.now().at) => {
                self.seeds_timeout.min(MAJORITY_WAIT)
            }
            SeedReach::Missing => self.seeds_timeout,
            // a seed that has just been connected is not a member yet, and one that rejects may be repaired
            SeedReach::Connected | SeedReach::Refusing if is_alone => self.seeds_timeout,
            _ if self.cluster.may_gain_peers() => self.timeout,
            _ if !is_alone || self.alone => self.timeout.min(FOUND_WITHIN),
            _ => self.timeout,
        }
    }

    fn warn_alone(&self, waited: Duration) {
        if let Some((seed, reason)) = self.cluster.last_refusal() {
            tracing::error!(%seed, reason, "its seed is of another cluster, or refuses it: this node begins with the whole \
                limit beside theirs");
        } else if self.cluster.seeds().iter().any(|seed| seed.unreached == Some(DialFailure::Virtual)) {
            tracing::error!(
                "a seed is a virtual address that leads only to this node, which begins with the whole limit: seeds must \
                 name the nodes' own addresses"
            );
        } else {
            tracing::warn!(?waited, "no other node answered: this node begins with the whole limit");
        }
    }
}
