//! Runs beside the checks: connects to Redis, sends heartbeats, and switches between Redis and the nodes.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use spillgate_core::node::Suspension;
use spillgate_core::time::Nanos;
use spillgate_core::view::PeerState;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::connection::Connection;
use super::script::Presences;
use super::sentinel::Finder;
use super::switch::{Decider, PRESENCE_BELIEVED, goes_on_without_store, is_cut_off};
use super::{Central, RedisError, When, script};
use crate::shutdown::wait_for_shutdown;

/// Time between heartbeats while Redis is up.
const BEAT_EVERY: Duration = Duration::from_millis(250);
/// Time between heartbeats while Redis is not known to be up.
const PROBE_EVERY: Duration = Duration::from_millis(50);
/// Time between attempts to connect.
const CONNECT_EVERY: Duration = Duration::from_millis(500);
/// How often the node asks the Sentinels for the primary, and how long it waits for them.
const FIND_EVERY: Duration = Duration::from_millis(500);
const FIND_MAX: Duration = Duration::from_secs(3);
/// After this many failed heartbeats in a row, the node connects anew, because the client library may be stuck.
const BEATS_LOST_MAX: u32 = 20;
/// After this many late replies in a row, a starting node no longer waits for Redis before it grants.
const BEATS_LATE_MAX: u32 = 3;
/// How often the node checks who should decide.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What a node tells the others through Redis: it decides by itself, or Redis decides for it.
const BY_ITSELF: &str = "self";
const BY_REDIS: &str = "redis";

impl Central {
    /// Keeps the connection, and switches between Redis and the nodes, until stopped.
    pub async fn run(self, mut stopped: watch::Receiver<bool>) {
        let (heard, hearing) = watch::channel(Presences::default());
        tokio::select! {
            () = self.connect() => {}
            () = self.beat(heard) => {}
            () = self.look(hearing) => {}
            () = self.catch_up() => {}
            () = self.settle() => {}
            () = wait_for_shutdown(&mut stopped) => {}
        }
    }

    /// Connects whenever there is no connection. With Sentinels, also follows each change of the primary.
    async fn connect(&self) {
        let (shared, mut finder, mut address) = (&self.0, self.0.target.finder(), String::new());
        loop {
            let is_open = self.connection().is_some();
            let opened = match &mut finder {
                None if is_open => None,
                None => Some(Connection::open(&shared.target).await.map(|open| (open, shared.address.clone()))),
                Some(Err(error)) => Some(Err(error.clone())),
                Some(Ok(finder)) => self.open_primary(finder, is_open.then_some(&address)).await,
            };
            match opened {
                Some(Ok((connection, at))) => {
                    tracing::info!(address = at, cluster = connection.is_cluster(), "connected to Redis");
                    shared.health.begin_again();
                    (*shared.connection.lock(), address) = (Some(connection), at);
                    shared.is_connected.notify_one();
                }
                Some(Err(error)) => {
                    self.release();
                    shared.health.failed(&error);
                }
                None => {}
            }
            sleep(if finder.is_some() { FIND_EVERY } else { CONNECT_EVERY }).await;
        }
    }

    /// Connects to the primary, and returns its address too. Returns `None` if the node stays with the server at
    /// `current`. It does so while the Sentinels can't be asked.
    async fn open_primary(
        &self,
        finder: &mut Finder,
        current: Option<&String>,
    ) -> Option<Result<(Connection, String), RedisError>> {
        let found = tokio::time::timeout(FIND_MAX, finder.primary()).await;
        let client = match found.unwrap_or(Err(RedisError::Timeout(FIND_MAX))) {
            Ok(client) => client,
            Err(error) => return current.is_none().then_some(Err(error)),
        };
        let address = client.get_connection_info().addr().to_string();
        if current == Some(&address) {
            return None;
        }
        self.disconnect();
        Some(Connection::open_with(&self.0.target, client).await.map(|connection| (connection, address)))
    }

    fn disconnect(&self) {
        self.0.health.begin_again();
        *self.0.connection.lock() = None;
    }

    async fn beat(&self, heard: watch::Sender<Presences>) {
        let shared = &self.0;
        loop {
            let Some(connection) = self.connection() else {
                shared.is_connected.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = shared.is_connected.notified() => {}
                () = self.beat_on(&connection, &heard) => self.disconnect(),
            }
        }
    }

