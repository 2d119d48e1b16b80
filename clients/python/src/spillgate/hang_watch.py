"""Tells a daemon that hangs from one that lets a request wait."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from .circuit_breaker import CircuitBreaker
from .connection import HOLD_MAX
from .endpoint import Endpoint
from .probe import Prober

QUEUE_PATIENCE = 1
"""The least seconds of silence before a probe for a request in the daemon's queue, and the least timeout of that probe.

A short pause of the daemon must not start all queued work at once.
"""


class HangWatch:
    def __init__(self, endpoint: Endpoint, timeout: float, breaker: CircuitBreaker) -> None:
        self._breaker = breaker
        self._half = max(timeout / 2, 0.001)
        self._patience = max(timeout, QUEUE_PATIENCE)
        self._first, self._later = Prober(endpoint, timeout), Prober(endpoint, self._patience)

    def at_most(self, seconds: float) -> "WatchedTimeout":
        """Return the timeout of a request that may take so long. Like any other, the daemon may hold it."""
        return WatchedTimeout(self._until_hang, seconds + HOLD_MAX if seconds < HOLD_MAX else seconds)

    def _until_hang(self) -> Iterator[float]:
        quiet, prober = self._half, self._first
        while True:
            since = time.monotonic()
            yield quiet

            if self._is_silent(since):
                probe = prober.begin()
                while not probe.done():
                    yield self._half / 2
                if self._is_silent(since):
                    return
            quiet, prober = self._patience, self._later

    def _is_silent(self, since: float) -> bool:
        heard_at = max(self._breaker.responded_at, self._first.heard_at, self._later.heard_at)
        return heard_at < since and not self._breaker.may_be_restarting


@dataclass
class WatchedTimeout:
    """A timeout in pieces, which ends early if they run out. Each wait of a request has all of it."""

    pieces: Callable[[], Iterator[float]]
    seconds: float

    def __iter__(self) -> Iterator[float]:
        left = self.seconds
        for pause in self.pieces():
            yield min(pause, left)
            if (left := left - pause) <= 0:
                return
