//! Finds responses of HTTP/1 in the bytes that were read. A proxy may frame them in any of the protocol's ways.

use std::ops::Range;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version};
use httparse::{EMPTY_HEADER, Status};

/// The largest response that is accepted. A batch of 1000 long keys stays far below it.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const HEAD_BYTES_MAX: usize = 256 << 10;
const HEADERS_MAX: usize = 100;

/// A complete response.
#[derive(Debug)]
pub(super) struct Received {
    pub response: Response<Bytes>,
    /// Whether the server has said that it handles no further request of this connection.
    pub is_last: bool,
}

/// Removes the first response from `buffer`, or returns `None` if it is incomplete. `is_head` says that the request's
/// method was `HEAD`, and `is_eof` that no more bytes will come. An error is a text for the user.
pub(super) fn take(buffer: &mut BytesMut, is_head: bool, is_eof: bool) -> Result<Option<Received>, String> {
    within_limit(buffer.len())?;
    let (start, head) = loop {
        match head(buffer)? {
            Some((length, interim)) if interim.status().is_informational() => buffer.advance(length),
            Some(found) => break found,
            None => return Ok(None),
        }
    };

    let headers = head.headers();
    let rest = &buffer[start..];
    let is_last = head.version() == Version::HTTP_10 || has_token(headers, &CONNECTION, "close");
    let (length, unchunked) = if is_head || matches!(head.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        (0, None)
    } else if has_token(headers, &TRANSFER_ENCODING, "chunked") {
        let Some((length, body)) = chunked(rest)? else { return Ok(None) };
        (length, Some(body))
    } else {
        match content_length(headers)? {
            Some(length) if length <= rest.len() => (length, None),
            None if is_eof => (rest.len(), None),
            _ => return Ok(None),
        }
    };

    buffer.advance(start);
    let body = buffer.split_to(length).freeze();
    Ok(Some(Received { response: head.map(|()| unchunked.unwrap_or(body)), is_last }))
}

