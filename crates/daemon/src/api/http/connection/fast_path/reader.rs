//! Recognizes fast-path requests in the read buffer, and finds their bodies.

use std::mem::MaybeUninit;
use std::ops::Range;

use httparse::{Header, Status};
use spillgate_core::lease::{Change, LeaseId};

use super::INPUT_BYTES_MAX;
use crate::api::hold::{HOLD, Hold};
use crate::api::server::host;

/// Every fast-path request begins with one of these.
const REQUEST_PREFIXES: [&[u8]; 7] = [
    b"POST /v1/check",
    b"POST /v1/leases",
    b"DELETE /v1/leases/",
    b"POST /v1/count",
    b"POST /v1/charge",
    b"POST /v1/refund",
    b"POST /v1/reset",
];
/// The paths of the fast-path requests that the router handles.
const ROUTED: [&str; 4] = ["/v1/count", "/v1/charge", "/v1/refund", RESET];
pub(super) const RESET: &str = "/v1/reset";
/// The longest head that a connection keeps to recognize the next one. Up to 20,000 connections may each keep one.
const HEAD_BYTES_KEPT: usize = 1 << 10;
/// A request with more headers leaves the fast path.
const HEADERS_MAX: usize = 32;

/// Reads one request after another. A client's requests often have the same head except for the length of the body.
/// Such a head is compared with the last one instead of parsed.
#[derive(Debug, Default)]
pub struct Reader {
    /// The last head. It is empty if that head was too long or had a token: the time that a comparison takes would
    /// reveal how many bytes of a guessed token are right.
    head: Vec<u8>,
    /// The position of the body's length in `head`.
    length: Range<usize>,
    kind: Kind,
    hold: Hold,
}

impl Reader {
    pub(super) fn parse<'b>(&mut self, bytes: &'b [u8]) -> Parsed<'b> {
        if let Some((head, length, body)) = self.known(bytes) {
            return with_body(self.kind, self.hold, [None; 2], bytes, (head, length), body);
        }
        let parsed = parse(bytes);
        // the id of a lease is in no later head
        if let Parsed::Request(FastRequest { kind, hold, authorization, idempotency_key, body, bytes: whole, length }) =
            &parsed
            && matches!(kind, Kind::One | Kind::Many | Kind::Lease | Kind::Routed(_))
        {
            let head = &bytes[..whole - body.len()];
            self.head.clear();
            if authorization.is_none() && idempotency_key.is_none() && head.len() <= HEAD_BYTES_KEPT {
                self.head.extend_from_slice(head);
                self.length = length.clone();
                self.kind = *kind;
                self.hold = *hold;
            }
        }
        parsed
    }

    /// Compares the head with the last one. If only the body's length differs, returns the length of the head, the
    /// position of the body's length in it, and the body's length.
    fn known(&self, bytes: &[u8]) -> Option<(usize, Range<usize>, usize)> {
        let before = self.head.get(..self.length.start)?;
        let after = self.head.get(self.length.end..)?;
        let rest = bytes.strip_prefix(before)?;
        let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
        let (length, rest) = rest.split_at(digits);
        if after.is_empty() || !rest.starts_with(after) {
            return None;
        }
        let end = before.len() + digits;
        Some((end + after.len(), before.len()..end, body_length(length)?))
    }

    /// Reads the request at the start of `bytes`: its total length, its path and its body. Returns `None` if there is
    /// no complete fast-path request. This is for comparisons with another parser.
    pub fn read<'b>(&mut self, bytes: &'b [u8]) -> Option<(usize, &'b str, &'b [u8])> {
        let Parsed::Request(request) = self.parse(bytes) else { return None };
        let path = std::str::from_utf8(bytes.split(|byte| *byte == b' ').nth(1)?).ok()?;
        Some((request.bytes, path, request.body))
    }
}

/// What the buffer begins with.
#[derive(Debug, PartialEq)]
pub(super) enum Parsed<'b> {
    Request(FastRequest<'b>),
    /// The beginning of what may be a fast-path request.
    Partial,
    /// Anything else.
    Other,
}

/// What a request asks for: one check, a batch of checks, a lease, a change of one, or one of [`ROUTED`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Kind {
    #[default]
    One,
    Many,
    Lease,
    Change(LeaseId, Change),
    Settle(LeaseId),
    Routed(&'static str),
}

