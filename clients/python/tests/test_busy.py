"""The application's own delays are not held against the daemon."""

import asyncio
import ctypes
import json
import os
import resource
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import uvloop
from conftest import sockets, until

from spillgate import AsyncClient, Client, Refused

# The daemon responds within the timeout even on a busy machine, and the application blocks for longer.
TIMEOUT, BLOCK = 0.3, 0.35
TEN = {"name": "ten", "rate": "10/365d"}


def test_many_checks_at_once_keep_the_limit_on_few_connections(daemon, checker, run):
    asker, before = checker(daemon().url, timeout=20, unavailable="error"), sockets()
    decisions = asker.many([(TEN, i % 2) for i in range(800)])
    assert [decision["key"] for decision in decisions] == ["0", "1"] * 400
    assert sum(decision["allowed"] for decision in decisions) == 20
    assert len(sockets() - before) <= 4


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_more_leases_at_once_than_file_descriptors_keep_the_limit(daemon, kind):
    client, start = kind(daemon().url, timeout=20, unavailable="error"), threading.Barrier(400)

    def in_thread(_):
        start.wait()
        with suppress(Refused), client.lease(TEN, "ann") as lease:
            return lease.id

    async def in_task():
        with suppress(Refused):
            async with client.lease(TEN, "ann") as lease:
                return lease.id

    async def in_tasks():
        return await asyncio.gather(*(in_task() for _ in range(start.parties)))

    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + 50, before[1]))
    try:
        with ThreadPoolExecutor(start.parties) as threads:
            ids = list(threads.map(in_thread, range(start.parties))) if kind is Client else asyncio.run(in_tasks())
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
    assert len([*filter(None, ids)]) == 10


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_a_loop_that_is_blocked_in_every_turn_causes_no_timeout(route, new_loop):
    client = AsyncClient(route.url, **{**route.options, "timeout": TIMEOUT}, unavailable="error")

    def block():
        time.sleep(BLOCK)
        blocking.append(asyncio.get_running_loop().call_soon(block))

    async def lease():
        async with client.lease("jobs", "acme") as slot:
            blocking[-1].cancel()
            return slot.id

    async def main():
        block()
        return await asyncio.gather(lease(), *(client.check(TEN, "ann") for _ in range(30)))

    with asyncio.Runner(loop_factory=new_loop) as runner:
        blocking = []
        slot, *decisions = runner.run(main())
    assert slot
    assert sum(decision["allowed"] for decision in decisions) == 10


def test_a_loop_whose_threads_are_all_busy_causes_no_timeout(daemon):
    client = AsyncClient(daemon().url.replace("127.0.0.1", "localhost"), timeout=5, unavailable="error")

    async def main():
        loop, done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, done.wait)
        try:
            return await client.check(TEN, "ann")
        finally:
            done.set()

    assert asyncio.run(main())["allowed"]


@pytest.mark.parametrize("route", ["tls"], indirect=True)
def test_a_thread_that_holds_the_interpreter_causes_no_timeout(route):
    client = Client(route.url, **{**route.options, "timeout": TIMEOUT}, unavailable="error")
    done, sleep_with_lock = threading.Event(), ctypes.PyDLL(None).usleep

    def hold():
        while not done.is_set():
            sleep_with_lock(int(BLOCK * 1e6))

    with ThreadPoolExecutor() as threads:
        threads.submit(hold)
        try:
            with client.lease("jobs", "acme") as slot:
                done.set()
                assert slot.id
        finally:
            done.set()


GEVENT = f"""
from gevent import monkey; monkey.patch_all()
import gevent, json, os, signal, sys, spillgate
client = spillgate.Client(sys.argv[1], timeout={TIMEOUT})
block = monkey.get_original("time", "sleep")
def handle():
    decision = client.check({TEN}, "ann")
    if decision["allowed"]:
        block({BLOCK})
    return decision["allowed"]
handlers = [gevent.spawn(handle) for _ in range(200)]
gevent.spawn(block, {BLOCK})
gevent.joinall(handlers, raise_error=True)
print(json.dumps([sum(handler.value for handler in handlers), client.unavailable_count]))
os.kill(int(sys.argv[2]), signal.SIGSTOP)
while not client.unavailable_count:
    client.check({TEN}, "ann")
os.kill(int(sys.argv[2]), signal.SIGCONT)
while client.check({TEN}, "ann")["reason"] == "unavailable":
    pass
"""


def test_greenlets_that_block_cause_no_timeout(daemon):
    spillgate = daemon()
    command = [sys.executable, "-c", GEVENT, spillgate.url, str(spillgate.process.pid)]
    assert json.loads(subprocess.check_output(command, timeout=60)) == [10, 0]


def test_several_loops_share_a_client(daemon):
    client = AsyncClient(daemon().url, timeout=20, unavailable="error")

    async def main(name):
        return [(await client.check(TEN, name))["key"] for _ in range(50)] == [name] * 50

    with ThreadPoolExecutor(4) as threads:
        assert all(threads.map(lambda i: asyncio.run(main(f"loop {i}")), range(12)))


def test_a_request_that_waits_holds_up_no_other(daemon, checker):
    asker, one = checker(daemon().url, timeout=20, unavailable="error"), {"name": "one", "rate": "1/50s"}
    assert asker.check(one, "ann")["allowed"]
    before, other = sockets(), Client(asker.client.url, timeout=20)
    with ThreadPoolExecutor(8) as threads:
        waiting = [threads.submit(asker.check, one, "ann", wait_ms=60_000) for _ in range(8)]
        until("they wait", lambda: len(sockets() - before) >= 7)
        assert all(decision["allowed"] for decision in asker.many([(TEN, i) for i in range(20)]))
        assert not any(each.done() for each in waiting)
        until("all have had their turn", lambda: other.reset(one, "ann") and all(each.done() for each in waiting))
