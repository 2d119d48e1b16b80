"""Asks the daemon whether it still responds."""

import threading
import time
from concurrent.futures import Future
from contextlib import closing

from .connection import Connection
from .endpoint import Endpoint


class Prober:
    """Sends one probe at a time, for all requests that need one. Its thread serves asyncio too."""

    def __init__(self, endpoint: Endpoint, timeout: float) -> None:
        self._endpoint, self._timeout = endpoint, timeout
        self._probe: Future[bool] | None = None
        self._lock = threading.Lock()
        self.heard_at = 0.0
        """When a probe last ended without a timeout. A connection that fails at once shows no hang."""

    def begin(self) -> Future[bool]:
        """Begin to find out whether the daemon responds in time."""
        with self._lock:
            if self._probe and not self._probe.done():
                return self._probe
            is_alive = self._probe = Future[bool]()
            is_alive.set_running_or_notify_cancel()  # One caller must not cancel it for the others.

        try:
            threading.Thread(target=self._ask, args=[is_alive], name="spillgate single probe", daemon=True).start()
        except RuntimeError as error:  # The process can start no more threads.
            self._end(is_alive, error)
        return is_alive

    def _ask(self, is_alive: Future[bool]) -> None:
        try:
            ask(self._endpoint, self._timeout)
        except OSError as error:
            self._end(is_alive, error)
        else:
            self._end(is_alive, None)

    def _end(self, is_alive: Future[bool], error: Exception | None) -> None:
        if not isinstance(error, TimeoutError):
            self.heard_at = time.monotonic()
        is_alive.set_result(error is None)


def ask(endpoint: Endpoint, timeout: float, path: str = "/healthz") -> int:
    """Send a request that charges nothing on a new connection, and return the status of its response."""
    with closing(Connection(endpoint, timeout)) as connection:
        connection.send(endpoint.request("GET", path), timeout)
        return connection.receive(timeout).status
