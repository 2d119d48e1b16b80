//! Timeouts for slow and idle connections.
//!
//! hyper's timeout for a request's head also runs while a connection is idle, and does not cover the first bytes, from
//! which hyper detects the protocol. A single value would either close pooled connections or tolerate slow clients. So
//! [`Watched`] counts a connection's reads and writes, and [`Activity::watch`] checks the counts now and then.

use std::io;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::Version;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

/// How long a node that stops gives a new connection to send its first request. Few clients would send that again.
pub const FIRST_REQUEST_WITHIN: Duration = Duration::from_millis(250);

/// The timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The longest time for a request's head, from its first byte on.
    pub head: Duration,
    /// The longest silence between two requests.
    pub idle: Duration,
    /// The longest silence while the client doesn't read a response, and the longest time for the first request to
    /// arrive. A busy client may not get to send that for many seconds, and can't repeat it if the connection is closed.
    pub stalled: Duration,
    /// How long connections may stay open once their listener shuts down. During a restart, new requests wait that long too.
    pub grace: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            head: Duration::from_secs(10),
            // longer than clients keep idle connections, so that no client sends a request on a connection that is
            // being closed: .NET 60 s, Go and reqwest 90 s, OkHttp 5 minutes, undici at most 10, Java 20 before
            // version 20
            idle: Duration::from_secs(25 * 60),
            stalled: Duration::from_secs(75),
            grace: Duration::from_millis(500),
        }
    }
}

impl Timeouts {
    /// How often to check the counts. A connection is closed at most this much too late.
    fn step(self) -> Duration {
        self.head / 4
    }
}

/// What has happened on a connection.
#[derive(Debug, Default)]
pub struct Activity {
    /// Reads and writes that transferred bytes.
    moves: AtomicU64,
    /// Requests whose head has arrived.
    requests: AtomicU64,
    /// Requests in progress.
    answering: AtomicU64,
    /// Whether bytes have arrived that belong to no known request yet.
    partial: AtomicBool,
    /// Whether a response waits because the client doesn't read it.
    stalled: AtomicBool,
    /// Whether the connection uses HTTP/2. Bytes may then arrive without a request, and pings detect dead clients.
    multiplexed: AtomicBool,
}

/// Marks a request as in progress until it is dropped.
#[derive(Debug)]
pub struct ResponseInProgress<P: Deref<Target = Activity>>(P);

impl<P: Deref<Target = Activity>> ResponseInProgress<P> {
    /// Records that a request's head has arrived.
    pub fn new(activity: P, version: Version) -> Self {
        if version == Version::HTTP_2 {
            activity.multiplexed.store(true, Relaxed);
        }
        activity.answering.fetch_add(1, Relaxed);
        activity.note_request();
        Self(activity)
    }
}

impl<P: Deref<Target = Activity>> Drop for ResponseInProgress<P> {
    fn drop(&mut self) {
        self.0.answering.fetch_sub(1, Relaxed);
    }
}

impl Activity {
    /// Records that a request's head has arrived. If the response may wait, use [`ResponseInProgress`] instead.
    pub fn note_request(&self) {
        self.requests.fetch_add(1, Relaxed);
        self.partial.store(false, Relaxed);
    }

    /// Whether any request's head has arrived.
    pub fn has_had_request(&self) -> bool {
        self.requests.load(Relaxed) > 0
    }

    /// Records that a part of a request has been read, and that its rest is awaited.
    pub fn note_partial(&self) {
        self.partial.store(true, Relaxed);
    }

    /// Records the result of a write.
    fn written(&self, write: &Poll<io::Result<usize>>) {
        self.stalled.store(write.is_pending(), Relaxed);
        if matches!(write, Poll::Ready(Ok(_))) {
            self.moved(false);
        }
    }

    fn moved(&self, read: bool) {
        self.moves.fetch_add(1, Relaxed);
        if read && self.answering.load(Relaxed) == 0 {
            self.partial.store(true, Relaxed);
        }
    }

    /// Resolves with the reason once the connection exceeds one of the timeouts.
    pub async fn watch(&self, timeouts: Timeouts) -> &'static str {
        let start = Instant::now();
        let mut moves = 0;
        let mut moved_at = start;
        let mut requests = 0;
        let mut partial_since = None;

        loop {
            sleep(timeouts.step()).await;
            let now = Instant::now();
            if self.answering.load(Relaxed) > 0 {
                // the body and the wait for tokens have their own timeouts
                moved_at = now;
                partial_since = None;
                continue;
            }

            let seen_moves = self.moves.load(Relaxed);
            let seen_requests = self.requests.load(Relaxed);
            if seen_moves != moves {
                moves = seen_moves;
                moved_at = now;
            }
            if seen_requests == 0 && now - start >= timeouts.stalled {
                return "no request came";
            }

            if seen_requests != requests || !self.partial.load(Relaxed) || self.multiplexed.load(Relaxed) {
                requests = seen_requests;
                partial_since = None;
            }
            if self.partial.load(Relaxed) && !self.multiplexed.load(Relaxed) {
                let since = *partial_since.get_or_insert(now);
                if now - since >= timeouts.head {
                    return "a request came too slowly";
                }
            }

            if now - moved_at >= timeouts.stalled && self.stalled.load(Relaxed) {
                return "it does not read its responses";
            }
            if now - moved_at >= timeouts.idle {
                return "it was idle";
            }
        }
    }
}

