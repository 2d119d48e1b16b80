//! Bounds the memory for the request bodies of one HTTP/2 connection. Flow control does not, because it counts only
//! the bytes that no handler has read yet.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use axum::BoxError;
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

/// The most bytes in the bodies of a connection's open requests.
const BYTES_MAX: usize = 256 << 20;

/// The bytes in the bodies of a connection's open requests.
#[derive(Debug, Default)]
pub struct Bodies(Arc<AtomicUsize>);

impl Bodies {
    /// Opens a request. Its body counts until the result is dropped, since a handler keeps the body while it waits.
    pub fn open(&self) -> Arc<Received> {
        Arc::new(Received { own: AtomicUsize::new(0), all: Arc::clone(&self.0) })
    }
}

/// The bytes that have been received of one body, and of all.
#[derive(Debug)]
pub struct Received {
    own: AtomicUsize,
    all: Arc<AtomicUsize>,
}

impl Drop for Received {
    fn drop(&mut self) {
        self.all.fetch_sub(*self.own.get_mut(), Relaxed);
    }
}

/// A body that ends with an error if its connection has too many bytes of bodies.
#[derive(Debug)]
pub struct Counted<B> {
    pub body: B,
    /// `None` with HTTP/1, where hyper reads one request at a time.
    pub received: Option<Arc<Received>>,
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for Counted<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let (Some(received), Some(Ok(frame))) = (&self.received, &frame) {
            let length = frame.data_ref().map_or(0, Bytes::len);
            received.own.fetch_add(length, Relaxed);
            if received.all.fetch_add(length, Relaxed) + length > BYTES_MAX {
                let text =
                    format!("the open requests of this connection have over {BYTES_MAX} bytes; send fewer at once");
                return Poll::Ready(Some(Err(text.into())));
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    #[tokio::test]
    async fn a_body_is_rejected_while_the_open_requests_have_too_many_bytes() {
        let (bodies, mebibyte) = (Bodies::default(), Bytes::from(vec![0; 1 << 20]));
        let receive = async || {
            let received = bodies.open();
            let body = Counted { body: Full::new(mebibyte.clone()), received: Some(Arc::clone(&received)) };
            body.collect().await.map(|_| received)
        };
        let mut open = Vec::new();
        for _ in 0..256 {
            open.push(receive().await.unwrap());
        }
        assert!(receive().await.unwrap_err().to_string().contains("send fewer at once"));
        open.pop();
        receive().await.unwrap();
    }
}