impl Kind {
    fn of(method: &str, path: &str) -> Option<Self> {
        match (method, path) {
            ("POST", "/v1/check") => return Some(Self::One),
            ("POST", "/v1/checks") => return Some(Self::Many),
            ("POST", "/v1/leases") => return Some(Self::Lease),
            _ => {}
        }
        if let Some(path) = ROUTED.into_iter().find(|routed| (method, path) == ("POST", routed)) {
            return Some(Self::Routed(path));
        }
        let rest = path.strip_prefix("/v1/leases/")?;
        let (id, action) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        match (method, id.parse().ok()?, action) {
            ("DELETE", id, "") => Some(Self::Change(id, Change::Release)),
            ("POST", id, "/renew") => Some(Self::Change(id, Change::Renew)),
            ("POST", id, "/settle") => Some(Self::Settle(id)),
            _ => None,
        }
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct FastRequest<'b> {
    pub(super) kind: Kind,
    pub(super) hold: Hold,
    pub(super) authorization: Option<&'b [u8]>,
    pub(super) idempotency_key: Option<&'b [u8]>,
    pub(super) body: &'b [u8],
    /// The length of head and body together.
    pub(super) bytes: usize,
    /// The position of the body's length.
    pub(super) length: Range<usize>,
}

fn parse(bytes: &[u8]) -> Parsed<'_> {
    if !REQUEST_PREFIXES.iter().any(|begin| bytes.starts_with(begin)) {
        return if REQUEST_PREFIXES.iter().any(|begin| begin.starts_with(bytes)) {
            Parsed::Partial
        } else {
            Parsed::Other
        };
    }