/// A stream that records its reads and writes in an [`Activity`].
#[derive(Debug)]
pub struct Watched<S> {
    stream: S,
    activity: Arc<Activity>,
}

impl<S> Watched<S> {
    /// Wraps `stream`.
    pub fn new(stream: S, activity: Arc<Activity>) -> Self {
        Self { stream, activity }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if buf.filled().len() > before {
            self.activity.moved(true);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.activity.written(&write);
        write
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.activity.written(&write);
        write
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.stream).poll_flush(cx);
        self.activity.stalled.store(flush.is_pending(), Relaxed);
        flush
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: Timeouts = Timeouts {
        head: Duration::from_secs(10),
        idle: Duration::from_secs(300),
        stalled: Duration::from_secs(75),
        grace: Duration::from_secs(10),
    };

    /// Runs `life` while the connection is watched. Returns after how many seconds the connection was closed, and why.
    async fn lived(activity: Arc<Activity>, life: impl Future<Output = ()>) -> (u64, &'static str) {
        let start = Instant::now();
        let watch = activity.watch(TIMEOUTS);
        let (why, ()) = tokio::join!(async { (watch.await, start.elapsed().as_secs()) }, life);
        (why.1, why.0)
    }

    async fn request(activity: &Arc<Activity>, version: Version, takes: Duration) {
        activity.moved(true);
        let answering = ResponseInProgress::new(&**activity, version);
        sleep(takes).await;
        drop(answering);
        activity.moved(false);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_without_a_request_is_disconnected_even_while_it_sends_bytes() {
        let activity = Arc::new(Activity::default());
        assert_eq!(lived(activity.clone(), async {}).await, (75, "no request came"));
        let trickle = async {
            for _ in 0..60 {
                activity.moved(true);
                sleep(Duration::from_millis(300)).await;
            }
        };
        assert_eq!(lived(activity.clone(), trickle).await, (12, "a request came too slowly"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_client_can_send_its_first_request_a_minute_after_it_has_connected() {
        let activity = Arc::new(Activity::default());
        let late = async {
            sleep(Duration::from_secs(60)).await;
            request(&activity, Version::HTTP_11, Duration::ZERO).await;
        };
        assert_eq!(lived(activity.clone(), late).await.1, "it was idle");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_outlives_a_slow_head() {
        let activity = Arc::new(Activity::default());
        let (secs, why) = lived(activity.clone(), request(&activity, Version::HTTP_11, Duration::ZERO)).await;
        assert!((300..=303).contains(&secs) && why == "it was idle", "{secs} s, {why}");
        let activity = Arc::new(Activity::default());
        let slow_second = async {
            request(&activity, Version::HTTP_11, Duration::ZERO).await;
            for _ in 0..60 {
                sleep(Duration::from_secs(1)).await;
                activity.moved(true);
            }
        };
        let (_, why) = lived(activity.clone(), slow_second).await;
        assert_eq!(why, "a request came too slowly");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_response_times_out_before_an_idle_connection() {
        let activity = Arc::new(Activity::default());
        let answered = async {
            request(&activity, Version::HTTP_11, Duration::ZERO).await;
            activity.written(&Poll::Pending);
        };
        let (secs, why) = lived(activity.clone(), answered).await;
        assert!((75..=78).contains(&secs) && why == "it does not read its responses", "{secs} s, {why}");
    }

    /// Otherwise a client could send a request on a connection that is just being closed. These are the times after
    /// which clients close idle connections.
    #[test]
    fn clients_end_idle_connections_before_the_daemon_does() {
        let [go, reqwest, ok_http, undici, java] = [90, 90, 300, 600, 1200].map(Duration::from_secs);
        assert!([go, reqwest, ok_http, undici, java].into_iter().all(|kept| kept < Timeouts::default().idle));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_does_not_time_out_while_a_response_is_in_progress() {
        let activity = Arc::new(Activity::default());
        let (secs, why) = lived(activity.clone(), request(&activity, Version::HTTP_11, Duration::from_secs(300))).await;
        assert!((600..=605).contains(&secs) && why == "it was idle", "{secs} s, {why}");
    }

    #[tokio::test(start_paused = true)]
    async fn pings_of_http_2_are_no_slow_request() {
        let activity = Arc::new(Activity::default());
        let pings = async {
            request(&activity, Version::HTTP_2, Duration::ZERO).await;
            for _ in 0..10 {
                sleep(Duration::from_secs(20)).await;
                activity.moved(true);
            }
        };
        let (secs, why) = lived(activity.clone(), pings).await;
        assert!((500..=505).contains(&secs) && why == "it was idle", "{secs} s, {why}");
    }
}
