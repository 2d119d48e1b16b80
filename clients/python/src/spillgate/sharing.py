"""How both clients share connections between requests."""

import asyncio
import concurrent.futures
import time
from collections import deque
from collections.abc import Callable
from typing import Generic, Literal, Protocol, TypeVar

from .connection import ClosedError
from .response import Response

SHARED_MAX = 4
"""How many connections carry checks at once. The daemon decides the requests of one connection in turn."""
BATCH_BYTES_MAX = 16 << 10
"""The most bytes in one write. They fit in the buffers of a socket, so the write ends before anything is read."""
Lane = Literal["taking", "keeping"]
"""Requests for leases, and those that renew or end one. A node may ask its peers first, so they share no connection."""
LANE_MAX = 32
"""How many requests of one lane are under way at once. Without a bound, a burst would use up the file descriptors."""
WAITING_MAX = 128
"""How many checks wait for peers at once. Each key is a lane, so that its burst leaves room for the others."""

IDLE_MAX = 2 * LANE_MAX
IDLE_SECONDS_MAX = 30
"""An older connection is not used, because a firewall may have dropped it silently."""
LATE_TIMEOUT = 10
"""How many seconds the client still waits for a response whose caller has gone."""

Late = Callable[[Response], None]
"""Takes the response to a request whose caller has gone."""


class Reusable(Protocol):
    def is_spent(self) -> bool: ...
    def close(self) -> None: ...


C = TypeVar("C", bound=Reusable)
F = TypeVar("F", asyncio.Future[Response], concurrent.futures.Future[Response])


class Idle(Generic[C]):
    """The connections that are not in use. Threads can share them."""

    def __init__(self, on_close: Callable[[], None]) -> None:
        """`on_close` hears that the node has closed a connection."""
        self._on_close = on_close
        self._connections: list[tuple[C, float]] = []

    def take(self) -> C | None:
        """Return a connection that is still open. A request that was written to a closed one can't be repeated.

        Raise a ClosedError if the node has closed the latest one, because it may be restarting.
        """
        while found := self._pop():
            connection, since = found
            if connection.is_spent():
                connection.close()
                self._note_close()
                raise ClosedError
            if time.monotonic() - since < IDLE_SECONDS_MAX:
                return connection
            connection.close()
        return None

    def put(self, connection: C, last: Response) -> None:
        if last.closes:
            self._note_close()
        if last.closes or len(self._connections) >= IDLE_MAX:
            connection.close()
        else:
            self._connections.append((connection, time.monotonic()))

    def close(self) -> None:
        while found := self._pop():
            found[0].close()

    def _note_close(self) -> None:
        """The node may close the others at any moment, and a request that crosses that is lost."""
        self._on_close()
        self.close()

    def _pop(self) -> tuple[C, float] | None:
        try:
            return self._connections.pop()
        except IndexError:
            return None


def take_batch(queue: deque[tuple[bytes, F]]) -> deque[tuple[bytes, F]]:
    """Remove the requests for one write from the queue. Those whose callers have gone are dropped."""
    batch, size = deque[tuple[bytes, F]](), 0
    while queue and (not batch or size + len(queue[0][0]) <= BATCH_BYTES_MAX):
        request, future = queue.popleft()
        if not future.cancelled():
            batch.append((request, future))
            size += len(request)
    return batch
