//! A stream that buffers its writes until its task has nothing more to do.
//!
//! hyper flushes after every response, so each pipelined request would cost a system call. hyper's own option against
//! this delays a response while part of a further request has arrived. This stream sends its buffer when the
//! connection's task is about to wait, whatever it waits for. So a pipeline of 16 requests costs one write instead of
//! 16, and a write is most of what a check costs.
//!
//! The stream also takes input back, for a connection that hyper takes over. It can end for hyper after one request.
//! And it notices a client that leaves while its response is held.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{io, mem};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// At this size the buffer is sent, even if more writes may follow.
const GATHERED_BYTES: usize = 64 << 10;
/// How much input is read ahead while a response is held.
const AHEAD_BYTES: usize = 4 << 10;

/// A stream whose writes are buffered until [`Cork::run`] sees its task wait, or until the stream is shut down.
#[derive(Debug)]
pub struct Corked<S>(Arc<Mutex<Gathering<S>>>);

/// Sends what a [`Corked`] stream has buffered.
#[derive(Debug)]
pub struct Cork<S>(Arc<Mutex<Gathering<S>>>);

#[derive(Debug)]
struct Gathering<S> {
    stream: S,
    bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    sent: usize,
    /// Input that has been read ahead or put back. The next read begins at `read_again`.
    unread: Vec<u8>,
    read_again: usize,
    pause: Pause,
}

/// Whether the stream pretends to end, see [`Corked::pause_after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    Never,
    /// After this many bytes.
    After(usize),
    /// The reader has been told of the end.
    Reached,
}

/// Detects that the peer has closed the connection, or only its sending half, while nothing reads from the stream.
#[derive(Clone)]
pub struct Eof(EofSource);

#[derive(Clone)]
enum EofSource {
    Stream(Arc<dyn ReadAhead>),
    Told(watch::Receiver<bool>),
}

impl Eof {
    /// An end that is reached when the sender is set. A stream wakes only one waiter, and this wakes any number.
    pub fn told() -> (watch::Sender<bool>, Self) {
        let (sender, receiver) = watch::channel(false);
        (sender, Self(EofSource::Told(receiver)))
    }

    /// Resolves at the end of the stream. Input before the end is kept for the next read. Once there is too much of it,
    /// this stops reading and doesn't detect the end.
    pub async fn reached(&self) {
        match &self.0 {
            EofSource::Stream(stream) => poll_fn(|cx| stream.poll_eof(cx)).await,
            EofSource::Told(has_ended) => _ = has_ended.clone().wait_for(|has_ended| *has_ended).await,
        }
    }
}

trait ReadAhead: Send + Sync {
    fn poll_eof(&self, cx: &mut Context<'_>) -> Poll<()>;
}

impl<S: AsyncRead + Unpin + Send> ReadAhead for Mutex<Gathering<S>> {
    fn poll_eof(&self, cx: &mut Context<'_>) -> Poll<()> {
        let gathering = &mut *self.lock();
        gathering.unread.drain(..mem::take(&mut gathering.read_again));
        while gathering.unread.len() < AHEAD_BYTES {
            let mut bytes = [0; 512];
            let mut read = ReadBuf::new(&mut bytes);
            // an error counts as the end: the next read or write reports it
            if ready!(Pin::new(&mut gathering.stream).poll_read(cx, &mut read)).is_err() || read.filled().is_empty() {
                return Poll::Ready(());
            }
            gathering.unread.extend_from_slice(read.filled());
        }
        Poll::Pending
    }
}

/// Buffers what is written to `stream`.
pub fn cork<S>(stream: S) -> (Corked<S>, Cork<S>) {
    // uncontended: only one task uses both halves
    let gathering = Arc::new(Mutex::new(Gathering {
        stream,
        bytes: Vec::new(),
        sent: 0,
        unread: Vec::new(),
        read_again: 0,
        pause: Pause::Never,
    }));
    (Corked(Arc::clone(&gathering)), Cork(gathering))
}

impl<S> Corked<S> {
    /// Puts back the bytes that were read last. The next read returns them first.
    pub fn unread(&self, mut bytes: Vec<u8>) {
        let mut gathering = self.0.lock();
        bytes.extend_from_slice(&gathering.unread[gathering.read_again..]);
        gathering.unread = bytes;
        gathering.read_again = 0;
    }

    /// Lets the stream seem to end after that many more bytes. A reader that sees this end can't shut the stream down.
    pub fn pause_after(&self, bytes: usize) {
        self.0.lock().pause = Pause::After(bytes);
    }

    /// Undoes [`Self::pause_after`]. Returns whether the reader has seen the end, and so has left the stream open.
    pub fn resume(&self) -> bool {
        mem::replace(&mut self.0.lock().pause, Pause::Never) == Pause::Reached
    }
}

impl<S> Clone for Corked<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncRead + Unpin + Send + 'static> Corked<S> {
    /// Detects when the peer closes the connection.
    pub fn eof(&self) -> Eof {
        Eof(EofSource::Stream(Arc::clone(&self.0) as Arc<dyn ReadAhead>))
    }
}

