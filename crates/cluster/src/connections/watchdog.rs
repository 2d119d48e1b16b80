//! Finds connections on which this node sends and receives nothing in return.
//!
//! QUIC's idle timeout would find them too. But a short one needs keep-alives on every connection, so a node at rest
//! would work more in a larger cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use super::close_code;
use super::registry::Registry;
use super::session::Session;

/// The time between two calls of [`Watchdog::poll`].
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After this many polls without a response, a connection confirms that its peer is dead.
const SILENT_POLLS: u32 = 4;
/// After this many polls without a response, a connection is closed. A new one recovers sooner, because QUIC
/// retransmits at ever longer intervals.
const LOST_POLLS: u32 = 20;

/// What the last poll found, by the id of each connection.
#[derive(Default)]
pub(crate) struct Watchdog(BTreeMap<usize, Watch>);

#[derive(Clone, Copy, Default)]
struct Watch {
    /// Frames received, and frames sent that the peer has to acknowledge.
    received: u64,
    sent: u64,
    /// For how many polls a frame has been without a response. A clock would also run while the process is paused.
    unanswered: u32,
}

impl Watch {
    const fn next(self, received: u64, sent: u64) -> Self {
        let is_unanswered = received == self.received && (sent > self.sent || self.unanswered > 0);
        Self { received, sent, unanswered: if is_unanswered { self.unanswered + 1 } else { 0 } }
    }
}

impl Watchdog {
    /// Polls all connections, and closes those that are lost.
    pub(crate) fn poll(&mut self, registry: &Registry) {
        self.0 = registry.map_all(|session| self.poll_session(session));
    }

    /// Returns the id and the next state of a connection. Closes it if it has been without a response for too long.
    fn poll_session(&self, Session { connection, .. }: &Session) -> (usize, Watch) {
        let stats = connection.stats();
        let last = self.0.get(&connection.stable_id()).copied().unwrap_or_default();
        let sent = stats.frame_tx.stream + stats.frame_tx.datagram + stats.frame_tx.ping;
        // this counts frames, because packets that can't be decrypted count as received too
        let watch = last.next(stats.frame_rx.acks + stats.frame_rx.stream + stats.frame_rx.datagram, sent);
        if watch.unanswered >= LOST_POLLS {
            connection.close(close_code::UNANSWERED, b"no response");
        }
        (connection.stable_id(), watch)
    }

    /// Returns whether the peer has left something without a response for about a second.
    pub(crate) fn is_silent(&self, session: &Session) -> bool {
        self.0.get(&session.connection.stable_id()).is_some_and(|watch| watch.unanswered >= SILENT_POLLS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_sent_since_the_last_response_is_unanswered() {
        let polls = [(1, 1), (1, 1), (1, 2), (1, 2), (2, 3), (2, 3)];
        let unanswered = polls.iter().scan(Watch::default(), |watch, (received, sent)| {
            *watch = watch.next(*received, *sent);
            Some(watch.unanswered)
        });
        assert_eq!(unanswered.collect::<Vec<_>>(), [0, 0, 1, 2, 0, 0]);
    }
}
