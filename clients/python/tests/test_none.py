"""Tests that `None` is the same as leaving out an optional field, with both clients."""

from contextlib import suppress

import pytest

from spillgate import SpillgateError

LIMITS = '[[limit]]\nname = "api"\nrate = "10/50 years"'
CHANGE = {"idempotency_key": None, "plan": None}
CHECK = {"cost": None, "wait_ms": None, "priority": None, "plan": None}


@pytest.mark.parametrize("is_gone", [False, True])
def test_all_calls_count_at_a_node_and_in_the_process(configured, client, is_gone):
    node = configured(LIMITS)
    asker = client(node.url, timeout=20)
    asker.check("api", "ann", cost=0)
    if is_gone:
        node.die()

    decision = asker.check("api", "ann", **CHECK)
    assert (decision["cost"], decision["remaining"]) == (1, 9)
    assert asker.checks([{"limit": "api", "key": "ann", **CHECK}])["results"][0]["remaining"] == 8

    for call, cost in [(asker.charge, 3), (asker.refund, None)] * 2:
        with suppress(SpillgateError):
            call("api", "ann", cost, **CHANGE)
    assert asker.check("api", "ann", cost=0)["remaining"] == 4


def test_all_leases_count(configured, leases):
    node = configured(LIMITS)
    lease = leases(node.url)
    for _ in range(2):
        with lease("api", "ann", idempotency_key=None, ttl_ms=None, holder=None, on_expiry=None, **CHECK):
            pass
    assert node.used("api", "ann") == 2
