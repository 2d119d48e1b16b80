//! The client's address: how proxies write it, and which addresses belong to one client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::{HeaderMap, HeaderValue};
use ipnet::Ipv6Net;

/// How a rule finds a client's address, and which addresses it takes for one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressing {
    /// How many entries at the end of `X-Forwarded-For` come from the user's own proxies; at least 1.
    pub trusted_hops: usize,
    /// How many bits of an IPv6 address identify a client; at most 128.
    pub ipv6_prefix: u8,
}

impl Default for Addressing {
    fn default() -> Self {
        Self { trusted_hops: 1, ipv6_prefix: 64 }
    }
}

/// The address that the outermost of `trusted_hops` proxies saw. Entries before that come from the client and may be
/// forged. Only the first of the headers that the request has is read: a proxy that writes one passes the others on.
pub(super) fn of(headers: &HeaderMap, trusted_hops: usize) -> Option<IpAddr> {
    let hop = |name: &str| {
        let hops = headers.get_all(name).iter().rev().flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
        hops.take(trusted_hops).last()
    };
    if let Some(text) = hop("x-forwarded-for").or_else(|| headers.get("x-real-ip").map(HeaderValue::as_bytes)) {
        return parse(str::from_utf8(text).ok()?);
    }
    let mut pairs = str::from_utf8(hop("forwarded")?).ok()?.split(';').filter_map(|pair| pair.split_once('='));
    parse(pairs.rfind(|(name, _)| name.trim().eq_ignore_ascii_case("for"))?.1)
}

/// Parses an address with or without quotes, brackets, a zone and a port.
pub(super) fn parse(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let bare = text.trim_start_matches('[').split([']', '%']).next()?;
    bare.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|address| address.ip()))
}

/// The IPv4 address that one of IPv6 stands for: mapped by a listener for both, or with the well-known prefix of NAT64.
pub(super) fn ipv4_within(address: IpAddr) -> Option<Ipv4Addr> {
    let IpAddr::V6(address) = address else { return None };
    matches!(address.segments(), [0, 0, 0, 0, 0, 0xffff, ..] | [0x64, 0xff9b, 0, 0, 0, 0, ..])
        .then(|| Ipv4Addr::from_bits(address.to_bits() as u32))
}

/// The key of the client with this address. One client has a whole network of IPv6, except where the address stands
/// for one of IPv4.
pub(super) fn key(address: IpAddr, ipv6_prefix: u8) -> String {
    let address = match ipv4_within(address).map_or(address, IpAddr::V4) {
        IpAddr::V4(address) => return address.to_string(),
        IpAddr::V6(address) => address,
    };
    // under NAT64's prefix for local use, the place of the IPv4 address varies
    let is_translated = matches!(address.segments(), [0x64, 0xff9b, 1, ..]);
    match Ipv6Net::new(address, ipv6_prefix) {
        Ok(network) if !is_translated && ipv6_prefix < network.max_prefix_len() => network.trunc().to_string(),
        _ => address.to_string(),
    }
}

/// The key that a rule with the default settings gives the address in `text`. `None` if `text` is no address.
#[must_use]
pub fn key_of_address(text: &str) -> Option<String> {
    if text.parse::<Ipv4Addr>().is_ok() {
        return Some(text.to_owned());
    }
    parse(text).map(|address| key(address, Addressing::default().ipv6_prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_of(hops: usize, all: &[(&'static str, &'static str)]) -> String {
        let headers = all.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
        of(&headers.collect(), hops).map(|address| key(address, 64)).unwrap_or_default()
    }

    #[test]
    fn the_address_is_what_the_outermost_trusted_proxy_saw() {
        let forged = [("x-forwarded-for", "198.51.100.1, 192.0.2.7"), ("x-forwarded-for", "10.0.0.1")];
        assert_eq!([1, 2, 9].map(|hops| key_of(hops, &forged)), ["10.0.0.1", "192.0.2.7", "198.51.100.1"]);
        let standard = [("forwarded", "for=198.51.100.1, proto=https;For=\"192.0.2.7:80\";by=10.0.0.2, for=10.0.0.1")];
        assert_eq!([1, 2].map(|hops| key_of(hops, &standard)), ["10.0.0.1", "192.0.2.7"]);
        assert_eq!(key_of(1, &[("x-real-ip", "198.51.100.1"), ("x-forwarded-for", "192.0.2.7")]), "192.0.2.7");
        assert_eq!(key_of(1, &[("forwarded", "for=198.51.100.1"), ("x-real-ip", "192.0.2.7")]), "192.0.2.7");
        assert_eq!(key_of(1, &[("x-forwarded-for", "unix:"), ("x-real-ip", "198.51.100.1")]), "");
    }

    #[test]
    fn one_client_has_one_key() {
        for (key, texts) in [
            ("192.0.2.7", &["192.0.2.7:4711", " 192.0.2.7 ", "::ffff:192.0.2.7", "64:ff9b::c000:207"][..]),
            ("2001:db8:1:2::/64", &["2001:db8:1:2:3:4:5:6", "[2001:db8:1:2::9]:80", "\"[2001:DB8:1:2::1]\""]),
            ("fe80::/64", &["fe80::1%eth0", "[fe80::1%eth0]:80"]),
            ("64:ff9b:1::c000:207", &["64:ff9b:1::192.0.2.7"]),
        ] {
            texts.iter().for_each(|text| assert_eq!(key_of(1, &[("x-forwarded-for", text)]), key, "{text}"));
        }
    }
}
