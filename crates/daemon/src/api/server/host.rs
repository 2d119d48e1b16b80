//! Checks the `Host` header that HTTP/1.1 requires (RFC 9112, 3.2).

use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderValue, Version};

use crate::api::problem::{Kind, Problem};

/// Checks the `Host` header of a request with this HTTP version.
///
/// # Errors
/// A [`Problem`] that says what to send.
pub fn check(version: Version, headers: &HeaderMap) -> Result<(), Problem> {
    let mut hosts = headers.get_all(HOST).iter().map(HeaderValue::as_bytes);
    let fault = match (hosts.next(), hosts.next()) {
        _ if version > Version::HTTP_11 => return Ok(()),
        (None, _) if version < Version::HTTP_11 => return Ok(()),
        (Some(host), None) if is_valid(host) => return Ok(()),
        (None, _) => "HTTP/1.1 demands a Host header, and there is none",
        (_, Some(_)) => "there is more than one Host header",
        _ => "the Host header is no name or address with a port",
    };
    Err(Problem::new(Kind::Malformed, format!("{fault}; send for example `Host: localhost`")))
}

/// Whether `value` is a host, which may be empty, with an optional port (RFC 3986, 3.2.2).
pub fn is_valid(value: &[u8]) -> bool {
    let (is_host, port) = if let Some(rest) = value.strip_prefix(b"[") {
        let Some(end) = rest.iter().position(|b| *b == b']') else { return false };
        let address = &rest[..end];
        let port = &rest[end + 1..];
        (!address.is_empty() && address.iter().all(|b| is_of_name(*b) || *b == b':'), port)
    } else {
        let end = value.iter().position(|b| *b == b':').unwrap_or(value.len());
        (value[..end].iter().all(|b| is_of_name(*b)), &value[end..])
    };
    is_host && (port.is_empty() || (port[0] == b':' && port[1..].iter().all(u8::is_ascii_digit)))
}

/// Whether a host's name may have this character: an unreserved character, a sub-delimiter, or the `%` of an escape.
const fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'%' | b'!' | b'$' | b'&'..=b',' | b';' | b'=')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_a_name_or_an_address_with_or_without_a_port() {
        for valid in
            ["", "x", "spillgate.internal:8470", "under_score", "127.0.0.1", "[::1]", "[::1]:8470", "a:", "%C3%BC"]
        {
            assert!(is_valid(valid.as_bytes()), "{valid:?}");
        }
        for invalid in [
            "a b", "a/b", "user@a", "a:b", "a:1:2", "::1", "[::1", "[]", "[::1]x", "a, b", "a\"", "ü", "a\0",
            "http://a",
        ] {
            assert!(!is_valid(invalid.as_bytes()), "{invalid:?}");
        }
    }

    #[test]
    fn http_1_1_requires_a_host_header_and_no_version_accepts_two() {
        let of = |version, hosts: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for host in hosts {
                headers.append(HOST, HeaderValue::from_static(host));
            }
            check(version, &headers).map_err(|problem| problem.detail)
        };
        assert_eq!(of(Version::HTTP_11, &["x"]), Ok(()));
        for (hosts, part) in [(&[][..], "there is none"), (&["x", "x"], "more than one"), (&["a b"], "no name")] {
            assert!(of(Version::HTTP_11, hosts).unwrap_err().contains(part), "{part}");
            assert_eq!(of(Version::HTTP_10, hosts).is_err(), !hosts.is_empty(), "{part}");
            assert_eq!(of(Version::HTTP_2, hosts), Ok(()));
        }
    }
}
