"""Remembers that the daemon hangs, so that later requests don't wait for it."""

import socket
import threading
import time
import weakref
from concurrent.futures import Future
from contextlib import closing

from .connection import Connection, UnsentError
from .endpoint import Endpoint

PROBE_TIMEOUT = 1
"""After how many seconds a probe is repeated on a new connection, because another daemon may have the address."""


class CircuitBreaker:
    """While the daemon hangs, a thread probes it. The thread serves asyncio too, whose loop may not be running."""

    def __init__(self, endpoint: Endpoint, timeout: float) -> None:
        self._endpoint, self._timeout = endpoint, timeout
        self._watch: threading.Event | None = None
        """The event that ends the probing of a daemon that hangs."""
        self._probe: Future[bool] | None = None
        self._lock = threading.Lock()
        self.responded_at = 0.0
        """When the last response was read."""

    @property
    def is_open(self) -> bool:
        return self._watch is not None and not self._watch.is_set()

    def raise_if_open(self) -> None:
        """Raise the error of a request that is not sent while the daemon hangs."""
        if self.is_open:
            raise TimeoutError("it has not answered since an earlier request timed out")

    def probe(self) -> Future[bool]:
        """Begin to find out whether the daemon responds to a probe within half of the timeout."""
        with self._lock:
            if self._probe and not self._probe.done():
                return self._probe
            is_alive = self._probe = Future[bool]()
            is_alive.set_running_or_notify_cancel()  # One caller must not cancel it for the others.

        def find_out() -> None:
            try:
                ask(self._endpoint, self._timeout / 2)
            except OSError:
                is_alive.set_result(False)
            else:
                is_alive.set_result(True)

        try:
            threading.Thread(target=find_out, name="spillgate single probe", daemon=True).start()
        except RuntimeError:  # The process can start no more threads.
            is_alive.set_result(False)
        return is_alive

    def note(self, error: BaseException, began: float) -> None:
        """Take note of a request that has failed. It shows a hang only if no other request got a response lately."""
        with self._lock:
            if self.is_open or not _is_silence(error, max(began, self.responded_at), self._timeout):
                return
            ended = self._watch = threading.Event()
        arguments = (weakref.ref(self), ended, self._endpoint, self._timeout)
        try:
            threading.Thread(target=_watch, args=arguments, name="spillgate probe", daemon=True).start()
        except RuntimeError:  # The process can start no more threads.
            ended.set()

    def end(self) -> None:
        if self._watch:
            self._watch.set()


def _is_silence(error: BaseException, since: float, timeout: float) -> bool:
    cause = error.__cause__ if isinstance(error, UnsentError) else error
    return isinstance(cause, TimeoutError | socket.gaierror) and time.monotonic() - since >= timeout / 2


def ask(endpoint: Endpoint, timeout: float, path: str = "/healthz") -> int:
    """Send a request that charges nothing on a new connection, and return the status of its response."""
    with closing(Connection(endpoint, timeout)) as connection:
        connection.send(endpoint.request("GET", path), timeout)
        return connection.receive(timeout).status


def _watch(breaker: weakref.ref[CircuitBreaker], ended: threading.Event, endpoint: Endpoint, timeout: float) -> None:
    """Set `ended` once the daemon responds or fails without delay. Stop early if the client is gone."""
    probe_timeout = max(timeout, PROBE_TIMEOUT)
    try:
        while breaker() and not ended.is_set():
            began = time.monotonic()
            try:
                ask(endpoint, probe_timeout)
                return
            except OSError as error:
                if not _is_silence(error, began, timeout):
                    return
    finally:
        ended.set()