    /// Sends heartbeats until the connection is of no use.
    async fn beat_on(&self, connection: &Connection, heard: &watch::Sender<Presences>) {
        let (shared, mut lost) = (&self.0, 0);
        loop {
            // when Redis has just come back, the next heartbeat follows soon and tells the others that this node asks
            // Redis
            let was_up = shared.health.is_up();
            if !was_up {
                shared.scripts.forget_stored();
            }
            match self.beat_once(connection).await {
                // the node is connecting to another server
                Ok(_) if self.connection().is_none() => {}
                Ok(presences) => {
                    lost = 0;
                    self.note_heartbeat(!shared.health.is_up() && !shared.health.is_reachable(), &presences);
                    shared.health.beat_well(shared.has_reported.load(Relaxed));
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
                    // the address may stand for another server by now. A Redis Cluster redirects by itself
                    if lost >= BEATS_LOST_MAX || error == RedisError::ReadOnly && !connection.is_cluster() {
                        return;
                    }
                }
            }
            sleep(if was_up && shared.health.is_up() { BEAT_EVERY } else { PROBE_EVERY }).await;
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
        let trial = run(&shared.scripts.token_bucket, script::trial_call(&shared.caller.cluster)).await;
        let node = shared.driver.node().replica().node.to_string();
        // if Redis should decide but can't, this node decides
        let asks = self.limiter().store_decides() && shared.health.is_up() && trial.is_ok();
        let word = if asks && !self.is_coming_back() { BY_REDIS } else { BY_ITSELF };
        let call = script::presence_call(&shared.caller.cluster, &node, word, self.last_beat());
        let reply = run(&shared.scripts.presence, call).await?;
        trial?;
        Ok(script::presences(reply)?)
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
        let first_answer = async {
            if let When::Always { patience, .. } = self.0.when {
                self.wait_for_first_answer(patience).await;
            }
        };
        let looking = async {
            let mut ticks = interval(LOOK_EVERY);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut running = HashSet::new();
            loop {
                ticks.tick().await;
                self.look_once(&hearing.borrow(), &mut running);
            }
        };
        tokio::join!(first_answer, looking);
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

    /// `running` has the peers whose heartbeats were recent before Redis last went away.
    fn look_once(&self, presences: &Presences, running: &mut HashSet<String>) {
        let shared = &self.0;
        let now = shared.driver.now().at;
        let peers = shared.driver.peers();
        self.follow_peers(&peers);
        let alone = !peers.iter().any(|p| p.state == PeerState::Alive);
        if matches!(shared.when, When::Always { .. }) {
            return shared.alone.store(alone, Relaxed);
        }
        let recent = |node: &str| presences.others.get(node).filter(|(_, before)| *before < PRESENCE_BELIEVED);
        if !self.has_just_returned(now) {
            running.clear();
        }
        running.extend(presences.others.keys().filter(|node| recent(node).is_some()).cloned());
        let said = |node: &str| match recent(node) {
            Some((word, _)) => Some(if word == BY_REDIS { Decider::Redis } else { Decider::Nodes }),
            // a peer that has yet to reconnect must not be taken for crashed
            None => running.contains(node).then_some(Decider::Nodes),
        };
        let shares = peers.iter().any(|p| goes_on_without_store(p.state, said(&p.replica.node)));
        // Redis knows all that is used only if nobody grants without it
        shared.alone.store(alone && !shares, Relaxed);
        shared.shares.store(shares, Relaxed);
        let cut_off = self.is_cut_off();
        let switched = shared.switch.lock().look(now.since_start(), cut_off);
        match switched {
            Some(Decider::Redis) => {
                self.begin_fallback();
                self.limiter().set_store_decides(true);
                shared.switches[0].fetch_add(1, Relaxed);
                let up = shared.health.is_up();
                tracing::warn!(address = shared.address, up, "cut off from the cluster: Redis decides from now on");
            }
            Some(Decider::Nodes) => {
                self.limiter().drop_spent_tokens(shared.driver.now());
                self.limiter().set_store_decides(false);
                // the levels from Redis would keep the node from granting the tokens that it borrows
                self.follow_peers(&peers);
                shared.switches[1].fetch_add(1, Relaxed);
                tracing::info!("the cluster is back: the nodes decide by themselves again");
            }
            None => {}
        }
    }
}
