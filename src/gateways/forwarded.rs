//! A client's request as the gateway describes it.
//!
//! Most gateways write `X-Forwarded-Uri` and its siblings, and ingress-nginx writes `X-Original-URL`. Each passes on
//! what a client writes into the other headers, and nothing tells which is which. So a request can have several
//! methods, paths and hosts, and is counted under all of them.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::OnceLock;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::address;
use super::path::{Path, split_uri};

/// A client's request, as the gateway's request to spillgate describes it.
#[derive(Debug)]
pub struct Forwarded<'r> {
    method: &'r Method,
    headers: &'r HeaderMap,
    /// The authority of an HTTP/2 request, which has no `Host` header.
    authority: Option<&'r str>,
    /// The part of the gateway's path after the rule's name.
    rest: &'r [u8],
    trusted_hops: usize,
    paths: OnceLock<Vec<Path>>,
}

impl<'r> Forwarded<'r> {
    /// Reads the gateway's request: its method, headers and authority, and `rest`, the part of its path after the
    /// rule's name. The last `trusted_hops` entries of `X-Forwarded-For` come from trusted proxies.
    #[must_use]
    pub const fn new(
        method: &'r Method,
        headers: &'r HeaderMap,
        authority: Option<&'r str>,
        rest: &'r [u8],
        trusted_hops: usize,
    ) -> Self {
        Self { method, headers, authority, rest, trusted_hops, paths: OnceLock::new() }
    }

    /// The first value of a header that is not empty.
    #[must_use]
    pub fn header(&self, name: &HeaderName) -> Option<Cow<'r, str>> {
        self.bytes(name.as_str()).map(text_of)
    }

    /// Whether the request has that header more than once.
    #[must_use]
    pub fn is_repeated(&self, name: &HeaderName) -> bool {
        self.headers.get_all(name).iter().nth(1).is_some()
    }

    fn bytes(&self, name: &str) -> Option<&'r [u8]> {
        self.headers.get_all(name).iter().map(HeaderValue::as_bytes).find(|value| !value.is_empty())
    }

    /// The client's address, as the outermost trusted proxy saw it.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        address::of(self.headers, self.trusted_hops)
    }

    /// The methods, in upper case.
    #[must_use]
    pub fn methods(&self) -> Vec<String> {
        let own = Some(self.method.as_str().as_bytes());
        let methods = self.told("x-forwarded-method", self.bytes("x-original-method"), own);
        methods.map(|method| text_of(method).to_ascii_uppercase()).collect()
    }

    /// Whether this is a browser's CORS preflight. All methods must agree, because a client can add one.
    #[must_use]
    pub fn is_preflight(&self) -> bool {
        ["origin", "access-control-request-method"].iter().all(|name| self.bytes(name).is_some())
            && self.methods().iter().all(|method| method == "OPTIONS")
    }

    /// The hosts, in lower case and without a port.
    #[must_use]
    pub fn hosts(&self) -> Vec<String> {
        let original = self.bytes("x-original-url").and_then(|url| split_uri(url).0);
        let own = self.bytes("host").or(self.authority.map(str::as_bytes));
        let bare = |host: &[u8]| {
            let host = text_of(host).to_ascii_lowercase();
            let port = host.rfind(':').filter(|at| host[at + 1..].bytes().all(|byte| byte.is_ascii_digit()));
            host[..port.unwrap_or(host.len())].trim_end_matches('.').to_owned()
        };
        // Caddy and Envoy keep the client's `Host`, so it can't be left out for a header that a client may have written
        let hosts = self.bytes("x-forwarded-host").or(own).into_iter().chain(original);
        hosts.map(bare).filter(|host| !host.is_empty()).collect()
    }

    /// The paths.
    #[must_use]
    pub fn paths(&self) -> &[Path] {
        self.paths.get_or_init(|| {
            self.told("x-forwarded-uri", self.bytes("x-original-url"), Some(self.rest)).map(Path::of).collect()
        })
    }

    /// The values of the header `forwarded` and of ingress-nginx's header. The value of the gateway's `own` request
    /// counts if there is neither, or in place of the first if the gateway repeats the client's request.
    fn told(
        &self,
        forwarded: &str,
        original: Option<&'r [u8]>,
        own: Option<&'r [u8]>,
    ) -> impl Iterator<Item = &'r [u8]> + use<'r> {
        let own = own.filter(|_| original.is_none() || !self.rest.is_empty());
        self.bytes(forwarded).or(own).into_iter().chain(original)
    }
}

/// Converts a value from a client to text. Invalid UTF-8 is read as Latin-1, so that different values stay different.
#[must_use]
pub fn text_of(value: &[u8]) -> Cow<'_, str> {
    str::from_utf8(value).map_or_else(|_| value.iter().copied().map(char::from).collect(), Cow::Borrowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The methods, paths and hosts of a `PUT` request to the host `[::1]:80`.
    fn described(rest: &str, all: &[(&'static str, &'static str)]) -> [String; 3] {
        let headers = all.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
        let headers: HeaderMap = headers.collect();
        let client = Forwarded::new(&Method::PUT, &headers, Some("[::1]:80"), rest.as_bytes(), 1);
        let paths: Vec<_> = client.paths().iter().map(Path::as_str).collect();
        [client.methods().join(" "), paths.join(" "), client.hosts().join(" ")]
    }

    const FORWARDED: [(&str, &str); 3] =
        [("x-forwarded-method", "post"), ("x-forwarded-uri", "/a"), ("x-forwarded-host", "A.b:8")];
    const ORIGINAL: [(&str, &str); 2] = [("x-original-method", "PATCH"), ("x-original-url", "https://c.d/e?f")];

    #[test]
    fn headers_win_over_the_gateways_own_request() {
        assert_eq!(described("/b", &[]), ["PUT", "/b", "[::1]"]);
        assert_eq!(described("/b", &FORWARDED), ["POST", "/a", "a.b"]);
        assert_eq!(described("", &ORIGINAL), ["PATCH", "/e", "[::1] c.d"]);
    }

    #[test]
    fn the_headers_of_another_gateway_hide_nothing() {
        assert_eq!(described("", &[&FORWARDED[..], &ORIGINAL].concat()), ["POST PATCH", "/a /e", "a.b c.d"]);
        assert_eq!(described("/b", &ORIGINAL), ["PUT PATCH", "/b /e", "[::1] c.d"]);
    }
}
