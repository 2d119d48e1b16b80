"""The connections of a client for asyncio, in one event loop."""

import asyncio
import time
from collections import deque
from collections.abc import Coroutine
from contextlib import closing, suppress
from typing import Any, TypeVar, get_args
from weakref import WeakValueDictionary

from .aio_connection import Connection
from .circuit_breaker import CircuitBreaker
from .connection import ClosedError, Timeout, UnsentError
from .endpoint import Endpoint
from .response import Response
from .sharing import LANE_MAX, LATE_TIMEOUT, SHARED_MAX, WAITING_MAX, Idle, Lane, Late, take_batch

T = TypeVar("T")
Queue = deque[tuple[bytes, asyncio.Future[Response]]]
_running: set[asyncio.Task[Any]] = set()
"""The event loop keeps only weak references to its tasks."""


class Pool:
    """Checks are queued. A few tasks send them, each with one write for all that are waiting."""

    def __init__(self, endpoint: Endpoint, timeout: float, breaker: CircuitBreaker) -> None:
        self._endpoint, self._timeout, self._breaker = endpoint, timeout, breaker
        self.idle = Idle[Connection](breaker.note_close)
        self.lanes = {lane: asyncio.Semaphore(LANE_MAX) for lane in get_args(Lane)}
        self.waiting = asyncio.Semaphore(WAITING_MAX)
        self._lanes_of_keys = WeakValueDictionary[str, asyncio.Semaphore]()
        self._queue = Queue()
        self._senders = 0

    def lane_of(self, key: str) -> asyncio.Semaphore:
        return self._lanes_of_keys.setdefault(key, asyncio.Semaphore(LANE_MAX))

    def share(self, request: bytes) -> asyncio.Future[Response]:
        """Send a request that the daemon does not hold."""
        future = asyncio.get_running_loop().create_future()
        self._queue.append((request, future))
        if len(self._queue) == 1 and self._senders < SHARED_MAX:
            self._add_sender()
        return future

    async def alone(self, request: bytes, timeout: Timeout, late: Late | None, is_strict: bool = False) -> Response:
        """Send a request on a connection that carries no other meanwhile. No probe extends a strict timeout."""
        began, connection = time.monotonic(), None
        try:
            connection = await self._connection(timeout)
            connection.send(request)
            response = await connection.receive(timeout, None if is_strict else self._breaker.probe)
        except (Exception, asyncio.CancelledError) as error:
            if connection:
                _abandon(connection, late)
            self._breaker.note(error, began)
            raise
        self._breaker.responded_at = time.monotonic()
        self.idle.put(connection, response)
        return response

    async def _connection(self, timeout: Timeout) -> Connection:
        if self._breaker.is_open:
            await asyncio.sleep(0)  # A caller that repeats its request must not starve the loop.
        try:
            self._breaker.raise_if_open()
            return self.idle.take() or await Connection.open(self._endpoint, self._breaker.connect_timeout(timeout))
        except ClosedError:
            raise
        except OSError as error:
            raise UnsentError from error

    def _add_sender(self) -> None:
        self._senders += 1
        start(self._send_queue()).add_done_callback(self._remove_sender)

    def _remove_sender(self, _: object) -> None:
        self._senders -= 1
        if self._queue:  # The sender was cancelled, or a request came just after its end.
            self._add_sender()

    async def _send_queue(self) -> None:
        while batch := take_batch(self._queue):
            began = time.monotonic()
            try:
                await self._send(batch)
            except asyncio.CancelledError:
                _fail(batch, ConnectionAbortedError("the task that sent the request was cancelled"))
                raise
            except Exception as error:
                self._breaker.note(error, began)
                _fail(batch, error)

    async def _send(self, batch: Queue) -> None:
        """Send requests in one write, and remove those with a response."""
        connection = await self._connection(self._timeout)
        try:
            connection.send(b"".join(request for request, _ in batch))
            while True:
                response = await connection.receive(self._timeout, self._breaker.probe)
                self._breaker.responded_at = time.monotonic()
                if not (future := batch.popleft()[1]).done():
                    future.set_result(response)
                if response.closes or not batch:
                    break
        except BaseException:
            connection.close()
            raise

        self.idle.put(connection, response)
        if batch:
            raise ClosedError


def start(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task that goes on even if nothing else refers to it."""
    task = asyncio.create_task(coroutine, name="spillgate")
    _running.add(task)
    task.add_done_callback(_running.discard)
    return task


def _fail(batch: Queue, error: Exception) -> None:
    for _, future in batch:
        if not future.done():
            future.set_exception(error)


def _abandon(connection: Connection, late: Late | None) -> None:
    """End the wait of a request at the daemon. Pass a response that comes all the same to `late`."""

    async def finish(late: Late) -> None:
        with closing(connection), suppress(OSError):
            late(await connection.receive(LATE_TIMEOUT))

    connection.end_output()
    if late:
        start(finish(late))
    else:
        connection.close()
