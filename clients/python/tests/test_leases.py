"""Tests the leases of both clients."""

import asyncio
import signal
import threading
from contextlib import ExitStack, contextmanager

import pytest
from conftest import until

from spillgate import AsyncClient, Client, Refused, SpillgateError

# a lease that leaks outlasts every test
CONFIG = """
[[limit]]
name = "jobs"
concurrency = 1
lease_ttl = "1h"
plan = [{ name = "gold", concurrency = 2 }]
[[limit]]
name = "tokens"
rate = "1000/year"
lease_ttl = "1h"
"""


@pytest.fixture
def run():
    """Return a function that runs a coroutine in an event loop, which goes on between the calls."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def finish():
        for task in (others := asyncio.all_tasks() - {asyncio.current_task()}):
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    yield lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop).result()
    asyncio.run_coroutine_threadsafe(finish(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


class Awaited:
    """An AsyncLease that can be used like a Lease."""

    def __init__(self, run, lease):
        self.run, self.lease = run, lease

    def __enter__(self):
        self.run(self.lease.__aenter__())
        return self

    def __exit__(self, *error):
        self.run(self.lease.__aexit__(*error))

    def __getattr__(self, name):
        member = getattr(self.lease, name)
        return (lambda *arguments: self.run(member(*arguments))) if callable(member) else member


@pytest.fixture
def kinds(run):
    """For each client, a function that makes one and returns its method `lease`."""

    def of_threads(url, timeout=20, **options):
        return Client(url, timeout=timeout, **options).lease

    def of_asyncio(url, timeout=20, **options):
        client = AsyncClient(url, timeout=timeout, **options)
        return lambda *arguments, **terms: Awaited(run, client.lease(*arguments, **terms))

    return {"threads": of_threads, "asyncio": of_asyncio}


@pytest.fixture(params=["threads", "asyncio"])
def leases(request, kinds):
    return kinds[request.param]


def test_a_block_holds_a_slot_and_frees_it(configured, leases):
    spillgate = configured(CONFIG)
    lease = leases(spillgate.url)
    with lease("jobs", "acme", holder="worker 7") as slot:
        assert [(each["lease"], each["holder"]) for each in spillgate.leases()] == [(slot.id, "worker 7")]
        with pytest.raises(Refused, match="over_limit") as refused, lease("jobs", "acme"):
            pass
        assert refused.value.headers["retry-after"] == "1"
        with lease("jobs", "acme", plan="gold"), pytest.raises(ValueError, match="no cost to settle"):
            slot.settle(1)
    assert spillgate.leases() == []
    with pytest.raises(KeyboardInterrupt), lease("jobs", "acme"):
        raise KeyboardInterrupt
    assert spillgate.leases() == []
    with pytest.raises(RuntimeError, match="only once"), slot:
        pass
    with pytest.raises(SpillgateError, match="jobz"), lease("jobz", "acme"):
        pass


def test_an_estimate_is_settled_once_kept_or_given_back(configured, leases):
    spillgate = configured(CONFIG)
    lease = leases(spillgate.url)

    @contextmanager
    def ends_with(used, key, **options):
        with lease("tokens", key, cost=100, **options) as estimate:
            yield estimate
        assert (spillgate.used("tokens", key), spillgate.leases()) == (used, [])

    with ends_with(30, "less") as estimate:
        estimate.settle(30)
        estimate.settle(500)
    with ends_with(300, "more") as estimate:
        estimate.settle(300)
    with ends_with(0, "released") as estimate:
        estimate.release()
    with ends_with(0, "refunded", on_expiry="refund"):
        pass
    with ends_with(300, "expired", ttl_ms=1) as estimate:
        until("the lease is lost", estimate.lost.is_set)
        estimate.settle(300)
    with ends_with(100, "late") as estimate, pytest.raises(ValueError, match="whole number"):
        estimate.settle(1.5)
    estimate.settle(300)
    assert spillgate.used("tokens", "late") == 300


def test_a_lease_renews_itself_and_tells_its_holder_when_it_is_lost(configured, kinds):
    spillgate, lost = configured(CONFIG), []
    with ExitStack() as stack:

        def hold(make, key):
            return stack.enter_context(make(spillgate.url)("jobs", key, ttl_ms=4000, on_lost=lambda: lost.append(key)))

        orphans = [hold(make, kind) for kind, make in kinds.items()]
        for make in kinds.values():
            hold(make, "reset")
            Client(spillgate.url, timeout=20).reset("jobs", "reset")
        until("the first term is over", lambda: [each["age_ms"] > 4100 for each in spillgate.leases()] == [True] * 2)
        until("the reset is noticed", lambda: lost == ["reset"] * 2)
        spillgate.die()
        until("the others are lost", lambda: all(orphan.lost.is_set() for orphan in orphans))


def test_follows_unavailable_and_a_daemon_that_hung_keeps_no_slot(configured, leases):
    spillgate = configured(CONFIG)
    allow, deny, error = (leases(spillgate.url, 0.1, unavailable=each) for each in ["allow", "deny", "error"])
    spillgate.hang()
    with allow("jobs", "acme") as unheld:
        assert (unheld.id, unheld.decision["reason"]) == (None, "unavailable")
    spillgate.wake()
    with leases(spillgate.url)("jobs", "acme", wait_ms=20_000) as slot:
        assert slot.id
    until("the slot is free", lambda: spillgate.leases() == [])
    spillgate.die()
    with allow("tokens", "acme") as unheld:
        unheld.settle(5)
    with pytest.raises(Refused, match="unavailable"), deny("jobs", "acme"):
        pass
    with pytest.raises(SpillgateError), error("jobs", "acme"):
        pass


def test_a_settlement_waits_for_a_daemon_that_restarts(configured, leases, tmp_path):
    spillgate = configured(CONFIG, "--data-dir", str(tmp_path / "data"))
    with leases(spillgate.url)("tokens", "acme", cost=100) as estimate:
        spillgate.process.terminate()
        spillgate.process.wait()
        estimate.settle(30)
    spillgate = configured(CONFIG, "--data-dir", str(tmp_path / "data"), http=spillgate.address)
    until("the estimate is settled", lambda: spillgate.used("tokens", "acme") == 30)


def test_an_interrupted_wait_leaves_no_lease(configured):
    spillgate = configured(CONFIG)
    client = Client(spillgate.url, timeout=20)
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    with client.lease("jobs", "acme"):
        waiting = client.lease("jobs", "acme", wait_ms=60_000)

        def wait():
            signal.setitimer(signal.ITIMER_REAL, 0.5)
            waiting.__enter__()

        with pytest.raises(KeyboardInterrupt):
            wait()
    signal.signal(signal.SIGALRM, before)
    with client.lease("jobs", "acme", wait_ms=20_000) as slot:
        assert slot.id


@pytest.mark.parametrize("turns", [1, 2, 5, 20, None], ids=str)
def test_a_task_that_is_cancelled_at_any_time_leaves_no_lease(configured, run, turns):
    spillgate = configured(CONFIG)
    client = AsyncClient(spillgate.url, timeout=20)

    async def cancel():
        entered = asyncio.Event()

        async def work():
            async with client.lease("jobs", "acme"):
                entered.set()
                await asyncio.Future()

        task = asyncio.create_task(work())
        for _ in range(turns or 1):
            await (asyncio.sleep(0) if turns else entered.wait())
        # again and again, as a cancel scope of anyio does
        while task.cancel():  # noqa: ASYNC110
            await asyncio.sleep(0)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    run(cancel())
    until("the slot is free", lambda: spillgate.leases() == [])
