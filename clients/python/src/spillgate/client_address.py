"""Makes a key of the address from which a request comes."""

from ipaddress import IPv4Address, IPv6Address, IPv6Network

WITH_IPV4 = (IPv6Network("::ffff:0:0/96"), IPv6Network("64:ff9b::/96"))
"""The addresses that end with one of IPv4: from a listener for both, and from NAT64."""
LOCAL_NAT64 = IPv6Network("64:ff9b:1::/48")
"""NAT64's addresses for local use, where the place of the IPv4 address varies."""


def address_key(address: str | None) -> str:
    """Return the key for a client's address, as the gateways spell it.

    For IPv6, it is the /64 network, because one client has a whole one. Any other text stays as it is, and a missing
    address is the empty key.
    """
    text = address or ""
    try:
        parsed = IPv6Address(text.partition("%")[0])
    except ValueError:
        return text

    if any(parsed in network for network in WITH_IPV4):
        return str(IPv4Address(parsed.packed[12:]))
    if parsed in LOCAL_NAT64:
        return str(parsed)
    return str(IPv6Network((int(parsed), 64), strict=False))
