"""Tests the worker of docs/recipes/vendor-api.md."""

import asyncio
import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from conftest import blocks, run_code

from spillgate import SpillgateError


@pytest.fixture
def spillgate(daemon):
    return daemon("--config", str(Path(os.environ["DOCS"]) / "../config/vendor-api.toml"))


@pytest.fixture
def worker(spillgate, monkeypatch):
    monkeypatch.setenv("SPILLGATE_URLS", spillgate.url)
    return run_code(blocks("recipes/vendor-api.md")[0])


@pytest.mark.parametrize("later", [None, 0, 1000])
def test_a_later_429_with_a_shorter_wait_or_none_does_not_end_the_pause(later, worker, run):
    begun, both_call, is_paused, ban = [], asyncio.Barrier(2), asyncio.Event(), worker["spillgate"].ban

    async def ban_and_tell(*arguments):
        await ban(*arguments)
        is_paused.set()

    async def send():
        number = len(begun)
        begun.append(time.monotonic())
        if number < 2:
            await both_call.wait()
        if number == 1:
            await is_paused.wait()
        return SimpleNamespace(status=429 if number < 2 else 200, retry_after_ms=later if number else 3000, tokens=100)

    async def work():
        return await asyncio.gather(*(worker["call_vendor"](send, 500) for _ in range(2)))

    worker["spillgate"].ban = ban_and_tell
    assert [response.status for response in run(work())] == [200] * 2
    assert begun[2] - begun[1] >= 2.8


def test_the_workers_of_the_recipe_keep_the_limits_and_pause_together(spillgate, worker, run):
    begun, calling, most = [], set(), 0

    async def send():
        nonlocal most
        number = len(begun)
        begun.append(time.monotonic())
        calling.add(number)
        most = max(most, len(calling))
        await asyncio.sleep(0.05)
        calling.remove(number)
        return SimpleNamespace(status=429 if number < 20 else 200, retry_after_ms=1000, tokens=100)

    async def work():
        return await asyncio.gather(*(worker["call_vendor"](send, 500) for _ in range(40)))

    assert [response.status for response in run(work())] == [200] * 40
    assert len(begun) == 60
    assert most <= 20
    # each slot's next call follows a 429
    assert begun[20] - begun[0] >= 1
    assert spillgate.leases() == []


def test_an_outage_loses_no_result_and_begins_no_call(spillgate, worker, run):
    calls = []

    async def send():
        calls.append(SimpleNamespace(status=200, tokens=100))
        spillgate.die()
        return calls[-1]

    response = run(worker["call_vendor"](send, 500))
    with pytest.raises(SpillgateError):
        run(worker["call_vendor"](send, 500))
    assert calls == [response]
