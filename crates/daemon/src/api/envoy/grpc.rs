//! gRPC on the HTTP port: calls with one message in each direction, over HTTP/2.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, Request, Response, Version};
use bytes::{BufMut, BytesMut};
use http_body_util::{BodyExt as _, Full};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;

use crate::api::problem::{Kind, Problem};

/// The bytes before each message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
/// The longest reason in a response, in characters. A reason may repeat parts of the request.
const REASON_CHARS_MAX: usize = 500;
const KIND: HeaderValue = HeaderValue::from_static("application/grpc");
/// Why a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The message can't be decoded, or has an invalid value.
    InvalidArgument = 3,
    /// The message names something that doesn't exist.
    NotFound = 5,
    /// The token has too few rights.
    PermissionDenied = 7,
    /// The method or the compression is not supported.
    Unimplemented = 12,
    /// This node can't respond at present.
    Unavailable = 14,
    /// The token is missing or wrong.
    Unauthenticated = 16,
}

/// The code and the reason of a failed call.
pub type Failure = (Code, String);

/// Whether the request is a gRPC call.
pub fn is_spoken<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    request.version() == Version::HTTP_2 && kind.is_some_and(|kind| kind.starts_with(KIND.as_bytes()))
}

/// Converts an error of the HTTP API.
pub fn of_problem(problem: Problem) -> Failure {
    let code = match problem.kind {
        Kind::Unauthorized => Code::Unauthenticated,
        Kind::Forbidden => Code::PermissionDenied,
        Kind::UnknownLimit => Code::NotFound,
        Kind::Joining | Kind::Unavailable | Kind::BodyTimeout => Code::Unavailable,
        _ => Code::InvalidArgument,
    };
    (code, problem.detail)
}

/// Handles a call: decodes the message in `bytes`, and encodes the one that `respond` returns.
pub async fn call<Q: Message + Default, A: Message>(
    bytes: &[u8],
    respond: impl AsyncFnOnce(Q) -> Result<A, Failure>,
) -> Result<Response<Body>, Failure> {
    succeeded(&respond(read(bytes)?).await?)
}

/// The response with this message.
pub fn succeeded(reply: &impl Message) -> Result<Response<Body>, Failure> {
    let mut message = BytesMut::with_capacity(PREFIX_BYTES + reply.encoded_len());
    message.put_u8(0);
    message.put_u32(u32::try_from(reply.encoded_len()).unwrap_or(u32::MAX));
    reply.encode(&mut message).map_err(|e| (Code::Unavailable, e.to_string()))?;
    let trailers = HeaderMap::from_iter([("grpc-status".parse().expect("a name"), HeaderValue::from_static("0"))]);
    let body = Full::new(message.freeze()).with_trailers(async { Some(Ok(trailers)) });
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, KIND);
    Ok(response)
}

/// Decodes a body, which must have exactly one message.
fn read<Q: Message + Default>(bytes: &[u8]) -> Result<Q, Failure> {
    let invalid = |why: String| (Code::InvalidArgument, why);
    let Some(([compressed, length @ ..], message)) = bytes.split_first_chunk::<PREFIX_BYTES>() else {
        return Err(invalid(format!("the body has {} bytes, too few for a gRPC message", bytes.len())));
    };
    if *compressed != 0 {
        return Err((Code::Unimplemented, "the message is compressed; send it uncompressed".to_owned()));
    }
    let length = u32::from_be_bytes(*length);
    if usize::try_from(length) != Ok(message.len()) {
        return Err(invalid(format!("the message should have {length} bytes, but has {}", message.len())));
    }
    Q::decode(message).map_err(|e| invalid(e.to_string()))
}

/// The response to a failed call.
pub fn failed((code, why): Failure) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, KIND);
    headers.insert("grpc-status", HeaderValue::from(code as u16));
    let why: String = why.chars().take(REASON_CHARS_MAX).collect();
    if let Ok(why) = HeaderValue::from_str(&escape(&why)) {
        headers.insert("grpc-message", why);
    }
    response
}

/// Escapes a reason as gRPC requires: everything but printable ASCII characters, and `%`.
fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Text {
        #[prost(string, tag = "1")]
        text: String,
    }

    #[test]
    fn a_body_is_one_message() {
        let asked = Text { text: "ratelimit".to_owned() };
        let mut body = vec![0, 0, 0, 0, u8::try_from(asked.encoded_len()).unwrap()];
        asked.encode(&mut body).unwrap();
        assert_eq!(read(&body), Ok(asked));
        assert_eq!(read(&[0; 5]), Ok(Text::default()));
        let code = |bytes: &[u8]| read::<Text>(bytes).unwrap_err().0;
        assert_eq!(code(&[]), Code::InvalidArgument);
        assert_eq!(code(&body[..body.len() - 1]), Code::InvalidArgument);
        assert_eq!(code(&[&body[..], &body[..]].concat()), Code::InvalidArgument);
        assert_eq!(code(&[0, 0, 0, 0, 1, 0xff]), Code::InvalidArgument);
        body[0] = 1;
        assert_eq!(code(&body), Code::Unimplemented);
    }

    #[test]
    fn reasons_are_escaped() {
        assert_eq!(escape("100 % ü\n"), "100 %25 %C3%BC%0A");
    }
}
