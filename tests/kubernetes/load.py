"""Applications that call the Service from pods, and count what goes wrong."""

import ctypes
import http.client
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

from basics import Failed, hold
from machines import Machine
from release import Api, Release

# in seconds: a request that takes longer counts as one that hangs
TIMEOUT = 3
PAUSE = 0.05
CLONE_NEWNET = 0x40000000

T = TypeVar("T")


def in_application(machine: Machine, work: Callable[[], T]) -> Future[T]:
    """Does the work in a thread that has the network of the machine's application."""
    pid = machine.application()

    def enter_and_work() -> T:
        with open(f"/proc/{pid}/ns/net") as network:
            hold(ctypes.CDLL(None).setns(network.fileno(), CLONE_NEWNET) == 0, "the pod's network can't be entered")
        return work()

    thread = ThreadPoolExecutor(1)
    future = thread.submit(enter_and_work)
    thread.shutdown(wait=False)
    return future


class Load:
    """On each machine one client that keeps its connection, and one that connects for each request. None retries.

    They ask in turn for a key that is far below its limit, and for a quota that is used up.
    """

    def __init__(self, used_up: str) -> None:
        self.used_up = used_up
        self.requests = 0
        self.failures: Counter[str] = Counter()
        self.granted_again = 0
        self.slowest = 0.0
        self.stop = threading.Event()
        self.lock = threading.Lock()
        self.clients: list[Future[None]] = []

    def finish(self) -> None:
        self.stop.set()
        for client in self.clients:
            client.result()

    def client(self, api: Api, name: str, keeps_connection: bool) -> None:
        while not self.stop.wait(PAUSE):
            for limit, key in (("api", name), ("quota", self.used_up)):
                begun, failure, allowed = time.monotonic(), "", False
                try:
                    decision = api.json("/v1/check", {"limit": limit, "key": key})
                    allowed = decision["allowed"]
                    failure = "" if allowed or limit == "quota" else f"denied as {decision['reason']}"
                except (Failed, OSError, http.client.HTTPException) as error:
                    failure = f"{type(error).__name__} {error}"[:80]
                if not keeps_connection:
                    api.connection.close()
                with self.lock:
                    self.requests += 1
                    self.failures.update([failure] if failure else [])
                    self.granted_again += allowed and limit == "quota"
                    self.slowest = max(self.slowest, time.monotonic() - begun)
        api.connection.close()

    def __str__(self) -> str:
        kinds = f" {dict(self.failures)}" if self.failures else ""
        return f"{self.failures.total()} of {self.requests} requests failed{kinds}, slowest {self.slowest:.2f} s"


@contextmanager
def load(release: Release, machines: list[Machine], used_up: str) -> Iterator[Load]:
    address, token, counts = release.service()["spec"]["clusterIP"], release.token("api"), Load(used_up)
    try:
        for machine in machines:
            for keeps in (True, False):
                api = Api(address, token, release.tls, TIMEOUT)
                counts.clients.append(in_application(machine, partial(counts.client, api, machine.host, keeps)))
        yield counts
    finally:
        counts.finish()
