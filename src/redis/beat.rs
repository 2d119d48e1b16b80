//! Runs beside the checks: connects to Redis, sends heartbeats, and switches between Redis and the nodes.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use spillgate_core::node::Suspension;
use spillgate_core::time::Nanos;
use spillgate_core::view::PeerState;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::connection::Connection;
use super::switch::{Decider, PRESENCE_BELIEVED, goes_on_without_store, is_cut_off};
use super::{Central, RedisError, When, script};
use crate::shutdown::wait_for_shutdown;

/// Time between heartbeats while Redis is up.
const BEAT_EVERY: Duration = Duration::from_millis(250);
/// Time between heartbeats while Redis is not known to be up.
const PROBE_EVERY: Duration = Duration::from_millis(50);
/// Time between attempts to connect.
const CONNECT_EVERY: Duration = Duration::from_millis(500);
/// After this many failed heartbeats in a row, the node connects anew, because the client library may be stuck.
const BEATS_LOST_MAX: u32 = 20;
/// After this many late replies in a row, a starting node no longer waits for Redis before it grants.
const BEATS_LATE_MAX: u32 = 3;
/// How often the node checks who should decide.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What a node tells the others through Redis: it decides by itself, or Redis decides for it.
const BY_ITSELF: &str = "self";
const BY_REDIS: &str = "redis";

/// For each other node, its last message in Redis, and how much older that is than this node's previous message.
type Presences = HashMap<String, (String, Nanos)>;

impl Central {
    /// Keeps the connection, and switches between Redis and the nodes, until stopped.
    pub async fn run(self, mut stopped: watch::Receiver<bool>) {
        let (heard, hearing) = watch::channel(Presences::new());
        tokio::select! {
            () = self.beat(heard) => {}
            () = self.look(hearing) => {}
            () = wait_for_shutdown(&mut stopped) => {}
        }
    }

    async fn beat(&self, heard: watch::Sender<Presences>) {
        let shared = &self.0;
        let mut lost = 0;
        loop {
            let Some(connection) = self.connection() else {
                match Connection::open(&shared.target).await {
                    Ok(connection) => {
                        tracing::info!(
                            address = shared.address,
                            cluster = connection.is_cluster(),
                            "connected to Redis"
                        );
                        *shared.connection.lock() = Some(connection);
                        lost = 0;
                    }
                    Err(error) => {
                        self.release();
                        shared.health.failed(&error);
                        sleep(CONNECT_EVERY).await;
                    }
                }
                continue;
            };
            // when Redis has just come back, the next heartbeat follows soon and tells the others that this node asks
            // Redis
            let was_up = shared.health.is_up();
            match self.beat_once(&connection).await {
                Ok(presences) => {
                    lost = 0;
                    if !was_up && !shared.health.is_reachable() {
                        self.begin_anew();
                    }
                    shared.health.beat_well();
                    if shared.health.is_up() {
                        self.release();
                    }
                    heard.send_replace(presences);
                }
                Err(error) => {
                    lost += 1;
                    // a single late reply is no failure, because the first request also loads the scripts
                    if !matches!(error, RedisError::Timeout(_)) || lost >= BEATS_LATE_MAX {
                        self.release();
                    }
                    shared.health.failed(&error);
                    if lost >= BEATS_LOST_MAX {
                        *shared.connection.lock() = None;
                    }
                }
            }
            sleep(if was_up && shared.health.is_up() { BEAT_EVERY } else { PROBE_EVERY }).await;
        }
    }

    /// Begins a new account with Redis, which has come back.
    ///
    /// By now, each node knows what all nodes granted without Redis, so the first node that asks about a key reports
    /// the sum. If each node reported only its own grants, some would be missing until that node asks, and grants would
    /// count twice if Redis came back empty. But nobody knows what a silent peer has granted, so the old account
    /// continues while a peer is silent.
    fn begin_anew(&self) {
        let peers = self.0.driver.peers();
        if !peers.is_empty() && peers.iter().all(|peer| peer.state == PeerState::Alive) {
            self.0.episode.fetch_add(1, Relaxed);
        }
    }

