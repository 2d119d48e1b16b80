//! An open connection to the daemon, with its buffers.

use std::future::pending;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::task::unconstrained;

use super::response::{self, Received};
use crate::error::NoResponse;

/// The least free space for a read.
const READ_BYTES: usize = 8 << 10;

/// A connection. It reads while it writes, because the daemon stops reading while its responses are not read.
pub(super) struct Connection {
    pub reader: Reader,
    pub writer: Writer,
}

pub(super) struct Reader {
    stream: Box<dyn AsyncRead + Send + Unpin>,
    buffer: BytesMut,
}

pub(super) struct Writer {
    stream: Box<dyn AsyncWrite + Send + Unpin>,
    /// The bytes that are still to be written.
    pub unsent: Bytes,
    is_closed: bool,
}

impl Connection {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (reading, writing) = split(stream);
        Self {
            reader: Reader { stream: Box::new(reading), buffer: BytesMut::new() },
            writer: Writer { stream: Box::new(writing), unsent: Bytes::new(), is_closed: false },
        }
    }

    /// Whether the sending half is open, and no bytes are left over.
    pub fn is_clean(&self) -> bool {
        let Self { reader, writer } = self;
        !writer.is_closed && writer.unsent.is_empty() && reader.buffer.is_empty()
    }

    /// Whether an idle connection was closed by the other end, or has input that no request has asked for.
    pub fn is_spent(&mut self) -> bool {
        unconstrained(self.reader.stream.read(&mut [0])).now_or_never().is_some()
    }
}

impl Reader {
    /// Reads the next response. This is safe to cancel.
    pub async fn receive(&mut self, is_head: bool) -> Result<Received, NoResponse> {
        let mut is_eof = false;
        loop {
            if let Some(received) = response::take(&mut self.buffer, is_head, is_eof).map_err(NoResponse::Exchange)? {
                return Ok(received);
            }
            if is_eof {
                return Err(NoResponse::Exchange("the connection was closed before the response was complete".into()));
            }
            self.buffer.reserve(READ_BYTES);
            let read = self.stream.read_buf(&mut self.buffer).await;
            is_eof = read.map_err(|error| NoResponse::Exchange(format!("the connection broke: {error}")))? == 0;
        }
    }
}

impl Writer {
    /// Writes the unsent bytes. This is safe to cancel.
    ///
    /// An error is left to the reader, because responses may have arrived before it.
    pub async fn send(&mut self) {
        self.is_closed |=
            self.stream.write_all_buf(&mut self.unsent).await.is_err() || self.stream.flush().await.is_err();
    }

    /// Like [`Self::send`], but never completes.
    pub async fn keep_sending<T>(&mut self) -> T {
        self.send().await;
        pending().await
    }

    /// Closes the sending half. The daemon then ends the wait of a request, and still responds to it.
    pub async fn close(&mut self) {
        self.is_closed = true;
        drop(self.stream.shutdown().await);
    }
}
