//! The UDP socket that quinn uses. It wakes the process less often than quinn's own socket.
//!
//! Quinn's own socket wakes the process after each sent packet, because it always waits until it can send again. It
//! also reads once more after each received packet, only to find that there is no other. In a cluster of ten idle
//! nodes, this caused a quarter of all system calls.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Sleep, sleep};

/// How long to wait when the send buffer is full. A network card empties it in about this time.
const RETRY_AFTER: Duration = Duration::from_millis(1);

/// A socket that wakes the process only for received packets.
#[derive(Debug)]
pub(crate) struct QuietSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether the send buffer was full at the last packet.
    full: AtomicBool,
}

impl QuietSocket {
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The runtime or the system can't use the socket.
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        // SAFETY: the socket owns its descriptor, refers to no other, and is closed only when the `AsyncFd` drops it
        let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        Ok(Self { socket, state, full: AtomicBool::new(false) })
    }
}

impl AsyncUdpSocket for QuietSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(SendPoller { socket: self, pause: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
        self.full.store(matches!(&sent, Err(e) if e.kind() == io::ErrorKind::WouldBlock), Relaxed);
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut arrived = ready!(self.socket.poll_read_ready(cx))?;
            match self.state.recv(self.socket.get_ref().into(), bufs, meta) {
                Ok(count) => {
                    // The system had fewer packets than it could return, so none is left. It signals later packets
                    // again.
                    if count < bufs.len() {
                        arrived.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                // if this returned another error, quinn would end all connections
                Err(error) => {
                    arrived.clear_ready();
                    if error.kind() != io::ErrorKind::WouldBlock {
                        tracing::warn!(%error, "the cluster's socket can't be read; trying again with the next packet");
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Tells one connection whether it can send.
#[derive(Debug)]
struct SendPoller {
    socket: Arc<QuietSocket>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for SendPoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.pause.is_none() && !self.socket.full.load(Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(RETRY_AFTER)));
        ready!(pause.as_mut().poll(cx));
        self.pause = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_full_buffer_each_attempt_waits_until_a_packet_has_gone() {
        let socket = Arc::new(QuietSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap());
        let destination = socket.local_addr().unwrap();
        let mut room = socket.clone().create_io_poller();
        let waited = async |room: &mut Pin<Box<dyn UdpPoller>>| {
            let begun = Instant::now();
            poll_fn(|cx| room.as_mut().poll_writable(cx)).await.unwrap();
            begun.elapsed()
        };
        assert_eq!(waited(&mut room).await, Duration::ZERO);
        socket.full.store(true, Relaxed);
        assert!(waited(&mut room).await >= RETRY_AFTER);
        assert!(waited(&mut room).await >= RETRY_AFTER);
        let packet = Transmit { destination, ecn: None, contents: b"news", segment_size: None, src_ip: None };
        socket.try_send(&packet).unwrap();
        assert_eq!(waited(&mut room).await, Duration::ZERO);
    }
}
