//! How long a request or a heartbeat waits for its reply.
//!
//! That is `timeout`, unless the nodes' own load explains the delay. A node that gives up decides by itself, so a flood
//! that slows Redis down would multiply all limits. But the longer wait must not stall the application, so it ends when
//! requests pile up behind it. A node that hears a peer never waits longer, because its cluster keeps the limits.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::timeout::within;

/// The timeout in a flood. The clients give up after a second.
const FLOOD_TIMEOUT: Duration = Duration::from_millis(500);
/// A flood counts as over after this time without a sign of it.
pub(super) const FLOOD_LASTS: Duration = Duration::from_secs(2);
/// Redis counts as slow for this time after a reply has taken longer than `timeout`.
const SLOW_FOR: Duration = Duration::from_secs(1);
/// For how long late replies may hold up a connection. One more wait can follow, and the clients must get its response.
const HOLD_UP_MAX: Duration = Duration::from_millis(250);

/// When something has last happened.
#[derive(Debug, Default)]
struct Last(Mutex<Option<Instant>>);

impl Last {
    fn note(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn is_within(&self, time: Duration) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < time)
    }

    fn is_after(&self, instant: Instant) -> bool {
        self.0.lock().is_some_and(|at| at > instant)
    }
}

/// A time in which Redis keeps missing `timeout`.
#[derive(Debug)]
struct Delay {
    since: Instant,
    /// Whether it has held up a connection for too long.
    has_stalled: bool,
}

/// What a node knows about why Redis is slow.
#[derive(Debug, Default)]
pub(super) struct Patience {
    timeout: Duration,
    /// How much longer than `timeout` a reply may take in a flood.
    extension: Duration,
    own_flood: Last,
    reported_flood: Last,
    overdue: Last,
    given_up: Last,
    delay: Mutex<Option<Delay>>,
    /// The number of replies so far, including late ones.
    replies: AtomicU64,
    /// Whether Redis has sent nothing since the start of an extended wait that has run out. No flood explains that.
    is_silent: AtomicBool,
    /// Whether the node shares its limits with a peer.
    has_peers: AtomicBool,
    /// Signals an overdue reply.
    is_overdue: Notify,
}

