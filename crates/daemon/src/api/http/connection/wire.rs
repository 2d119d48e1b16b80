//! Writes responses in the format of HTTP/1.1.

use std::time::{Duration, UNIX_EPOCH};

use axum::http::Response;
use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use spillgate_core::decision::LimitRef;
use spillgate_core::time::Nanos;

use crate::api::render::{Decided, LIMIT, LimitKind, POLICY, left, numbered, policy, quote};

/// Writes the responses of one connection. It keeps the parts that are probably the same in the next response.
#[derive(Default)]
pub struct Writer {
    date: Date,
    /// The body of the current response. Its length is written before it.
    body: Vec<u8>,
    common_head: CommonHead,
}

impl Writer {
    /// Writes the response to one check, like [`one`](crate::api::render::one). Calls `kind_of` only to build a new
    /// head: for another limit, and once a second.
    pub fn one(&mut self, decided: Decided<'_>, kind_of: impl FnOnce(LimitRef<'_>) -> LimitKind, wire: &mut Vec<u8>) {
        self.date.update();
        let common_head = self.common_head.of(decided, self.date.second, kind_of);
        self.body.clear();
        decided.json(common_head.kind, &mut self.body);

        wire.extend_from_slice(&common_head.text);
        left(decided, common_head.kind, wire);
        if let Some(seconds) = decided.retry_after() {
            numbered(b"\r\nretry-after: ", seconds, wire);
        }
        self.end(self.body.len(), wire);
        wire.extend_from_slice(&self.body);
    }

    /// Writes any response.
    pub fn whole(&mut self, response: &Response<Bytes>, wire: &mut Vec<u8>) {
        let status = response.status();
        wire.extend_from_slice(b"HTTP/1.1 ");
        wire.extend_from_slice(status.as_str().as_bytes());
        wire.push(b' ');
        wire.extend_from_slice(status.canonical_reason().unwrap_or_default().as_bytes());
        for (name, value) in response.headers() {
            wire.extend_from_slice(b"\r\n");
            wire.extend_from_slice(name.as_str().as_bytes());
            wire.extend_from_slice(b": ");
            wire.extend_from_slice(value.as_bytes());
        }
        self.date.update();
        self.end(response.body().len(), wire);
        wire.extend_from_slice(response.body());
    }

    /// Writes the end of a head.
    fn end(&self, length: usize, wire: &mut Vec<u8>) {
        numbered(b"\r\ncontent-length: ", length as u64, wire);
        wire.extend_from_slice(b"\r\ndate: ");
        wire.extend_from_slice(self.date.text.as_bytes());
        wire.extend_from_slice(b"\r\n\r\n");
    }
}

/// The head of a response to a check, up to the number of tokens left. It is the same for all keys with the same rule.
#[derive(Default)]
struct CommonHead {
    limit: String,
    capacity: u64,
    window: Nanos,
    /// The kind of a rule that the request defines; `None` for a named limit.
    own: Option<LimitKind>,
    /// When the head was built, in seconds since 1970. A named limit may change, so the head is valid only for that
    /// second.
    second: u64,
    text: Vec<u8>,
    kind: LimitKind,
}

impl CommonHead {
    fn of(&mut self, decided: Decided<'_>, second: u64, kind_of: impl FnOnce(LimitRef<'_>) -> LimitKind) -> &Self {
        let name = decided.limit.name();
        let decision = decided.decision;
        let own = match decided.limit {
            LimitRef::Named(_) | LimitRef::Plan(..) => None,
            LimitRef::Inline(rule) => Some(LimitKind::of_rule(rule)),
        };
        let known = (self.capacity, self.window, self.own, self.second);
        let asked = (decision.capacity, decision.window, own, second);

        if self.limit != name || known != asked || self.text.is_empty() {
            (self.capacity, self.window, self.own, self.second) = asked;
            self.kind = kind_of(decided.limit);
            name.clone_into(&mut self.limit);
            self.text.clear();
            self.text.extend_from_slice(b"HTTP/1.1 200 OK\r\ncontent-type: application/json");
            for field in [POLICY, LIMIT] {
                self.text.extend_from_slice(b"\r\n");
                self.text.extend_from_slice(field.as_str().as_bytes());
                self.text.extend_from_slice(b": ");
                quote(name, &mut self.text);
                if field == POLICY {
                    policy(decision, &mut self.text);
                }
            }
        }
        self
    }
}

