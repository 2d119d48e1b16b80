"""Makes the same random calls to a library with its memory storage, and to one with spillgate's at each node.

SEED and STEPS in the environment vary the calls.
"""

import asyncio
import inspect
import os
import random
import time
import uuid

import limits.aio.storage
import limits.aio.strategies
import limits.storage
import limits.strategies
import pytest
from conftest import until
from limits import parse
from limits.storage import storage_from_string

import spillgate.limits  # noqa: F401 - registers the URI scheme
from spillgate import AsyncClient, Client, calls

SEED = int(os.environ.get("SEED", "1"))
STEPS = int(os.environ.get("STEPS", "60"))
KEYS = ["ann", "ann", "ann", "ann", 42, "", "a/1/1/day", 'né "\n' * 300]
MARKERS = {"name": "markers", "rate": "1/h", "algorithm": "expiring-counter", "accuracy": "gossip"}


class Cluster:
    """Watches the calls of the storages, so that the test knows which counts to wait for."""

    def __init__(self, nodes, monkeypatch):
        self.clients = [Client(node.url, timeout=20, unavailable="error") for node in nodes]
        self.changed = {}
        self.has_reset = False
        self.is_late = False
        self.post = Client._post
        post_async = AsyncClient._post

        def watched(client, path, content, wait_ms=0):
            while self.repeats(path, content, response := self.post(client, path, content, wait_ms)):
                pass
            return response

        async def watched_async(client, path, content, wait_ms=0):
            while self.repeats(path, content, response := await post_async(client, path, content, wait_ms)):
                pass
            return response

        monkeypatch.setattr(Client, "_post", watched)
        monkeypatch.setattr(AsyncClient, "_post", watched_async)

    def repeats(self, path, content, response):
        """On a busy machine, a node can wait in vain for a peer. A check is then repeated, but a count can't be."""
        if content.get("cost") != 0 and "key" in content:
            self.changed[content["key"]] = content["limit"]
        self.has_reset |= path == "/v1/reset"
        is_late = response.get("reason") == "unconfirmed"
        self.is_late |= is_late and path == "/v1/count"
        return is_late and path == "/v1/check"

    def await_messages(self):
        """Wait for all that the nodes have sent. Messages keep their order, so each node sends a count as a marker."""
        key = str(uuid.uuid4())

        def count_at_all(cost):
            marker = calls.body({"limit": MARKERS, "key": key, "cost": cost})
            return {self.post(client, "/v1/count", marker)["used"] for client in self.clients}

        count_at_all(1)
        until("the markers have arrived", lambda: count_at_all(0) == {len(self.clients)})

    def settle(self):
        # The reset of an unused key can be in transit although all counts agree. It would cancel the next request.
        if self.has_reset:
            self.await_messages()
            self.has_reset = False

        while self.changed:
            key, rule = self.changed.popitem()
            peek = calls.body({"limit": rule, "key": key, "cost": 0})
            until(f"the nodes agree on {key}", lambda peek=peek: self.agrees(peek))

    def agrees(self, peek):
        return len({self.post(client, "/v1/count", peek)["used"] for client in self.clients}) == 1


@pytest.fixture
def cluster(nodes, monkeypatch):
    # a storage notices the resets of others at once
    monkeypatch.setattr("spillgate.strategies.RESETS_AGE_MAX", 0)
    return Cluster(nodes, monkeypatch)


@pytest.fixture(params=["", "async+"], ids=["threads", "asyncio"])
def make(request, nodes, monkeypatch):
    """Return a function that makes a strategy's limiters: one in memory, and one for each node."""
    # The memory storages free old entries in the background. In limits 5.0, that drops hits that come meanwhile.
    monkeypatch.setattr(limits.storage.MemoryStorage, "_MemoryStorage__expire_events", lambda _: None)
    monkeypatch.setattr(limits.aio.storage.MemoryStorage, "_MemoryStorage__expire_events", lambda _: asyncio.sleep(0))
    scheme, storages = request.param, []
    strategies = (limits.aio.strategies if scheme else limits.strategies).STRATEGIES

    def limiters(strategy):
        options = {"timeout": 20, "unavailable": "error", "key_prefix": request.node.name}
        storages.extend(storage_from_string(f"{scheme}spillgate://{node.address}", **options) for node in nodes)
        memory = strategies[strategy](storage_from_string(f"{scheme}memory://"))
        return memory, [strategies[strategy](storage) for storage in storages], wait

    def wait(result):
        return runner.run(result) if inspect.iscoroutine(result) else result

    with asyncio.Runner() as runner:
        yield limiters
        for storage in storages:
            storage._client.close()


