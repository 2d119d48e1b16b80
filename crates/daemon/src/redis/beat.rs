//! Runs beside the checks: sends heartbeats, and lets the node switch between Redis and its peers.

use spillgate_core::internals::store::{Decider, Presences, TICK_EVERY};
use spillgate_core::node::Heartbeats;
use spillgate_redis::presences;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::connection::Connection;
use super::{RedisError, Session};

/// After this many failed heartbeats in a row, the node connects anew, because the client library may be stuck.
const BEATS_LOST_MAX: u32 = 20;
/// While all is well, one of this many heartbeats has a trial check. Some hosts bill each command.
const BEATS_PER_TRIAL: u32 = 20;

impl Session {
    pub(super) async fn beat(&self) {
        loop {
            let Some(connection) = self.connection() else {
                self.redis.is_connected.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.redis.is_connected.notified() => {}
                () = self.beat_on(&connection) => self.set_connection(None),
            }
        }
    }

    /// Sends heartbeats until the connection is of no use.
    async fn beat_on(&self, connection: &Connection) {
        let store = self.store();
        let mut heartbeats = Heartbeats::default();
        let mut beats_since_trial = 0;
        loop {
            heartbeats.begin(store);
            if !store.status().is_up {
                self.redis.scripts.forget_stored();
                beats_since_trial = 0;
            }

            let reply = self.beat_once(connection, beats_since_trial == 0).await;
            beats_since_trial = if reply.is_ok() { (beats_since_trial + 1) % BEATS_PER_TRIAL } else { 0 };

            match reply {
                // the node is connecting to another server
                Ok(_) if self.connection().is_none() => {}
                Ok(presences) => {
                    if self.driver.between_early_checks(|| heartbeats.handle_reply(store, presences, self.now())) {
                        *self.redis.last_error.lock() = None;
                        tracing::info!("Redis is available");
                    }
                }
                Err(error) => {
                    let is_late = matches!(error, RedisError::Timeout(_));
                    if !is_late {
                        self.redis.failures.lock().note_outage();
                    }

                    let lost = heartbeats.note_lost(store, is_late, self.now());
                    self.note_failure(&error);
                    // the address may stand for another server by now. A Redis Cluster redirects by itself
                    if lost >= BEATS_LOST_MAX || error == RedisError::ReadOnly && !connection.is_cluster() {
                        return;
                    }
                }
            }

            sleep(heartbeats.pause(store).into()).await;
        }
    }

    async fn beat_once(&self, connection: &Connection, has_trial: bool) -> Result<Presences, RedisError> {
        let scripts = &self.redis.scripts;
        let caller = &self.redis.caller;
        let timeout = self.redis.target.timeout;
        let patience = &self.redis.patience;
        let run = async |call| {
            let sent = Instant::now();
            let reply = patience.wait(sent + timeout, connection.run(scripts.of(&call), &call)).await;
            reply.unwrap_or(Err(RedisError::Timeout(timeout))).inspect(|_| patience.note_reply(sent))
        };

        // Redis may accept heartbeats and still reject checks; the others must not believe then that Redis decides here
        let trial = if has_trial { run(caller.trial()).await.map(drop) } else { Ok(()) };
        let mut heartbeat = self.store().heartbeat(self.now());
        if trial.is_err() {
            heartbeat.decider = Decider::Nodes;
        }
        let words = run(caller.heartbeat(heartbeat)).await?;
        trial?;
        Ok(presences(&words))
    }

    pub(super) async fn tick(&self) {
        let mut ticks = interval(TICK_EVERY.into());
        let address = self.redis.section.url.to_string();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let changes = self.store().tick(self.now());
            self.redis.patience.set_has_peers(!self.store().status().is_alone);
            if changes.has_given_up {
                tracing::warn!(address, "Redis has not answered in time: this node is ready without it");
            }
            match changes.decider {
                Some(Decider::Store) => {
                    let up = self.store().status().is_up;
                    tracing::warn!(address, up, "cut off from the cluster: Redis decides from now on");
                }
                Some(Decider::Nodes) => tracing::info!("the cluster is back: the nodes decide by themselves again"),
                None => {}
            }
        }
    }
}
