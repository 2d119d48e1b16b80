"""Tests both clients with a daemon that hangs, dies and comes back."""

import gc
import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import until

from spillgate import Client

HUGE = {"name": "huge", "rate": "1000000000/365d", "algorithm": "expiring-counter"}


def probes():
    return {thread for thread in threading.enumerate() if thread.name == "spillgate probe"}


def test_a_daemon_is_stopped_killed_and_restarted_under_load(daemon, checker, caplog, monkeypatch):
    monkeypatch.setattr("spillgate.outage.RECOVERY_TIME", 3600)  # so that all faults are one outage
    spillgate, errors, done = daemon(), [], threading.Event()
    asker = checker(spillgate.url, timeout=0.5, unavailable="deny", on_unavailable=errors.append)
    reasons = [Counter() for _ in range(12)]

    def load(worker):
        for i in itertools.takewhile(lambda _: not done.wait(0.001), itertools.count()):
            decision = asker.check(HUGE, f"{worker}/{i}")
            assert decision["key"] == f"{worker}/{i}"
            assert decision["remaining"] in (0, 10**9 - 1), "no request is charged twice"
            reasons[worker][decision["reason"]] += 1

    def all_get(reason):
        """Each worker makes more calls than it could if each of them waited for the timeout."""
        goals = [counts[reason] + 50 for counts in reasons]
        until(f"all get {reason}", lambda: all(each[reason] >= goal for each, goal in zip(reasons, goals, strict=True)))

    with ThreadPoolExecutor(len(reasons)) as threads:
        workers = [threads.submit(load, worker) for worker in range(len(reasons))]
        try:
            for steps in [["hang", "wake"], ["die", "restart"], ["hang", "die", "restart"]]:
                all_get(None)
                for step in steps[:-1]:
                    getattr(spillgate, step)()
                    all_get("unavailable")
                if steps[-1] == "wake":
                    spillgate.wake()
                else:
                    spillgate = daemon(http=spillgate.address)
            all_get(None)
        finally:
            done.set()
            for worker in workers:
                worker.result()
    assert asker.client.unavailable_count == len(errors) == sum(counts["unavailable"] for counts in reasons)
    assert caplog.text.count("`unavailable` decides") == 1


def test_a_hang_costs_one_wait_and_its_end_is_noticed_without_a_request(route, checker):
    asker, before = checker(route.url, **{**route.options, "timeout": 0.5}), probes()
    route.daemon.hang()
    assert {decision["reason"] for decision in asker.many([(HUGE, "ann")] * 200)} == {"unavailable"}
    assert asker.check(HUGE, "unsent", wait_ms=60_000)["reason"] == "unavailable"
    route.daemon.wake()
    until("the probe has ended", lambda: probes() <= before)
    assert asker.check(HUGE, "unsent")["remaining"] == 10**9 - 1


def test_a_hang_is_noticed_while_a_large_request_is_written(route, checker):
    asker = checker(route.url, **{**route.options, "timeout": 0.5})
    assert asker.check(HUGE, "ann")["allowed"]
    route.daemon.hang()
    assert asker.check("x" * 20_000_000, "ann")["reason"] == "unavailable"


@pytest.mark.parametrize("how", ["closed", "dropped"])
def test_a_probe_ends_with_its_client(daemon, how):
    spillgate, before = daemon(), probes()
    spillgate.hang()
    client = Client(spillgate.url)
    client.check(HUGE, "ann")
    assert probes() - before
    if how == "closed":
        client.close()
    else:
        del client
    until("the probe has ended", lambda: gc.collect() >= 0 and probes() <= before)


def test_the_warning_is_repeated_and_a_callback_that_fails_changes_nothing(daemon, checker, caplog, monkeypatch):
    spillgate = daemon()
    spillgate.die()
    asker = checker(spillgate.url, on_unavailable=lambda _: 1 / 0)
    assert all(asker.check(HUGE, "ann")["allowed"] for _ in range(3))
    assert len(caplog.records) == 2
    assert f"no answer from spillgate at {spillgate.url}: ConnectionRefusedError" in caplog.text
    assert "ZeroDivisionError" in caplog.text
    monkeypatch.setattr("spillgate.outage.WARNING_PAUSE", 0)
    asker.check(HUGE, "ann")
    assert "(calls so far: 4)" in caplog.text
    with pytest.raises(TypeError, match="must be a function"):
        checker(on_unavailable="log")