impl<S: AsyncWrite + Unpin> Gathering<S> {
    fn send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.bytes.len() {
            let n = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.bytes[self.sent..]))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += n;
        }
        self.bytes.clear();
        self.sent = 0;
        // one long response should not occupy memory for the life of the connection
        self.bytes.shrink_to(GATHERED_BYTES);
        // TLS keeps what the socket did not take
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    /// Runs `served`, which writes to the corked stream, and sends the buffer whenever `served` waits.
    pub async fn run<T>(&self, served: impl Future<Output = T>) -> T {
        let mut served = pin!(served);
        poll_fn(|cx| {
            let polled = served.as_mut().poll(cx);
            // `served` gets the error from its own next read or write; if bytes are left, the stream wakes this task
            // again
            let _ = self.0.lock().send(cx);
            polled
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> Gathering<S> {
    fn read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let rest = &self.unread[self.read_again..];
        if rest.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let taken = rest.len().min(buf.remaining());
        buf.put_slice(&rest[..taken]);
        self.read_again += taken;
        if self.read_again == self.unread.len() {
            self.unread = Vec::new();
            self.read_again = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let gathering = &mut *self.0.lock();
        match gathering.pause {
            Pause::Never => return gathering.read(cx, buf),
            Pause::After(0) | Pause::Reached => gathering.pause = Pause::Reached,
            Pause::After(left) => {
                let mut part = ReadBuf::new(buf.initialize_unfilled_to(left.min(buf.remaining())));
                ready!(gathering.read(cx, &mut part))?;
                let n = part.filled().len();
                buf.advance(n);
                gathering.pause = Pause::After(left - n);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut gathering = self.0.lock();
        if gathering.bytes.len() >= GATHERED_BYTES {
            ready!(gathering.send(cx))?;
        }
        let taken = bytes.len().min(GATHERED_BYTES);
        gathering.bytes.extend_from_slice(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut gathering = self.0.lock();
        if gathering.pause == Pause::Reached {
            return Poll::Ready(Ok(()));
        }
        ready!(gathering.send(cx))?;
        Pin::new(&mut gathering.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    #[tokio::test]
    async fn buffered_writes_are_flushed_when_the_writer_waits() {
        let (mut near, far) = duplex(1 << 20);
        let (mut corked, cork) = cork(far);
        let (go_on, mut wait) = tokio::sync::mpsc::channel::<()>(1);
        let writing = tokio::spawn(async move {
            let writes = async {
                corked.write_all(b"one ").await.unwrap();
                corked.flush().await.unwrap();
                corked.write_all(b"two").await.unwrap();
                assert_eq!(corked.0.lock().bytes, b"one two", "nothing is sent before it waits");
                wait.recv().await;
                corked.write_all(b"!").await.unwrap();
                corked.shutdown().await.unwrap();
            };
            cork.run(writes).await;
        });
        let mut seen = [0; 64];
        let n = near.read(&mut seen).await.unwrap();
        assert_eq!(&seen[..n], b"one two");
        go_on.send(()).await.unwrap();
        let mut rest = String::new();
        near.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "!");
        writing.await.unwrap();
    }

    #[tokio::test]
    async fn eof_is_detected_without_losing_the_bytes_before_it() {
        let (mut near, far) = duplex(1 << 20);
        let (mut corked, _cork) = cork(far);
        let eof = corked.eof();
        near.write_all(b"two three").await.unwrap();
        let seen = poll_fn(|cx| Poll::Ready(pin!(eof.reached()).poll(cx))).await;
        assert!(seen.is_pending(), "there may be more");
        corked.unread(b"one ".to_vec());
        near.shutdown().await.unwrap();
        eof.reached().await;
        let mut seen = String::new();
        corked.read_to_string(&mut seen).await.unwrap();
        assert_eq!(seen, "one two three");
    }

    #[tokio::test]
    async fn large_writes_follow_backpressure_and_stay_in_order() {
        let (mut near, far) = duplex(1000);
        let (mut corked, cork) = cork(far);
        let sent: Vec<u8> = (0..500_000_u32).map(|i| (i / 7) as u8).collect();
        let written = sent.clone();
        let writing = tokio::spawn(async move {
            cork.run(async {
                for part in written.chunks(30_001) {
                    corked.write_all(part).await.unwrap();
                    assert!(corked.0.lock().bytes.len() <= 2 * GATHERED_BYTES);
                }
                corked.shutdown().await.unwrap();
            })
            .await;
        });
        let mut seen = Vec::new();
        near.read_to_end(&mut seen).await.unwrap();
        assert!(seen == sent);
        writing.await.unwrap();
    }
}
