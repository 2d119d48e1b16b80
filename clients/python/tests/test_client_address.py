"""The key for a client's address."""

import pytest

from spillgate import address_key

SPELLINGS = {
    "192.0.2.7": ["192.0.2.7", "::ffff:192.0.2.7", "::FFFF:c000:207", "64:ff9b::192.0.2.7"],
    "2001:db8:1:2::/64": ["2001:db8:1:2:3:4:5:6", "2001:0DB8:1:2::"],
    "2001:db8::/64": ["2001:db8::1", "2001:db8::ffff:192.0.2.7"],
    "0:0:5:6::/64": ["::5:6:7:0:0:0"],
    "::/64": ["::1", "::"],
    "fe80::/64": ["fe80::1%eth0"],
    "64:ff9b:1::c000:207": ["64:ff9b:1::192.0.2.7"],
    "unix:": ["unix:"],
    "": ["", None],
}


@pytest.mark.parametrize(("key", "addresses"), SPELLINGS.items())
def test_the_key_is_spelled_as_in_the_gateways(key, addresses):
    assert {address_key(address) for address in addresses} == {key}
