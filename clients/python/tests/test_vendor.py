"""Tests the worker of docs/recipes/vendor-api.md."""

import asyncio
import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest


@pytest.fixture
def spillgate(daemon):
    return daemon("--config", str(Path(os.environ["DOCS"]) / "../config/vendor-api.toml"))


@pytest.fixture
def worker(spillgate):
    code = (Path(os.environ["DOCS"]) / "recipes/vendor-api.md").read_text().split("```python\n")[1].split("```")[0]
    names = {"__name__": __name__}
    exec(code.replace('"http://127.0.0.1:8470", timeout=1', f"{spillgate.url!r}, timeout=20"), names)
    return names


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
