"""Tests servers like gunicorn, which fork after the first request."""

import asyncio
import gc
import os

import pytest
from conftest import CONFIG

from spillgate import AsyncClient, Client


def test_a_forked_process_opens_its_own_connections(daemon):
    asker = Client(daemon("--limit", "api=9/h:9").url, timeout=5, unavailable="error")
    assert asker.check("api", "parent")["allowed"]
    if (child := os.fork()) == 0:
        right = all(asker.check("api", f"child {i}")["key"] == f"child {i}" for i in range(100))
        os._exit(0 if right else 1)
    keys = [asker.check("api", f"parent {i}")["key"] for i in range(100)]
    assert keys == [f"parent {i}" for i in range(100)]
    assert os.waitpid(child, 0)[1] == 0


def test_a_forked_process_opens_its_own_connections_in_asyncio(daemon):
    asker = AsyncClient(daemon("--limit", "api=9/h:9").url, timeout=20, unavailable="error")
    with asyncio.Runner() as runner:
        assert runner.run(asker.check("api", "parent"))["remaining"] == 8
        if (child := os.fork()) == 0:
            try:
                asker.close()
                asyncio.run(asker.check("api", "parent"))
                gc.collect()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert runner.run(asker.check("api", "parent"))["remaining"] == 6


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_forked_process_does_not_end_the_lease_of_its_parent(configured, kind):
    spillgate = configured(CONFIG)
    lease = kind(spillgate.url, timeout=20).lease("tokens", "acme", cost=5)
    enter, leave = ("__enter__", "__exit__") if kind is Client else ("__aenter__", "__aexit__")
    with asyncio.Runner() as runner:
        entering = getattr(lease, enter)()
        if kind is AsyncClient:
            runner.run(entering)
        for method, *arguments in [("release",), ("settle", 1), (leave, None, None, None)]:
            if (child := os.fork()) == 0:
                try:
                    ending = getattr(lease, method)(*arguments)
                    os._exit(0 if ending is None else asyncio.run(ending) or 0)
                finally:
                    os._exit(1)
            assert (os.waitpid(child, 0)[1], len(spillgate.leases())) == (0, 1), method
        if ending := getattr(lease, leave)(None, None, None):
            runner.run(ending)
    assert spillgate.leases() == []