    let mut headers = [const { MaybeUninit::<Header<'_>>::uninit() }; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut []);
    let length = match head.parse_with_uninit_headers(bytes, &mut headers) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Parsed::Partial,
        Err(_) => return Parsed::Other,
    };

    let kind = head.method.zip(head.path).and_then(|(method, path)| Kind::of(method, path));
    let Some(kind) = kind else { return Parsed::Other };
    if head.version != Some(1) {
        return Parsed::Other;
    }
    let Some([digits, values @ ..]) = read_headers(head.headers) else { return Parsed::Other };
    let hold = head
        .headers
        .iter()
        .find(|header| HOLD == header.name)
        .map(|header| Hold::parse(header.value))
        .unwrap_or_default();

    if digits.is_none() && matches!(kind, Kind::Change(..)) {
        return with_body(kind, hold, values, bytes, (length, 0..0), 0);
    }
    let Some((digits, body)) = digits.zip(digits.and_then(body_length)) else { return Parsed::Other };
    let at = digits.as_ptr().addr() - bytes.as_ptr().addr();
    with_body(kind, hold, values, bytes, (length, at..at + digits.len()), body)
}

/// The length of the request that `bytes` begin with, if it is one for `/v1/` whose head is complete and like that of a
/// fast-path request. Its method, its route and the length of its body may be any.
pub fn length_of_request(bytes: &[u8]) -> Option<usize> {
    let mut headers = [const { MaybeUninit::<Header<'_>>::uninit() }; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut []);
    let Ok(Status::Complete(length)) = head.parse_with_uninit_headers(bytes, &mut headers) else { return None };
    if head.version != Some(1) || !head.path?.starts_with("/v1/") {
        return None;
    }
    let [digits, ..] = read_headers(head.headers)?;
    Some(length + digits.map_or(Some(0), number)?)
}

/// Returns the request if its whole body has arrived. `head` is the length of the head, and `length` the position of
/// the body's length in it.
fn with_body<'b>(
    kind: Kind,
    hold: Hold,
    [authorization, idempotency_key]: [Option<&'b [u8]>; 2],
    bytes: &'b [u8],
    (head, length): (usize, Range<usize>),
    body: usize,
) -> Parsed<'b> {
    match bytes.get(head..head + body) {
        Some(body) => Parsed::Request(FastRequest {
            kind,
            hold,
            authorization,
            idempotency_key,
            body,
            bytes: head + body.len(),
            length,
        }),
        None => Parsed::Partial,
    }
}

/// Parses the length of a body. Returns `None` if it is no number, or too large for a fast-path request.
fn body_length(digits: &[u8]) -> Option<usize> {
    number(digits).filter(|length| *length <= INPUT_BYTES_MAX)
}

fn number(digits: &[u8]) -> Option<usize> {
    if digits.is_empty() || digits.len() > 9 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    Some(digits.iter().fold(0, |n, digit| n * 10 + usize::from(digit - b'0')))
}

/// Returns the digits of the body's length, and the headers `Authorization` and `Idempotency-Key`. Returns `None` if a
/// header is missing or invalid, or asks for something that fast-path requests don't have.
fn read_headers<'b>(headers: &[Header<'b>]) -> Option<[Option<&'b [u8]>; 3]> {
    let mut length = None;
    let mut authorization = None;
    let mut idempotency_key = None;
    let mut host = false;
    for Header { name, value } in headers {
        let is = |other: &str| name.eq_ignore_ascii_case(other);
        if is("content-length") {
            if length.is_some() {
                return None;
            }
            length = Some(*value);
        } else if is("host") {
            if host || !host::is_valid(value) {
                return None;
            }
            host = true;
        } else if is("authorization") {
            authorization = authorization.or(Some(*value));
        } else if is("idempotency-key") {
            if idempotency_key.replace(*value).is_some() {
                return None;
            }
        } else if (is("content-type") && *value != b"application/json")
            || (is("connection") && !value.eq_ignore_ascii_case(b"keep-alive"))
            || is("transfer-encoding")
            || is("expect")
            || is("upgrade")
            // a browser sends it with every POST, and its `Host` must be looked at
            || is("origin")
        {
            return None;
        }
    }
    host.then_some([length, authorization, idempotency_key])
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "POST /v1/check HTTP/1.1\r\nHost: x\r\n";

    fn with(headers: &str, body: &str) -> String {
        format!("{HEAD}{headers}content-length: {}\r\n\r\n{body}", body.len())
    }

    #[test]
    fn the_reader_tells_a_complete_request_from_a_partial_one_and_from_the_next() {
        let one = with("Content-Type: application/json\r\nAuthorization: Bearer x\r\n", "{\"a\":1}");
        let two = format!("{one}POST /v1/checks");
        for end in 0..one.len() {
            assert_eq!(parse(&one.as_bytes()[..end]), Parsed::Partial, "{end}");
        }
        let length = one.len() - 12..one.len() - 11;
        let whole = FastRequest {
            kind: Kind::One,
            hold: Hold::default(),
            authorization: Some(b"Bearer x"),
            idempotency_key: None,
            body: b"{\"a\":1}",
            bytes: one.len(),
            length,
        };
        assert_eq!(parse(two.as_bytes()), Parsed::Request(whole));
        let batch = two.replace("/v1/check ", "/v1/checks ");
        assert!(matches!(parse(batch.as_bytes()), Parsed::Request(FastRequest { kind: Kind::Many, .. })));
    }

    /// Requests that hyper reads or handles in another way.
    #[test]
    fn requests_with_unusual_headers_or_routes_leave_the_fast_path() {
        for headers in [
            "Connection: close\r\n",
            "Connection: keep-alive, upgrade\r\n",
            "Content-Type: text/plain\r\n",
            "Content-Type: application/json; charset=utf-8\r\n",
            "Transfer-Encoding: chunked\r\n",
            "Expect: 100-continue\r\n",
            "Upgrade: h2c\r\n",
            "Content-Length: 2\r\n",
            "Host: y\r\n",
            "bad header\r\n",
        ] {
            assert_eq!(parse(with(headers, "{}").as_bytes()), Parsed::Other, "{headers}");
        }

        for length in ["-1", "+2", "2,2", "0x2", "", "9999999999", "40000"] {
            assert_eq!(
                parse(format!("{HEAD}content-length: {length}\r\n\r\n{{}}").as_bytes()),
                Parsed::Other,
                "{length}"
            );
        }
        assert_eq!(parse(format!("{HEAD}\r\n").as_bytes()), Parsed::Other, "no length");
        for host in ["", "Host: a b\r\n"] {
            assert_eq!(parse(with("", "{}").replacen("Host: x\r\n", host, 1).as_bytes()), Parsed::Other, "{host}");
        }

        for other in [
            "GET /v1/check",
            "POST /v1/refunds",
            "POST /v1/ban",
            "POST /v1/check/",
            "POST /v1/check?x",
            "PRI * HTTP/2.0",
            "\r\n",
            "x",
        ] {
            let whole = with("", "{}").replacen("POST /v1/check", other, 1);
            assert_eq!(parse(whole.as_bytes()), Parsed::Other, "{other}");
        }
        assert_eq!(parse(with("", "{}").replacen("HTTP/1.1", "HTTP/1.0", 1).as_bytes()), Parsed::Other);
        let many: String = (0..HEADERS_MAX).map(|i| format!("x-{i}: y\r\n")).collect();
        assert_eq!(parse(with(&many, "{}").as_bytes()), Parsed::Other);
        assert!(matches!(parse(with("cOnNeCtIoN: Keep-Alive\r\nX: y\r\n", "{}").as_bytes()), Parsed::Request(_)));
    }

    #[test]
    fn a_cached_head_parses_like_a_new_one() {
        let (digits, long) = ("1".repeat(120), format!("X: {}\r\n", "y".repeat(HEAD_BYTES_KEPT)));
        let bodies = ["{}", &digits, "", "{\"a\":1}"];
        let token = "Authorization: Bearer x\r\n";
        let heads = ["", token, "", "X: y\r\n", "X: yy\r\n", &long, "X: y\r\n", "Connection: close\r\n", "X: y\r\n"];
        let mut reader = Reader::default();
        for (headers, body) in heads.iter().flat_map(|headers| bodies.map(|body| (headers, body))) {
            for whole in [with(headers, body), with(headers, body).replacen("check", "checks", 1)] {
                for end in 0..=whole.len() {
                    let bytes = &whole.as_bytes()[..end];
                    assert_eq!(reader.parse(bytes), parse(bytes), "{}", bytes.escape_ascii());
                }
                assert_eq!(reader.head.is_empty(), [token, &long].contains(headers), "{headers}");
            }
        }
    }
}
