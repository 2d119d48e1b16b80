//! Goes on with the pipelined requests of a connection while an earlier one waits for Redis, a peer or tokens.

use std::io;

use axum::http::Version;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use super::handlers::Handlers;
use super::reader::{FastRequest, Parsed, Reader};
use super::{INPUT_BYTES, INPUT_BYTES_MAX};
use crate::api::http::connection::wire::Writer;
use crate::api::pipeline::{KeyUse, Pipeline, Size};
use crate::api::server::cork::{Corked, Eof};
use crate::api::server::timeouts::{Activity, ResponseInProgress};

/// The most requests of one connection that have begun and have no response yet.
const REQUESTS_MAX: usize = 256;

/// A connection on which a request waits.
pub struct Pipelined<'a, S> {
    pub handlers: &'a Handlers<'a>,
    pub stream: &'a mut Corked<S>,
    pub activity: &'a Activity,
    pub reader: &'a mut Reader,
    /// What has been read after the requests that have begun.
    pub input: Vec<u8>,
    /// The requests learn from `eof` that the stream has ended, once `has_ended` is set.
    pub eof: &'a Eof,
    pub has_ended: &'a watch::Sender<bool>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Pipelined<'a, S> {
    /// Handles the `first` request, for which `responding` waits, and later ones until none waits any more. Puts the rest
    /// of the input back into the stream.
    ///
    /// # Errors
    /// The errors of writing to the stream.
    pub async fn serve(
        mut self,
        first: &FastRequest<'_>,
        responding: impl Future<Output = Vec<u8>> + Send + 'a,
    ) -> io::Result<()> {
        let mut pipeline = Pipeline::default();
        let mut output = Vec::new();
        let uses = self.handlers.key_uses(first);
        let may_go_on = uses.is_some();
        pipeline.push(uses.unwrap_or_default(), Size { requests: 1, bytes: first.bytes }, responding);

        while !pipeline.is_empty() {
            let needs_input = may_go_on && self.begin_all(&mut pipeline);
            pipeline.report_hold_up(self.handlers.api, !needs_input);

            let has_ended = *self.has_ended.borrow();
            // not while writing, because a client that doesn't read its responses counts as idle
            let in_progress = ResponseInProgress::new(self.activity, Version::HTTP_11);
            tokio::select! {
                // no request may get tokens after its client has gone
                biased;
                () = self.read(needs_input), if !has_ended => {}
                () = pipeline.answered() => {}
            }
            drop(in_progress);

            output.clear();
            pipeline.take(&mut output);
            if let Err(error) = pipeline.beside(self.stream.write_all(&output)).await {
                self.has_ended.send_replace(true);
                pipeline.finish().await;
                return Err(error);
            }
        }

        self.stream.unread(self.input);
        Ok(())
    }

    /// Begins the requests that have been read. Returns whether another one could begin if it were read. A request
    /// that leaves the fast path, or does not name its keys, begins only when all earlier ones have ended.
    fn begin_all(&mut self, pipeline: &mut Pipeline<'a>) -> bool {
        let mut begun = 0;
        let needs_input = loop {
            if pipeline.is_full(self.handlers.api, REQUESTS_MAX, Size::default()) {
                break false;
            }
            match self.reader.parse(&self.input[begun..]) {
                Parsed::Request(request) if self.handlers.take(&request, self.input.len() - begun) => {
                    let Some(uses) = self.handlers.key_uses(&request) else { break false };
                    self.begin(&request, uses, pipeline);
                    begun += request.bytes;
                }
                Parsed::Partial => break self.input.len() - begun < INPUT_BYTES_MAX,
                Parsed::Request(_) | Parsed::Other => break false,
            }
        };
        self.input.drain(..begun);
        needs_input
    }

    fn begin(&self, request: &FastRequest<'_>, uses: Vec<KeyUse>, pipeline: &mut Pipeline<'a>) {
        let Self { handlers, eof, .. } = *self;
        let FastRequest { kind, hold, bytes, .. } = *request;
        let headers = [request.authorization, request.idempotency_key].map(|value| value.map(<[u8]>::to_vec));
        let body = request.body.to_vec();
        pipeline.push(uses, Size { requests: 1, bytes }, async move {
            let [authorization, idempotency_key] = headers.each_ref().map(Option::as_deref);
            let request = FastRequest { kind, hold, authorization, idempotency_key, body: &body, bytes, length: 0..0 };
            handlers.respond(&request, None, eof, &mut Writer::default(), Vec::new()).await
        });
    }

    /// Reads once if input is needed, and otherwise waits for the end of the stream. An error counts as the end.
    async fn read(&mut self, needs_input: bool) {
        if needs_input {
            self.input.reserve(INPUT_BYTES);
            if self.stream.read_buf(&mut self.input).await.is_ok_and(|n| n > 0) {
                return;
            }
        } else {
            self.stream.eof().reached().await;
        }
        self.has_ended.send_replace(true);
    }
}
