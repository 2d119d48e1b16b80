"""Tests both clients with a node that has no share, or has closed its connections."""

import threading
import time

import pytest
from conftest import CONFIG, until

from spillgate import Client, Refused, SpillgateError

API = 'limit = [{ name = "api", rate = "5/d" }]'
PAUSE = 0.3
"""How many seconds a node is silent during a restart. That is three times the default timeout."""


@pytest.mark.parametrize("unavailable", ["local", "allow"])
def test_a_node_without_a_share_keeps_the_limit_for_all_clients(without_share, checker, unavailable):
    first, dead, last = nodes = [without_share(API) for _ in range(3)]
    dead.die()
    askers = [checker(urls, timeout=20, unavailable=unavailable) for urls in (first.url, [node.url for node in nodes])]

    assert sum(asker.check("api", "ann")["allowed"] for _ in range(6) for asker in askers) == 5
    assert sum(decision["allowed"] for decision in askers[1].many([("api", "bob")] * 20)) == 5
    assert [asker.client.unavailable_count for asker in askers] == [0, 0]
    assert Client(last.url, timeout=20).check("api", "ann")["remaining"] == 4


def test_batches_and_counts_are_decided_provisionally_but_leases_are_not(without_share):
    client = Client(without_share(API).url, timeout=20)
    assert client.checks([{"limit": "api", "key": "ann", "cost": 2}] * 2, "all")["results"][1]["remaining"] == 1
    assert client.count("api", "ann", 2)["reason"] == "over_limit"

    with pytest.raises(Refused, match="unavailable"), client.lease("api", "bob"):
        pass


def test_no_provisional_decision_under_deny_or_error_or_while_another_node_decides(without_share, configured, checker):
    url = without_share(API).url
    assert checker(url, timeout=20, unavailable="deny").check("api", "ann")["reason"] == "unavailable"
    with pytest.raises(SpillgateError, match="503"):
        checker(url, timeout=20, unavailable="error").check("api", "ann")
    assert checker([url, configured(API).url], timeout=20).check("api", "ann")["remaining"] == 4

    assert checker(url, timeout=20).check("api", "ann")["remaining"] == 4


def test_a_check_that_a_node_may_have_counted_is_not_repeated(without_share, configured, checker):
    waiting, hanging = without_share(API), configured(API)
    hanging.hang()
    assert checker([waiting.url, hanging.url], timeout=0.5).check("api", "ann")["reason"] == "unavailable"
    assert checker(waiting.url, timeout=20).check("api", "ann")["remaining"] == 4


def test_a_provisional_check_does_not_wait_a_second_time(without_share, checker):
    asker = checker(without_share('limit = [{ name = "api", rate = "1/3s" }]').url, timeout=20)
    assert asker.check("api", "ann")["allowed"]
    assert asker.check("api", "ann", wait_ms=1600)["reason"] == "over_limit"


@pytest.mark.parametrize("wait_ms", [0, 1])
def test_a_client_with_one_address_waits_a_second_after_a_close(route, checker, wait_ms):
    asker = checker(route.url, **{**route.options, "timeout": 0.1})
    route.daemon.drain()
    until("the node decides", lambda: asker.check("tokens", "other")["reason"] is None)

    route.daemon.hang()
    threading.Timer(PAUSE, route.daemon.wake).start()
    decision = asker.check("tokens", "ann", wait_ms=wait_ms)
    assert (decision["reason"], decision["remaining"]) == (None, 999)

    route.daemon.hang()
    began = time.monotonic()
    assert asker.check("tokens", "ann", wait_ms=wait_ms)["reason"] == "unavailable"
    assert time.monotonic() - began < 5


def test_a_client_with_one_address_waits_after_the_close_of_an_idle_connection(configured, checker):
    node = configured(CONFIG)
    asker = checker(node.url)
    until("the node decides", lambda: asker.check("tokens", "other")["reason"] is None)
    node.die()
    node = configured(CONFIG, http=node.address)

    node.hang()
    threading.Timer(PAUSE, node.wake).start()
    decision = asker.check("tokens", "ann")
    assert (decision["reason"], decision["remaining"]) == (None, 999)


def test_after_a_close_the_next_address_decides_until_the_node_is_ready(daemon, checker, caplog):
    first, second = daemon("--limit", "api=1/d"), daemon("--limit", "api=2/d")
    asker = checker([first.url, second.url], timeout=20, unavailable="error")
    asker.check("api", "ann")
    first.die()
    first = daemon("--limit", "api=1/d", http=first.address)

    first.hang()
    assert [asker.check("api", "ann")["capacity"] for _ in range(3)] == [2, 2, 2]
    first.wake()
    until("the first node decides", lambda: asker.check("api", "ann")["capacity"] == 1)
    assert not caplog.messages
