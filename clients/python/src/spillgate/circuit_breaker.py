"""Remembers that the daemon hangs, so that later requests don't wait for it."""

import math
import socket
import threading
import time
import weakref
from concurrent.futures import Future

from .connection import Timeout, UnsentError
from .endpoint import Endpoint
from .probe import Prober, ask

PROBE_TIMEOUT = 1
"""After how many seconds a probe is repeated on a new connection, because another daemon may have the address."""
RESTART_TIME = 1
"""For how many seconds silence shows no hang, after a node has closed a connection.

While systemd restarts the node, new connections wait in its listening socket.
"""


class CircuitBreaker:
    """While the daemon hangs, a thread probes it. The thread serves asyncio too, whose loop may not be running."""

    def __init__(self, endpoint: Endpoint, timeout: float) -> None:
        self._endpoint, self._timeout = endpoint, timeout
        self._watch: threading.Event | None = None
        """The event that ends the probing of a daemon that hangs."""
        self._prober = Prober(endpoint, timeout / 2)
        self._closed_at = -math.inf
        self._lock = threading.Lock()
        self.responded_at = 0.0
        """When the last response was read."""

    @property
    def is_open(self) -> bool:
        return self._watch is not None and not self._watch.is_set()

    @property
    def may_be_restarting(self) -> bool:
        return time.monotonic() - self._closed_at < RESTART_TIME

    def note_close(self) -> None:
        """Take note that the node has closed a connection."""
        self._closed_at = time.monotonic()

    def probe(self) -> Future[bool]:
        """Begin to find out whether the daemon responds within half of the timeout, or may be restarting."""
        if not self.may_be_restarting:
            return self._prober.begin()

        is_alive = Future[bool]()
        is_alive.set_result(True)
        return is_alive

    def connect_timeout(self, timeout: Timeout) -> Timeout:
        """Return the timeout for a new connection. A handshake of TLS waits for the next process too."""
        return max(timeout, RESTART_TIME) if isinstance(timeout, int | float) and self.may_be_restarting else timeout

    def raise_if_open(self) -> None:
        """Raise the error of a request that is not sent while the daemon hangs."""
        if self.is_open:
            raise TimeoutError("it has not answered since an earlier request timed out")

    def note(self, error: BaseException, began: float) -> None:
        """Take note of a request that has failed. It shows a hang only if no other request got a response lately."""
        if isinstance(error, ConnectionResetError | BrokenPipeError):
            self.note_close()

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