impl Patience {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, extension: FLOOD_TIMEOUT.saturating_sub(timeout), ..Self::default() }
    }

    pub fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Relaxed);
    }

    /// Whether a flood changes how long this node waits.
    pub fn can_extend(&self) -> bool {
        !self.extension.is_zero() && !self.has_peers.load(Relaxed)
    }

    /// Notes a sign of a flood at this node. A hung Redis must not be able to cause that sign.
    pub fn note_own_flood(&self) {
        self.own_flood.note();
    }

    pub fn has_own_flood(&self) -> bool {
        self.own_flood.is_within(FLOOD_LASTS)
    }

    /// Notes that some node has reported a flood.
    pub fn note_reported_flood(&self) {
        self.reported_flood.note();
    }

    pub fn has_reported_flood(&self) -> bool {
        self.reported_flood.is_within(FLOOD_LASTS)
    }

    /// Notes any reply to a call that was `sent` at that instant, even if nobody waits for it.
    pub fn note_reply(&self, sent: Instant) {
        self.replies.fetch_add(1, Relaxed);
        self.is_silent.store(false, Relaxed);

        // one shard can reply in time while another is late
        if sent.elapsed() <= self.timeout && !self.overdue.is_within(self.timeout) {
            *self.delay.lock() = None;
        }
    }

    /// Notes that requests of a connection can't begin until earlier ones have ended.
    pub fn note_held_up(&self) {
        if let Some(delay) = &mut *self.delay.lock() {
            delay.has_stalled |= delay.since.elapsed() >= HOLD_UP_MAX;
        }
    }

    /// Whether requests wait longer than `timeout` at present.
    pub fn waits_longer(&self) -> bool {
        self.is_slow() && self.may_extend()
    }

    fn may_extend(&self) -> bool {
        let is_flood = self.has_own_flood() || self.has_reported_flood();
        let has_stalled = self.delay.lock().as_ref().is_some_and(|delay| delay.has_stalled);
        self.can_extend() && is_flood && !has_stalled && !self.is_silent.load(Relaxed)
    }

    /// Whether a reply has lately taken longer than `timeout`.
    pub fn is_slow(&self) -> bool {
        self.overdue.is_within(SLOW_FOR)
    }

    /// Returns when a reply is overdue, or at once if one has been since the last call.
    pub async fn until_overdue(&self) {
        self.is_overdue.notified().await;
    }

    /// Waits for `reply` until `deadline`, or longer in a flood. Returns `None` if it is late.
    pub async fn wait<T>(&self, deadline: Instant, reply: impl Future<Output = T>) -> Option<T> {
        let start = Instant::now();
        let mut reply = pin!(reply);

        // A pipelined request is not polled until the earlier ones for its key have ended. `within` takes that for a
        // pause of the process, so their timeouts would add up.
        let is_hopeless = || Instant::now() >= deadline + self.extension && self.given_up.is_after(start);
        let reply = poll_fn(|cx| match reply.as_mut().poll(cx) {
            Poll::Pending if is_hopeless() => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            polled => polled.map(Ok),
        });

        let reply = self.wait_in_two_steps(deadline, reply).await;
        if reply.is_none() {
            self.given_up.note();
        }
        reply
    }

    async fn wait_in_two_steps<T>(&self, deadline: Instant, reply: impl Future<Output = io::Result<T>>) -> Option<T> {
        let start = Instant::now();
        let usual = deadline - start;
        let replies_before = self.replies.load(Relaxed);

        let mut reply = pin!(reply);
        if let Ok(reply) = within(usual, &mut reply).await {
            return Some(reply);
        }

        self.overdue.note();
        self.is_overdue.notify_one();
        self.delay.lock().get_or_insert_with(|| Delay { since: Instant::now(), has_stalled: false });
        if !self.may_extend() {
            return None;
        }

        // the steps of a batch share one deadline, and so one extension
        let longest = deadline + self.extension - start;
        let reply = within(longest.saturating_sub(usual), reply).await.ok();
        if reply.is_none() && !usual.is_zero() && self.replies.load(Relaxed) == replies_before {
            self.is_silent.store(true, Relaxed);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::{advance, sleep};

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(20);
    const SLOW: Duration = Duration::from_millis(400);
    const TOO_SLOW: Duration = Duration::from_millis(600);

    /// Whether a request gets a reply that takes this `time`.
    async fn awaits(patience: &Patience, time: Duration) -> bool {
        patience.wait(Instant::now() + TIMEOUT, sleep(time)).await.is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reply_is_awaited_only_while_a_flood_lasts() {
        for note_flood in [Patience::note_own_flood, Patience::note_reported_flood] {
            let patience = Patience::new(TIMEOUT);
            assert!(awaits(&patience, TIMEOUT / 2).await && !patience.is_slow());
            assert!(!awaits(&patience, 2 * TIMEOUT).await && patience.is_slow());

            note_flood(&patience);
            assert!(awaits(&patience, SLOW).await);

            advance(FLOOD_LASTS).await;
            assert!(!awaits(&patience, 2 * TIMEOUT).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_with_peers_awaits_no_slow_reply() {
        let patience = Patience::new(TIMEOUT);
        patience.note_own_flood();
        patience.set_has_peers(true);
        assert!(!awaits(&patience, 2 * TIMEOUT).await && !patience.waits_longer());

        patience.set_has_peers(false);
        assert!(awaits(&patience, SLOW).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_redis_gets_the_extension_only_once() {
        let patience = Patience::new(TIMEOUT);
        patience.note_own_flood();
        assert!(!awaits(&patience, TOO_SLOW).await);

        patience.note_own_flood();
        assert!(!awaits(&patience, 2 * TIMEOUT).await);

        patience.note_reply(Instant::now());
        assert!(awaits(&patience, SLOW).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_redis_that_replies_to_others_keeps_the_extension_after_a_timeout() {
        let patience = Patience::new(TIMEOUT);
        patience.note_own_flood();

        let other_reply = sleep(SLOW).map(|()| patience.note_reply(Instant::now()));
        let (has_reply, ()) = tokio::join!(awaits(&patience, TOO_SLOW), other_reply);
        assert!(!has_reply);
        assert!(awaits(&patience, SLOW).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_late_replies_hold_up_ends_the_extension_until_replies_come_in_time() {
        let patience = Patience::new(TIMEOUT);
        patience.note_own_flood();
        assert!(awaits(&patience, HOLD_UP_MAX / 2).await);

        patience.note_held_up();
        let sent = Instant::now();
        assert!(awaits(&patience, SLOW).await && patience.waits_longer());

        patience.note_held_up();
        patience.note_reply(sent);
        assert!(!awaits(&patience, 2 * TIMEOUT).await && !patience.waits_longer());

        // another shard replies
        patience.note_reply(Instant::now());
        assert!(!awaits(&patience, 2 * TIMEOUT).await);

        advance(TIMEOUT).await;
        patience.note_reply(Instant::now());
        patience.note_held_up();
        assert!(awaits(&patience, SLOW).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_steps_of_a_batch_share_one_extension() {
        let patience = Patience::new(TIMEOUT);
        patience.note_own_flood();

        let deadline = Instant::now() + TIMEOUT;
        assert!(patience.wait(deadline, sleep(SLOW)).await.is_some());
        assert!(patience.wait(deadline, sleep(SLOW)).await.is_none());
    }
}
