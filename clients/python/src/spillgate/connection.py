"""A connection for threads."""

import math
import os
import select
import socket
import ssl
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

from .endpoint import Address, Endpoint
from .response import Reader, Response

T = TypeVar("T")
READ_BYTES = 64 << 10
HOLD_MAX = 1
"""How many seconds a daemon that responds to probes may hold a request. A node does that while it asks its peers."""
Probe = Callable[[], Future[bool]]
"""Begins to find out whether the daemon responds to another request."""
Timeout = float | Iterable[float]
"""Seconds, or the pauses of a wait that looks for a hang by itself."""


class UnsentError(OSError):
    """No byte of the request has left the process. The error's cause says why."""

    def __repr__(self) -> str:
        return repr(self.__cause__)


class ClosedError(OSError):
    """The node has closed the connection that the request was meant for, and has not handled the request."""


class Connection:
    """Each wait for the daemon has the whole timeout, and ends with a look at the socket.

    So the time that other threads or greenlets take is never held against the daemon. The timeouts of sockets don't
    promise that under TLS or gevent.
    """

    def __init__(self, endpoint: Endpoint, timeout: Timeout) -> None:
        self._reader = Reader()
        self._probe: Probe | None = None
        *others, last = endpoint.addresses()
        for address in others:
            with suppress(OSError):
                self._open(endpoint, address, timeout)
                return
        self._open(endpoint, last, timeout)

    def send(self, data: bytes, timeout: Timeout) -> None:
        while data:
            data = data[self._attempt(timeout, True, self._socket.send, data) :]
            if data:
                self._wait(True, timeout)

    def receive(self, timeout: Timeout, probe: Probe | None = None) -> Response:
        """Return the next response. With `probe`, the wait goes on while the daemon may be holding the request."""
        reader, self._probe = self._reader, probe
        while (response := reader.next()) is None:
            # TLS keeps no input of its own, because a read has room for a whole record.
            self._wait(False, timeout)
            data = self._attempt(timeout, False, self._socket.recv, READ_BYTES)
            reader.input += data
            reader.has_ended = not data
        return response

    def is_spent(self) -> bool:
        """Whether an idle connection was closed by the other end, or has input that no request has asked for."""
        return bool(self._reader.input) or is_ready(self._socket.fileno(), False, 0)

    def end_output(self) -> None:
        """Tell the daemon that the caller has gone, even if a forked process has the socket too."""
        with suppress(OSError):
            # The method of an `SSLSocket` would also end the decryption of the input.
            socket.socket.shutdown(self._socket, socket.SHUT_WR)

    def close(self) -> None:
        self._socket.close()

    def _open(self, endpoint: Endpoint, address: Address, timeout: Timeout) -> None:
        self._socket = socket.socket(address[0])
        try:
            self._socket.setblocking(False)
            if not endpoint.path:
                self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with suppress(BlockingIOError):
                self._socket.connect(address[1])
            self._wait(True, timeout)
            if code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))
            if endpoint.tls:
                self._socket = endpoint.tls.wrap_socket(
                    self._socket, server_hostname=endpoint.host, do_handshake_on_connect=False
                )
                self._attempt(timeout, False, self._socket.do_handshake)
        except BaseException:
            self.close()
            raise

    def _attempt(self, timeout: Timeout, writes: bool, operation: Callable[..., T], *arguments: Any) -> T:
        while True:
            try:
                return operation(*arguments)
            except BlockingIOError:
                needs_room = writes
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                needs_room = isinstance(error, ssl.SSLWantWriteError)
            self._wait(needs_room, timeout)

    def _wait(self, writes: bool, timeout: Timeout) -> None:
        descriptor = self._socket.fileno()
        if isinstance(timeout, Iterable):
            is_done = any(is_ready(descriptor, writes, pause) for pause in timeout)
        elif self._probe and not writes and timeout < HOLD_MAX:
            is_done = _wait_for_response(descriptor, timeout, self._probe)
        else:
            is_done = is_ready(descriptor, writes, timeout)
        if not (is_done or is_ready(descriptor, writes, 0)):
            raise TimeoutError("the timeout has passed")


def timeouts_of_hold(timeout: float) -> int:
    """Return how many timeouts may pass while the daemon holds a request."""
    return math.ceil(HOLD_MAX / max(timeout, 0.001))


def _wait_for_response(descriptor: int, timeout: float, probe: Probe) -> bool:
    """Wait until a socket can be read. After half of each timeout, probe the daemon."""
    if is_ready(descriptor, False, timeout / 2):
        return True
    with suppress(TimeoutError):
        for _ in range(timeouts_of_hold(timeout)):
            is_alive = probe()
            if is_ready(descriptor, False, timeout / 2):
                return True
            if not is_alive.result(HOLD_MAX):
                break
            if is_ready(descriptor, False, timeout / 2):
                return True
    return False


def is_ready(descriptor: int, writes: bool, timeout: float) -> bool:
    """Wait until a socket can be written or read, or has failed."""
    if not hasattr(select, "poll"):  # Windows and eventlet lack it.
        one = [descriptor]
        return any(select.select([] if writes else one, one if writes else [], one, timeout))
    poll = select.poll()
    poll.register(descriptor, select.POLLOUT if writes else select.POLLIN)
    return bool(poll.poll(min(max(timeout, 0) * 1000, 2**31 - 1)))
