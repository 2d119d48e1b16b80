//! This node's own addresses: which one it advertises, and to which others it can send.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The routes to these addresses count if no seed has one.
const ELSEWHERE: [IpAddr; 3] = [
    // no machine has these two (RFC 5737, RFC 3849), so they take the default routes
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
    // each interface with IPv6 has a route to this multicast group (RFC 6676)
    IpAddr::V6(Ipv6Addr::new(0xff0e, 0, 0, 0, 0, 0xdb8, 0, 1)),
];

/// Returns the address that peers should use: `configured`, or else the `local` address. If that is unspecified, its IP
/// address becomes the one from which this machine sends to the `seeds`, or else by the default route, or else loopback.
pub(crate) async fn advertised(
    configured: Option<SocketAddr>,
    local: SocketAddr,
    seeds: impl Future<Output = Vec<SocketAddr>>,
) -> SocketAddr {
    if let Some(mut address) = configured {
        if address.port() == 0 {
            address.set_port(local.port());
        }
        return address;
    }
    if !local.ip().is_unspecified() {
        return local;
    }

    // IPv4 comes first, because a peer that listens on an IPv4 address can't dial any other
    let mut seeds = Vec::from_iter(seeds.await.into_iter().map(canonical));
    seeds.sort_by_cached_key(|seed| (seed.ip().is_loopback(), seed.is_ipv6(), is_of_this_machine(seed.ip())));

    let targets = seeds.into_iter().chain(ELSEWHERE.map(|ip| SocketAddr::new(ip, 9)));
    let outgoing = targets.filter(|target| can_send(local, *target)).find_map(outgoing_ip);
    let address = SocketAddr::new(outgoing.unwrap_or(Ipv4Addr::LOCALHOST.into()), local.port());
    tracing::info!(%address, listen = %local, "advertising this address to peers; set cluster.advertise if it is wrong");
    address
}

/// Returns whether a socket at `local` can send to `target`, provided that there is a route.
pub(crate) fn can_send(local: SocketAddr, target: SocketAddr) -> bool {
    let from = local.ip().to_canonical();
    let to = target.ip().to_canonical();

    let has_family = from == Ipv6Addr::UNSPECIFIED || from.is_ipv4() == to.is_ipv4();
    has_family && (!from.is_loopback() || is_of_this_machine(to))
}

/// Returns whether a socket at `local` receives the packets for `address` without any forwarding.
pub(crate) fn listens_at(local: SocketAddr, address: SocketAddr) -> bool {
    let listens_everywhere = local.ip().is_unspecified() && local.port() == address.port();
    canonical(local) == canonical(address) || listens_everywhere && is_of_this_machine(address.ip())
}

/// A socket for both IP versions reports IPv4 addresses in IPv6 form. This returns their usual form.
pub(crate) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Returns whether this machine has the address, but on no network. kube-proxy gives each machine the addresses of all
/// services in that way.
pub(crate) fn is_isolated(address: SocketAddr) -> bool {
    let neighbour = |bits: u8| match address.ip() {
        IpAddr::V4(ip) => IpAddr::V4((ip.to_bits() ^ u32::from(bits)).into()),
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() ^ u128::from(bits)).into()),
    };
    let is_source_for = |ip| outgoing_ip(SocketAddr::new(ip, address.port())) == Some(address.ip());
    is_source_for(address.ip()) && !(1..=3).map(neighbour).any(is_source_for)
}

fn is_of_this_machine(ip: IpAddr) -> bool {
    // with `ip_nonlocal_bind`, a socket can be bound to any address, but can't send from it
    ip.is_loopback() || UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, 9))).is_ok()
}

/// Returns the IP address from which this machine sends to `towards`. Connecting a UDP socket only chooses a route, and
/// sends nothing.
fn outgoing_ip(towards: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if towards.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(towards).ok()?;

    let ip = socket.local_addr().ok()?.ip();
    let needs_zone = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    (!ip.is_unspecified() && !needs_zone).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    async fn advertise(configured: Option<&str>, local: &str, seeds: &[&str]) -> SocketAddr {
        advertised(configured.map(at), at(local), async { seeds.iter().copied().map(at).collect() }).await
    }

    #[tokio::test]
    async fn a_configured_address_is_advertised_with_the_bound_port() {
        assert_eq!(advertise(Some("10.0.0.3:1"), "0.0.0.0:2", &[]).await, at("10.0.0.3:1"));
        assert_eq!(advertise(Some("10.0.0.3:0"), "0.0.0.0:2", &[]).await, at("10.0.0.3:2"));
        assert_eq!(advertise(None, "127.0.0.1:2", &[]).await, at("127.0.0.1:2"));
    }

    #[tokio::test]
    async fn an_unspecified_address_becomes_the_one_towards_the_seed() {
        for local in ["0.0.0.0:2", "[::]:2"] {
            assert_eq!(advertise(None, local, &["[::1]:9", "127.0.0.1:9"]).await, at("127.0.0.1:2"));
        }
        let default = advertise(None, "0.0.0.0:2", &["[::1]:9"]).await;
        assert!(default.is_ipv4() && !default.ip().is_unspecified() && default.port() == 2, "{default}");
    }

    #[test]
    fn a_socket_sends_only_in_its_ip_version_and_not_from_loopback_to_other_machines() {
        let targets = ["127.0.0.1:1", "198.51.100.77:1", "[2001:db8::77]:1"].map(at);
        for (local, expected) in [
            ("[::]:1", [true, true, true]),
            ("0.0.0.0:1", [true, true, false]),
            ("[::ffff:10.0.0.1]:1", [true, true, false]),
            ("[2001:db8::1]:1", [false, false, true]),
            ("127.0.0.1:1", [true, false, false]),
        ] {
            assert_eq!(targets.map(|target| can_send(at(local), target)), expected, "{local}");
        }
    }
}
