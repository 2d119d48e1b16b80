"""Tests what becomes of a settlement while its node is down."""

import os
import subprocess
import sys

import pytest
from conftest import CONFIG, running_cluster, until

from spillgate import Client, base

GIVEN_UP = 'a settlement is given up: limit "tokens", key "acme", cost {} in place of {}'

# Each says when it has its lease, waits for a line, settles, says so, and exits.
PROGRAMS = {
    "threads": """
client = spillgate.Client(timeout=float(sys.argv[1]))
with client.lease("tokens", "acme", cost=100, wait_ms=20_000) as lease:
    print(lease.id, flush=True), input()
    lease.settle(30)
print(flush=True)
""",
    "asyncio": """
client = spillgate.AsyncClient(timeout=float(sys.argv[1]))
async def main():
    async with client.lease("tokens", "acme", cost=100, wait_ms=20_000) as lease:
        print(lease.id, flush=True), input()
        await lease.settle(30)
    print(flush=True)
asyncio.run(main())
""",
}


@pytest.fixture(params=PROGRAMS)
def holder(request):
    """Start a program, and wait until it holds its lease."""

    def start(urls, ending="", timeout=20):
        code = f"import asyncio, sys, spillgate{PROGRAMS[request.param]}{ending}"
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        environment = {**os.environ, "SPILLGATE_URLS": ",".join(urls)}
        process = subprocess.Popen([sys.executable, "-c", code, str(timeout)], env=environment, text=True, **pipes)
        assert len(process.stdout.readline().strip()) == 32
        return process

    return start


def given_up(text):
    return [line.split(";")[0] for line in text.splitlines() if "given up" in line]


@pytest.mark.parametrize("ending", ["", "client.close(); import os; os._exit(0)"], ids=["exits", "closes"])
def test_a_program_that_ends_without_a_node_reports_its_settlement_once(configured, holder, ending):
    spillgate = configured(CONFIG)
    process = holder([spillgate.url], ending)
    spillgate.die()
    assert given_up(process.communicate("\n")[1]) == [GIVEN_UP.format(30, 100)]


def test_a_program_that_exits_settles_at_another_node_if_its_own_hangs(holder, tmp_path):
    with running_cluster(tmp_path, 2, "--limit", "tokens=1000/year") as (own, other):
        process = holder([own.url, other.url], timeout=2)
        until("the peer has the lease", other.leases)
        own.hang()
        process.communicate("\n")
        until("the estimate is settled", lambda: other.used("tokens", "acme") == 30)


def test_closing_waits_for_a_node_that_returns(configured, tmp_path, threads, monkeypatch, caplog):
    monkeypatch.setattr(base, "CLOSING_WAIT", 60)
    spillgate = configured(CONFIG, "--data-dir", str(tmp_path / "data"))
    client = Client(spillgate.url, timeout=20)
    with client.lease("tokens", "acme", cost=100) as estimate:
        spillgate.process.terminate()
        spillgate.process.wait()
        estimate.settle(30)

    closed = threads.submit(client.close)
    spillgate = configured(CONFIG, "--data-dir", str(tmp_path / "data"), http=spillgate.address)
    closed.result()
    assert (spillgate.used("tokens", "acme"), given_up(caplog.text)) == (30, [])


def test_each_settlement_that_cannot_count_is_reported(configured, leases, caplog):
    spillgate = configured(CONFIG)
    lease = leases(spillgate.url)
    with lease("tokens", "acme", cost=100, ttl_ms=1) as expired:
        until("the lease is lost", expired.lost.is_set)
        expired.settle(10)

    with lease("tokens", "acme", cost=100, ttl_ms=1000) as retried:
        spillgate.die()
        retried.settle(20)
    until("the retries have ended", lambda: len(given_up(caplog.text)) == 2)

    with lease("tokens", "acme", cost=100) as unheld:
        unheld.settle(30)
    expected = [GIVEN_UP.format(10, 100), GIVEN_UP.format(20, 100), GIVEN_UP.format(30, 0)]
    assert given_up("\n".join(caplog.messages)) == expected
