"""Tests the requests that wait at a node when it stops."""

import asyncio
import threading
from urllib.request import Request, urlopen

import pytest
from conftest import CONFIG, until

from spillgate import AsyncClient, Client, cut_short
from spillgate.calls import Call
from spillgate.response import Response

WAIT_MS = 60_000


def stop_when_waiting(node, limit, requests):
    until_waiting(node, limit, requests)
    node.process.terminate()
    assert node.process.wait() == 0


def until_waiting(node, limit, requests):
    until("the requests wait", lambda: node.get(f"/v1/keys/{limit}/k")["waiting"] == requests)


@pytest.fixture
def exhausted(configured):
    """Start a node at which the key `k` has no tokens."""

    def start():
        node = configured(CONFIG)
        client = Client(node.url, timeout=20, unavailable="error")
        client.check("tokens", "k", cost=1000)
        return node

    return start


def test_queued_workers_outlast_a_rolling_restart_and_work_one_at_a_time(configured, checker, run, threads):
    first, second = configured(CONFIG), configured(CONFIG)
    client = checker([first.url, second.url], timeout=20).client
    slot = threading.Lock()

    def work(options):
        with client.lease("jobs", "k", **options):
            assert slot.acquire(blocking=False)
            slot.release()

    async def work_async(options):
        async with client.lease("jobs", "k", **options):
            assert slot.acquire(blocking=False)
            await asyncio.sleep(0)
            slot.release()

    for node in (first, second):
        body = b'{"limit":"jobs","key":"k"}'
        urlopen(Request(f"{node.url}/v1/leases", body, {"content-type": "application/json"})).close()
    slot.acquire()

    worker = (lambda options: run(work_async(options))) if isinstance(client, AsyncClient) else work
    options = [{"wait_ms": WAIT_MS, "idempotency_key": f"job-{i}" if i < 5 else None} for i in range(10)]
    workers = [threads.submit(worker, each) for each in options]

    stop_when_waiting(first, "jobs", 10)
    until_waiting(second, "jobs", 10)
    restarted = configured(CONFIG, http=first.address)
    with Client(restarted.url, timeout=20).lease("jobs", "k"):
        stop_when_waiting(second, "jobs", 10)
        until_waiting(restarted, "jobs", 10)
        slot.release()

    for each in workers:
        each.result()
    assert client.unavailable_count == 0


@pytest.mark.parametrize(("mode", "used_at_second"), [("each", 0), ("all", 1)])
def test_the_next_node_gets_what_a_batch_has_not_taken(
    exhausted, configured, checker, run, threads, mode, used_at_second
):
    first, second = exhausted(), configured(CONFIG)
    client = checker([first.url, second.url], timeout=20).client
    checks = [{"limit": "tokens", "key": "free"}, {"limit": "tokens", "key": "k", "wait_ms": WAIT_MS}]
    finish = run if isinstance(client, AsyncClient) else lambda decisions: decisions
    decided = threads.submit(lambda: finish(client.checks(checks, mode)))
    stop_when_waiting(first, "tokens", 1)

    assert decided.result()["allowed"]
    assert [result["key"] for result in decided.result()["results"]] == ["free", "k"]
    assert (second.used("tokens", "free"), second.used("tokens", "k")) == (used_at_second, 1)


@pytest.mark.parametrize("addresses", [1, 2])
def test_the_denial_stands_if_no_other_node_decides(exhausted, checker, threads, addresses):
    first, second = exhausted(), exhausted()
    second.die()
    asker = checker([first.url, second.url][:addresses], timeout=20)
    decided = threads.submit(asker.check, "tokens", "k", wait_ms=WAIT_MS)
    stop_when_waiting(first, "tokens", 1)

    denial = decided.result()
    assert (denial["allowed"], denial["reason"], denial["taken"]) == (False, "unavailable", False)
    assert asker.client.unavailable_count == 0


def test_only_the_rest_of_the_wait_is_sent_on():
    call = Call("POST", "/v1/check", {"limit": "tokens", "key": "k", "wait_ms": 5000}, 5)
    denial = Response(200, b"", b'{"allowed":false,"taken":false}', closes=False)

    rest = cut_short.rest(call, denial, 2)
    assert (rest.content["wait_ms"], rest.wait) == (3000, 3)
    assert cut_short.rest(call, denial, 5) is None