/// Parses the status line and the headers. Also returns their length.
fn head(bytes: &[u8]) -> Result<Option<(usize, Response<()>)>, String> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut headers);
    let length = match parsed.parse(bytes).map_err(invalid)? {
        Status::Complete(length) => length,
        Status::Partial if bytes.len() > HEAD_BYTES_MAX => return Err(invalid("its head is too long")),
        Status::Partial => return Ok(None),
    };
    let mut head = Response::new(());
    *head.status_mut() = StatusCode::from_u16(parsed.code.unwrap_or_default()).map_err(invalid)?;
    *head.version_mut() = if parsed.version == Some(0) { Version::HTTP_10 } else { Version::HTTP_11 };
    head.headers_mut().reserve(parsed.headers.len());
    for header in parsed.headers {
        let name = HeaderName::from_bytes(header.name.as_bytes()).map_err(invalid)?;
        head.headers_mut().append(name, HeaderValue::from_bytes(header.value).map_err(invalid)?);
    }
    Ok(Some((length, head)))
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let mut tokens = headers.get_all(name).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    tokens.any(|found| found.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

fn content_length(headers: &HeaderMap) -> Result<Option<usize>, String> {
    let mut values = headers.get_all(CONTENT_LENGTH).iter();
    let Some(first) = values.next() else { return Ok(None) };
    if values.any(|other| other != first) {
        return Err(invalid("it has several values of Content-Length"));
    }
    let length = first.to_str().ok().and_then(|digits| digits.parse().ok());
    within_limit(length.ok_or_else(|| invalid(format_args!("its Content-Length is {first:?}")))?).map(Some)
}

/// Decodes a chunked body. Also returns its length before decoding.
fn chunked(bytes: &[u8]) -> Result<Option<(usize, Bytes)>, String> {
    let mut at = 0;
    let mut chunks = Vec::<Range<usize>>::new();
    loop {
        let line = httparse::parse_chunk_size(&bytes[at..]).map_err(invalid)?;
        let Status::Complete((line, size)) = line else { return Ok(None) };
        at += line;
        if size == 0 {
            break;
        }
        let end = at + within_limit(size.try_into().unwrap_or(usize::MAX))?;
        match bytes.get(end..end + 2) {
            Some(b"\r\n") => chunks.push(at..end),
            Some(_) => return Err(invalid("a chunk is longer than its size says")),
            None => return Ok(None),
        }
        at = end + 2;
    }
    let mut trailers = [EMPTY_HEADER; HEADERS_MAX];
    let trailers = httparse::parse_headers(&bytes[at..], &mut trailers).map_err(invalid)?;
    let Status::Complete((length, _)) = trailers else { return Ok(None) };
    Ok(Some((at + length, chunks.into_iter().map(|chunk| &bytes[chunk]).collect::<Vec<_>>().concat().into())))
}

fn within_limit(length: usize) -> Result<usize, String> {
    if length > RESPONSE_BYTES_MAX {
        return Err(format!("the response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20));
    }
    Ok(length)
}

fn invalid(cause: impl std::fmt::Display) -> String {
    format!("the response is not valid HTTP: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: &str = "HTTP/1.1 200 OK\r\n";

    #[test]
    fn a_response_is_parsed_only_when_complete_and_leaves_what_follows() {
        for (wire, is_head, body, is_last) in [
            (format!("{OK}Content-Length: 2\r\n\r\n{{}}"), false, "{}", false),
            (format!("{OK}content-length: 2\r\n\r\n"), true, "", false),
            (format!("HTTP/1.1 100 Continue\r\n\r\n{OK}content-length: 1\r\n\r\n1"), false, "1", false),
            (
                format!("{OK}Transfer-Encoding: Chunked\r\n\r\n1;x=y\r\na\r\n2\r\nbc\r\n0\r\nt: 1\r\n\r\n"),
                false,
                "abc",
                false,
            ),
            ("HTTP/1.1 204 No Content\r\nconnection: x, Close\r\n\r\n".to_owned(), false, "", true),
            ("HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned(), false, "", true),
        ] {
            for end in 0..wire.len() {
                assert!(take(&mut wire[..end].into(), is_head, true).unwrap().is_none(), "{:?}", &wire[..end]);
            }
            let mut buffer = format!("{wire}next").as_str().into();
            let received = take(&mut buffer, is_head, false).unwrap().unwrap();
            assert_eq!((&received.response.body()[..], received.is_last), (body.as_bytes(), is_last), "{wire}");
            assert_eq!(buffer, "next");
        }
    }

    #[test]
    fn a_body_without_a_length_ends_with_the_connection() {
        let mut buffer = format!("{OK}\r\nall").as_str().into();
        assert!(take(&mut buffer, false, false).unwrap().is_none());
        assert_eq!(take(&mut buffer, false, true).unwrap().unwrap().response.body(), "all");
    }

    #[test]
    fn a_bad_response_is_an_error_that_names_the_cause() {
        let chunked = format!("{OK}transfer-encoding: chunked\r\n\r\n");
        for (wire, cause) in [
            ("-ERR unknown command\r\n".to_owned(), "invalid HTTP version"),
            ("HTTP/1.1 000 x\r\n\r\n".to_owned(), "invalid status code"),
            (format!("{OK}x: {}", "y".repeat(HEAD_BYTES_MAX)), "head is too long"),
            (format!("{OK}content-length: -1\r\n\r\n"), "Content-Length is \"-1\""),
            (format!("{OK}content-length: 1\r\ncontent-length: 2\r\n\r\n"), "several values"),
            (format!("{OK}content-length: {}\r\n\r\n", usize::MAX), "larger than 64 MiB"),
            (format!("{chunked}ffffffffffffffff\r\n"), "larger than 64 MiB"),
            (format!("{chunked}x\r\n"), "invalid chunk size"),
            (format!("{chunked}1\r\nabc\r\n"), "longer than its size"),
        ] {
            let error = take(&mut wire.as_str().into(), false, false).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