def choose(pick, items, methods):
    """Return the description of a random call, and a function that makes it."""
    method, item, key = pick(methods), pick(items), pick(KEYS)
    cost = {"cost": pick([1, 1, 1, 2, 4, 7])} if method in ("hit", "test") else {}
    if method == "reset":
        return method, item, lambda limiter: limiter.storage.reset()
    return f"{method} {item} {key!r:.9} {cost}", item, lambda limiter: getattr(limiter, method)(item, key, **cost)


@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window", "sliding-window-counter"])
def test_the_storage_matches_the_memory_storage_of_limits(cluster, make, strategy, monkeypatch):
    memory, ours, wait = make(strategy)
    pick, log, slowest = random.Random(SEED).choice, [], 0
    items = [parse(text) for text in ("5/hour", "5/hour", "5/hour", "3 per 2 years", "0/day")]
    methods = ["hit"] * 12 + ["test"] * 3 + ["get_window_stats"] * 6 + ["clear", "reset"]
    now = time.time()
    if strategy == "sliding-window-counter":
        # this strategy reads only the client's clock, which the test can move
        monkeypatch.setattr(time, "time", lambda: now)
        if not hasattr(memory.storage, "clear_sliding_window"):
            methods.remove("clear")
    for _ in range(STEPS):
        (text, item, call), node, began = choose(pick, items, methods), pick(range(len(ours))), time.monotonic()
        now += pick([0, 0, 0, 1000])
        cluster.is_late = False
        wanted, got = wait(call(memory)), wait(call(ours[node]))
        slowest = max(slowest, time.monotonic() - began)
        log.append(f"{text} at node {node}: {got}")
        history = f"seed {SEED}, wanted {wanted} at the end of\n" + "\n".join(log)
        if text.startswith("get_window_stats"):
            # a moving window gives tokens back up to a tenth late
            late = item.get_expiry() / 10 + 60 if strategy == "moving-window" else 0
            assert got.remaining == wanted.remaining, history
            assert -2 * slowest - 0.01 <= got.reset_time - wanted.reset_time <= late + 2 * slowest + 0.01, history
        elif text != "reset" and not cluster.is_late:
            assert got == wanted, history
        cluster.settle()


def test_a_fixed_window_ends_one_period_after_its_first_request(cluster, make):
    _, ours, wait = make("fixed-window")
    item, began = parse("1/second"), time.time()
    assert wait(ours[0].hit(item, "ann", cost=2)) is False
    ended = time.time()
    cluster.settle()
    until("the window has ended", lambda: wait(ours[-1].test(item, "ann")))
    assert time.time() >= began + 0.99
    time.sleep(max(ended + 1.01 - time.time(), 0))
    assert all(wait(limiter.test(item, "ann")) for limiter in ours)


def test_the_throttle_matches_that_of_django_rest_framework(cluster, nodes, django_client):
    from rest_framework.throttling import SimpleRateThrottle

    from spillgate.rest_framework import SpillgateThrottle

    pick = random.Random(SEED).choice
    for step in range(STEPS):
        rate, key = pick(["3/hour", "3/hour", "0/day", None]), pick(["ann", "ann", 42, None])
        attributes = {
            "get_rate": lambda _, rate=rate: rate,
            "get_cache_key": lambda *_, key=key, rate=rate: key and f"{len(nodes)}:{rate}:{key}",
        }
        wanted, got = (type("Throttle", (kind,), attributes)() for kind in (SimpleRateThrottle, SpillgateThrottle))
        django_client(pick(nodes).url)
        is_allowed = wanted.allow_request(None, None)
        assert got.allow_request(None, None) == is_allowed, f"seed {SEED}, step {step}"
        if not is_allowed:
            assert wanted.wait() - 60 <= got.wait() <= wanted.wait() + wanted.duration / 10 + 60
        cluster.settle()