/// The `Date` header, formatted once a second.
#[derive(Default)]
struct Date {
    second: u64,
    text: String,
}

impl Date {
    fn update(&mut self) {
        // the exact clock costs several times as much, and the header has only seconds
        #[cfg(target_os = "linux")]
        const CLOCK: ClockId = ClockId::RealtimeCoarse;
        #[cfg(not(target_os = "linux"))]
        const CLOCK: ClockId = ClockId::Realtime;
        let second = u64::try_from(clock_gettime(CLOCK).tv_sec).unwrap_or(0);
        if second != self.second || self.text.is_empty() {
            self.second = second;
            self.text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(second));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use axum::http::{HeaderMap, HeaderName, HeaderValue};
    use spillgate_core::decision::{Decision, Reason};
    use spillgate_core::limit::Algorithm::{FixedWindow, TokenBucket};
    use spillgate_core::limit::{Origin, Rule, RuleSpec};

    use super::*;
    use crate::api::render;
    use crate::api::render::tests::{decision, denied};

    /// The status line, the headers and the body that `write` produces. Checks the date and removes it.
    fn written(write: impl FnOnce(&mut Vec<u8>)) -> (String, HeaderMap, String) {
        let mut wire = Vec::new();
        write(&mut wire);
        let wire = String::from_utf8(wire).unwrap();
        let (head, body) = wire.split_once("\r\n\r\n").unwrap();
        let mut lines = head.split("\r\n");
        let status = lines.next().unwrap().to_owned();
        let mut fields: HeaderMap = lines
            .map(|line| line.split_once(": ").unwrap())
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse::<HeaderValue>().unwrap()))
            .collect();
        let date = fields.remove("date").unwrap();
        let passed = SystemTime::now().duration_since(httpdate::parse_http_date(date.to_str().unwrap()).unwrap());
        assert!(passed.unwrap().as_secs() < 60, "{date:?}");
        (status, fields, body.to_owned())
    }

    #[test]
    fn a_fast_path_response_equals_that_of_hyper_whatever_head_is_cached() {
        let decisions = [
            decision(),
            denied(Nanos(1), Reason::OverLimit),
            denied(Nanos::MAX, Reason::TooLarge),
            Decision { capacity: 201, ..decision() },
            Decision { window: Nanos::from_secs(3), ..decision() },
        ];
        let mut writer = Writer::default();
        let own = |algorithm| Rule::new("api", Origin::Inline, RuleSpec::new(algorithm, "100/s".parse().unwrap()));
        let (bucket, window) = (Arc::new(own(TokenBucket).unwrap()), Arc::new(own(FixedWindow).unwrap()));
        let named = ["api", "\"q\\", "api", ""].map(LimitRef::Named);
        let limits = named.into_iter().chain([&bucket, &window].map(LimitRef::Inline));
        let kind_of = |limit: LimitRef<'_>| match limit {
            LimitRef::Named("api") => LimitKind::Window,
            LimitRef::Named("") => LimitKind::DryRun,
            LimitRef::Named(_) | LimitRef::Plan(..) => LimitKind::Bucket,
            LimitRef::Inline(rule) => LimitKind::of_rule(rule),
        };

        for limit in limits {
            for (decision, key) in decisions.iter().flat_map(|d| [(d, "k"), (d, "\"q\\\n\u{1}ü")]) {
                let decided = Decided { limit, key, decision };
                let (status, fields, body) = written(|wire| writer.one(decided, kind_of, wire));
                let response = render::one(decided, kind_of);
                assert_eq!((status.as_str(), body.as_bytes()), ("HTTP/1.1 200 OK", &response.body()[..]));
                let read: serde_json::Value = serde_json::from_str(&body).unwrap();
                assert_eq!((&read["key"], &read["remaining"]), (&key.into(), &decision.remaining.into()));
                let mut expected = response.headers().clone();
                expected.insert("content-length", body.len().into());
                assert_eq!(fields, expected);
            }
        }
    }

    #[test]
    fn other_responses_keep_their_status_and_headers() {
        let response = Response::builder().status(404).header("x", "y").body(Bytes::from("body")).unwrap();
        let (status, fields, body) = written(|wire| Writer::default().whole(&response, wire));
        assert_eq!((status.as_str(), body.as_str()), ("HTTP/1.1 404 Not Found", "body"));
        assert_eq!(
            (&fields["x"], &fields["content-length"], fields.len()),
            (&"y".parse().unwrap(), &"4".parse().unwrap(), 2)
        );
    }
}
