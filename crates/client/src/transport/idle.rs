//! Keeps connections open between requests.

use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use super::health::Health;
use super::job::Lane;

/// How long the most recent idle connections of a lane stay open, and how many they are.
const IDLE_TIME: Duration = Duration::from_secs(90);
const IDLE_KEPT: usize = 2;
/// How often idle connections are closed. Those beyond [`IDLE_KEPT`] stay open for this long.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The connections that carry no request.
#[derive(Default)]
pub(super) struct Idle {
    /// Each has its lane, and the time since which it is idle. The most recent one is the last.
    connections: Vec<(Lane, Instant, Connection)>,
    pub next_sweep: Option<Instant>,
}

impl Idle {
    pub fn put(&mut self, lane: Lane, mut connection: Connection, health: &Health) {
        if connection.is_clean() && is_open(&mut connection, health) {
            let now = Instant::now();
            self.connections.push((lane, now, connection));
            self.next_sweep.get_or_insert(now + SWEEP_INTERVAL);
        }
    }

    pub fn take(&mut self, lane: Lane, health: &Health) -> Option<Connection> {
        loop {
            let at = self.connections.iter().rposition(|(own, ..)| *own == lane)?;
            let (.., mut connection) = self.connections.remove(at);
            if is_open(&mut connection, health) {
                return Some(connection);
            }
        }
    }

    /// Closes the connections that are no longer needed, if it is time for that.
    pub fn sweep(&mut self, health: &Health) {
        let now = Instant::now();
        if self.next_sweep.is_none_or(|due| now < due) {
            return;
        }
        let mut kept = Vec::new();
        self.connections.reverse();
        self.connections.retain_mut(|(lane, since, connection)| {
            let is_spare = kept.iter().filter(|kept| *kept == lane).count() >= IDLE_KEPT;
            kept.extend((!is_spare).then_some(*lane));
            now - *since < (if is_spare { SWEEP_INTERVAL } else { IDLE_TIME }) && is_open(connection, health)
        });
        self.connections.reverse();
        self.next_sweep = (!self.connections.is_empty()).then(|| now + SWEEP_INTERVAL);
    }
}

/// Tells `health` if the daemon has closed the connection.
fn is_open(connection: &mut Connection, health: &Health) -> bool {
    let is_spent = connection.is_spent();
    if is_spent {
        health.note_close();
    }
    !is_spent
}