    async fn beat_once(&self, connection: &Connection) -> Result<Presences, RedisError> {
        let shared = &self.0;
        let timeout = shared.target.timeout;
        let run = async |script, call| match tokio::time::timeout(timeout, connection.run(script, &call)).await {
            Ok(reply) => reply,
            Err(_) => Err(RedisError::Timeout(timeout)),
        };
        // Redis may accept heartbeats and still refuse checks; the others must not believe then that Redis decides here
        let trial = run(&shared.scripts.token_bucket, script::trial_call(&shared.cluster)).await;
        let node = shared.driver.node().replica().node.to_string();
        // if Redis should decide but can't, this node decides
        let asks = shared.decides.load(Relaxed) && shared.health.is_up() && trial.is_ok();
        let word = if asks && !self.is_coming_back() { BY_REDIS } else { BY_ITSELF };
        let reply = run(&shared.scripts.presence, script::presence_call(&shared.cluster, &node, word)).await?;
        trial?;
        let told = script::presences(reply)?.into_iter();
        Ok(told.map(|(node, word, age)| (node, (word, Nanos(age.saturating_mul(1000))))).collect())
    }

    /// Whether the cluster is back, so that this node will soon decide by itself. The others hear of it in advance.
    fn is_coming_back(&self) -> bool {
        matches!(self.0.when, When::CutOff { .. }) && !self.is_cut_off()
    }

    fn is_cut_off(&self) -> bool {
        let When::CutOff { min_peers, expected } = self.0.when else { return false };
        let peers = self.0.driver.peers();
        let alive = peers.iter().filter(|p| p.state == PeerState::Alive).count();
        is_cut_off(alive, expected || !peers.is_empty(), min_peers)
    }

    async fn look(&self, hearing: watch::Receiver<Presences>) {
        if let When::Always { patience, .. } = self.0.when {
            self.wait_for_first_answer(patience).await;
            return std::future::pending().await;
        }
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.look_once(&hearing.borrow());
        }
    }

    /// Lets a node grant that has waited for Redis to answer or to fail.
    fn release(&self) {
        if self.0.holds_back.swap(false, Relaxed) {
            self.0.driver.set_suspended(Suspension::AwaitingStore, false);
        }
    }

    /// Waits until Redis has answered or `patience` is over. Then the node is ready.
    async fn wait_for_first_answer(&self, patience: Nanos) {
        let shared = &self.0;
        let answer = async {
            while !shared.health.is_up() {
                sleep(LOOK_EVERY).await;
            }
        };
        let answered = tokio::time::timeout(patience.into(), answer).await.is_ok();
        self.release();
        shared.awaited.store(false, Relaxed);
        if !answered {
            tracing::warn!(address = shared.address, "Redis has not answered in time: this node is ready without it");
        }
    }

    fn look_once(&self, presences: &Presences) {
        let shared = &self.0;
        let now = shared.driver.now().at;
        let peers = shared.driver.peers();
        let alone = !peers.iter().any(|p| p.state == PeerState::Alive);
        let said = |node: &str| {
            let (word, _) = presences.get(node).filter(|(_, before)| *before < PRESENCE_BELIEVED)?;
            Some(if word == BY_REDIS { Decider::Redis } else { Decider::Nodes })
        };
        let shares = peers.iter().any(|p| goes_on_without_store(p.state, said(&p.replica.node)));
        // Redis knows all that is used only if nobody grants without it
        shared.alone.store(alone && !shares, Relaxed);
        shared.shares.store(shares, Relaxed);
        let cut_off = self.is_cut_off();
        let switched = shared.switch.lock().look(now.since_start(), cut_off);
        match switched {
            Some(Decider::Redis) => {
                shared.episode.fetch_add(1, Relaxed);
                shared.decides.store(true, Relaxed);
                shared.switches[0].fetch_add(1, Relaxed);
                let up = shared.health.is_up();
                tracing::warn!(address = shared.address, up, "cut off from the cluster: Redis decides from now on");
            }
            Some(Decider::Nodes) => {
                shared.decides.store(false, Relaxed);
                shared.switches[1].fetch_add(1, Relaxed);
                tracing::info!("the cluster is back: the nodes decide by themselves again");
            }
            None => {}
        }
    }
}
