"""The connections of a client for threads."""

import threading
import time
from collections import deque
from concurrent.futures import Future, InvalidStateError
from contextlib import closing, suppress
from typing import get_args
from weakref import WeakValueDictionary

from .circuit_breaker import CircuitBreaker
from .connection import ClosedError, Connection, Timeout, UnsentError
from .endpoint import Endpoint
from .response import Response
from .sharing import LANE_MAX, LATE_TIMEOUT, SHARED_MAX, WAITING_MAX, Idle, Lane, Late, take_batch

Queue = deque[tuple[bytes, Future[Response]]]


class Pool:
    """A few threads at a time send their checks themselves. Further checks are queued.

    One thread sends the queued checks together. It is none of the callers, whom a signal or gevent may interrupt.
    """

    def __init__(self, endpoint: Endpoint, timeout: float, breaker: CircuitBreaker) -> None:
        self._endpoint, self._timeout, self._breaker = endpoint, timeout, breaker
        self.idle = Idle[Connection](breaker.note_close)
        self.lanes = {lane: threading.Semaphore(LANE_MAX) for lane in get_args(Lane)}
        self.waiting = threading.Semaphore(WAITING_MAX)
        self._lanes_of_keys = WeakValueDictionary[str, threading.Semaphore]()
        self._turns = [None] * (SHARED_MAX - 1)
        """One item for each further thread that may send its check itself."""
        self._queue = Queue()
        self._lock = threading.Lock()
        self._has_sender = False

    def lane_of(self, key: str) -> threading.Semaphore:
        return self._lanes_of_keys.setdefault(key, threading.Semaphore(LANE_MAX))

    def share(self, request: bytes) -> Response:
        """Send a request that the daemon does not hold."""
        try:
            self._turns.pop()
        except IndexError:
            pass
        else:
            try:
                return self.alone(request, self._timeout, None)
            finally:
                self._turns.append(None)
        return self._enqueue(request)

    def alone(self, request: bytes, timeout: Timeout, late: Late | None, is_strict: bool = False) -> Response:
        """Send a request on a connection that carries no other meanwhile. No probe extends a strict timeout."""
        began, connection = time.monotonic(), None
        try:
            connection = self._connection(timeout)
            connection.send(request, timeout)
            response = connection.receive(timeout, None if is_strict else self._breaker.probe)
        except BaseException as error:
            if connection:
                _abandon(connection, late)
            self._breaker.note(error, began)
            raise
        self._breaker.responded_at = time.monotonic()
        self.idle.put(connection, response)
        return response

    def _connection(self, timeout: Timeout) -> Connection:
        if self._breaker.is_open:
            time.sleep(0)  # Under gevent, the probe runs only if the callers yield.
        try:
            self._breaker.raise_if_open()
            return self.idle.take() or Connection(self._endpoint, self._breaker.connect_timeout(timeout))
        except ClosedError:
            raise
        except OSError as error:
            raise UnsentError from error

    def _enqueue(self, request: bytes) -> Response:
        future = Future[Response]()
        with self._lock:
            self._queue.append((request, future))
            had_sender, self._has_sender = self._has_sender, True
        try:
            if not had_sender:
                try:
                    threading.Thread(target=self._send_queue, name="spillgate checks", daemon=True).start()
                except RuntimeError:  # The process can start no more threads.
                    self._send_queue()
            return future.result()
        finally:
            future.cancel()

    def _send_queue(self) -> None:
        while True:
            with self._lock:
                batch = take_batch(self._queue)
                if not batch:
                    self._has_sender = False
                    return
            began = time.monotonic()
            try:
                self._send(batch)
            except Exception as error:
                self._breaker.note(error, began)
                for _, future in batch:
                    with suppress(InvalidStateError):
                        future.set_exception(error)

    def _send(self, batch: Queue) -> None:
        """Send requests in one write, and remove those with a response."""
        connection = self._connection(self._timeout)
        try:
            connection.send(b"".join(request for request, _ in batch), self._timeout)
            while True:
                response = connection.receive(self._timeout, self._breaker.probe)
                self._breaker.responded_at = time.monotonic()
                with suppress(InvalidStateError):
                    batch.popleft()[1].set_result(response)
                if response.closes or not batch:
                    break
        except BaseException:
            connection.close()
            raise

        self.idle.put(connection, response)
        if batch:
            raise ClosedError


def _abandon(connection: Connection, late: Late | None) -> None:
    """End the wait of a request at the daemon. Pass a response that comes all the same to `late`."""

    def finish(late: Late) -> None:
        with closing(connection), suppress(OSError):
            late(connection.receive(LATE_TIMEOUT))

    connection.end_output()
    if late:
        threading.Thread(target=finish, args=[late], name="spillgate lease", daemon=True).start()
    else:
        connection.close()
