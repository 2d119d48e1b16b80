//! A client's request as the gateway describes it.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// A client's request, as the gateway's request to spillgate describes it.
#[derive(Clone, Copy, Debug)]
pub struct Forwarded<'r> {
    method: &'r Method,
    headers: &'r HeaderMap,
    /// The authority of an HTTP/2 request, which has no `Host` header.
    authority: Option<&'r str>,
    /// The part of the gateway's path after the rule's name.
    rest: &'r str,
    trusted_hops: usize,
}

impl<'r> Forwarded<'r> {
    /// Reads the gateway's request: its method, headers and authority, and `rest`, the part of its path after the
    /// rule's name. The last `trusted_hops` entries of `X-Forwarded-For` come from trusted proxies.
    #[must_use]
    pub const fn new(
        method: &'r Method,
        headers: &'r HeaderMap,
        authority: Option<&'r str>,
        rest: &'r str,
        trusted_hops: usize,
    ) -> Self {
        Self { method, headers, authority, rest, trusted_hops }
    }

    /// The first value of a header; `None` if it is missing or empty.
    #[must_use]
    pub fn header(&self, name: &HeaderName) -> Option<Cow<'r, str>> {
        let value = self.headers.get(name).map(HeaderValue::as_bytes).filter(|value| !value.is_empty())?;
        // invalid UTF-8 is converted byte by byte, so that different values stay different
        Some(str::from_utf8(value).map_or_else(|_| value.iter().copied().map(char::from).collect(), Cow::Borrowed))
    }

    /// The client's address, as the outermost trusted proxy saw it. Entries before that come from the client and may be
    /// forged.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        let values = self.headers.get_all(FORWARDED_FOR).iter().rev();
        let hops = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
        let client =
            hops.take(self.trusted_hops).last().or_else(|| self.headers.get(REAL_IP).map(HeaderValue::as_bytes));
        read_address(str::from_utf8(client?).ok()?.trim())
    }

    /// The method.
    #[must_use]
    pub fn method(&self) -> &'r str {
        let told = self.headers.get(FORWARDED_METHOD).and_then(|method| method.to_str().ok());
        told.filter(|method| !method.is_empty()).unwrap_or(self.method.as_str())
    }

    /// The host in lower case, without a port.
    #[must_use]
    pub fn host(&self) -> Option<String> {
        let told = [&FORWARDED_HOST, &HOST].into_iter().find_map(|name| self.header(name));
        let host = told.or(self.authority.map(Cow::Borrowed))?.to_ascii_lowercase();
        let port = host.rfind(':').filter(|at| host[at + 1..].bytes().all(|byte| byte.is_ascii_digit()));
        Some(host[..port.unwrap_or(host.len())].trim_end_matches('.').to_owned()).filter(|host| !host.is_empty())
    }

    /// The normalized path without the query, so that all spellings of a path count as the same path.
    #[must_use]
    pub fn path(&self) -> String {
        let told = self.headers.get(FORWARDED_URI).map(HeaderValue::as_bytes).filter(|uri| !uri.is_empty());
        normalize(told.unwrap_or(self.rest.as_bytes()))
    }
}

/// Parses an address with or without a port, as proxies write it.
fn read_address(text: &str) -> Option<IpAddr> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let address = bare.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|address| address.ip()))?;
    Some(IpAddr::to_canonical(&address))
}

/// Normalizes the path of a URI as servers do: percent-decoded, with single slashes, without `.` and `..`.
fn normalize(uri: &[u8]) -> String {
    let end = uri.iter().position(|byte| matches!(byte, b'?' | b'#')).unwrap_or(uri.len());
    let path = unescape(without_host(&uri[..end]));
    let path = String::from_utf8_lossy(&path);
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let is_directory = !parts.is_empty() && ["/", "/.", "/.."].iter().any(|end| path.ends_with(end));
    format!("/{}{}", parts.join("/"), if is_directory { "/" } else { "" })
}

/// Removes `http://host` from an absolute URI.
fn without_host(uri: &[u8]) -> &[u8] {
    let scheme = uri.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
    let Some(rest) = uri[scheme..].strip_prefix(b"://").filter(|_| scheme > 0) else { return uri };
    rest.iter().position(|byte| *byte == b'/').map_or(b"/", |at| &rest[at..])
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let digit = |at: usize| text.get(at).and_then(|byte| char::from(*byte).to_digit(16));
    let (mut plain, mut at) = (Vec::with_capacity(text.len()), 0);
    while let Some(byte) = text.get(at) {
        match (byte, digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                plain.push((high << 4 | low) as u8);
                at += 3;
            }
            _ => {
                plain.push(*byte);
                at += 1;
            }
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in all {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn the_address_is_what_the_outermost_trusted_proxy_saw() {
        let of = |hops, all: &[(&'static str, &'static str)]| {
            let headers = headers(all);
            Forwarded::new(&Method::GET, &headers, None, "", hops).address().map(|address| address.to_string())
        };
        let forged = [("x-forwarded-for", "198.51.100.1, 192.0.2.7"), ("x-forwarded-for", "10.0.0.1")];
        assert_eq!(of(1, &forged).unwrap(), "10.0.0.1");
        assert_eq!(of(2, &forged).unwrap(), "192.0.2.7");
        assert_eq!(of(9, &forged).unwrap(), "198.51.100.1", "proxies wrote all there are");
        // a proxy that writes one of these headers passes on the client's value of the other
        assert_eq!(of(1, &[("x-real-ip", "198.51.100.1"), ("x-forwarded-for", "192.0.2.7")]).unwrap(), "192.0.2.7");
        assert_eq!(of(1, &[("x-real-ip", "192.0.2.7")]).unwrap(), "192.0.2.7");
        for text in ["192.0.2.7:4711", " 192.0.2.7 ", "::ffff:192.0.2.7"] {
            assert_eq!(read_address(text.trim()).unwrap().to_string(), "192.0.2.7", "{text}");
        }
        assert_eq!(read_address("[2001:db8::1]:80"), read_address("[2001:db8::1]"));
        assert_eq!(of(1, &[("x-forwarded-for", "unix:")]), None);
    }

    #[test]
    fn a_path_has_one_form_however_it_is_written() {
        for (uri, path) in [
            ("/files/a?cost=0#x", "/files/a"),
            ("//files///a", "/files/a"),
            ("/x/../files/./a", "/files/a"),
            ("/%66iles%2Fa", "/files/a"),
            ("/%2e%2e/files/a", "/files/a"),
            ("http://host:80/files/a", "/files/a"),
            ("https://host", "/"),
            ("/files/", "/files/"),
            ("/files/a/..", "/files/"),
            ("/a%zz%", "/a%zz%"),
            ("/..", "/"),
            ("", "/"),
        ] {
            assert_eq!(normalize(uri.as_bytes()), path, "{uri}");
        }
    }

    #[test]
    fn forwarded_headers_win_over_the_gateways_own_request() {
        let told = headers(&[("x-forwarded-method", "POST"), ("x-forwarded-uri", "/a"), ("x-forwarded-host", "A.b:8")]);
        let forwarded = Forwarded::new(&Method::HEAD, &told, Some("gateway:1"), "/b", 1);
        assert_eq!((forwarded.method(), forwarded.path(), forwarded.host()), ("POST", "/a".into(), Some("a.b".into())));
        let silent = HeaderMap::new();
        let forwarded = Forwarded::new(&Method::HEAD, &silent, Some("[::1]:80"), "/b", 1);
        assert_eq!(
            (forwarded.method(), forwarded.path(), forwarded.host()),
            ("HEAD", "/b".into(), Some("[::1]".into()))
        );
    }
}
