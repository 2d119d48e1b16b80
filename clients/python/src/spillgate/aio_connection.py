"""A connection for asyncio."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Self, TypeVar, cast

from .connection import HOLD_MAX, Probe, Timeout, is_ready, timeouts_of_hold
from .endpoint import Address, Endpoint
from .response import Reader, Response

T = TypeVar("T")
SLICES = 5
LOOKUP_TIMEOUT = 1
"""How many seconds the lookup of a name may take at least. Its thread competes with those of the application."""


class Connection(asyncio.Protocol):
    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._reader = Reader()
        self._changed = asyncio.Event()
        self._error: Exception | None = None

    @classmethod
    async def open(cls, endpoint: Endpoint, timeout: Timeout) -> Self:
        *others, last = await _addresses(endpoint, timeout)
        for address in others:
            with suppress(OSError):
                return await within(timeout, cls._open(endpoint, address))
        return await within(timeout, cls._open(endpoint, last))

    @classmethod
    async def _open(cls, endpoint: Endpoint, address: Address) -> Self:
        loop = asyncio.get_running_loop()
        if endpoint.path:
            return (await loop.create_unix_connection(cls, endpoint.path))[1]
        (host, port, *more), name = address[1], endpoint.host if endpoint.tls else None
        host += f"%{more[1]}" if more and more[1] else ""  # A link-local address of IPv6 has a scope.
        return (await loop.create_connection(cls, host, port, ssl=endpoint.tls, server_hostname=name))[1]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._socket = transport.get_extra_info("socket")

    def data_received(self, data: bytes) -> None:
        self._reader.input += data
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._reader.has_ended, self._error = True, exc
        self._changed.set()

    def send(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(data)

    async def receive(self, timeout: Timeout, probe: Probe | None = None) -> Response:
        """Return the next response. With `probe`, the wait goes on while the daemon may be holding the request."""
        try:
            while (response := self._reader.next()) is None:
                self._changed.clear()
                if probe and not isinstance(timeout, Iterable) and timeout < HOLD_MAX:
                    await self._wait_for_held(timeout, probe)
                else:
                    await within(timeout, self._changed.wait())
        except ConnectionResetError as error:
            raise self._error or error from None
        return response

    async def _wait_for_held(self, timeout: float, probe: Probe) -> None:
        """Wait for input. In the middle of each timeout, probe the daemon."""
        probes: list[Future[bool]] = []
        for _ in range(timeouts_of_hold(timeout)):
            with suppress(TimeoutError):
                await within(timeout, self._changed.wait(), lambda: probes.append(probe()))
                return
            if not await within(HOLD_MAX, asyncio.wrap_future(probes[-1])):
                break
        if not self._changed.is_set():
            raise TimeoutError("the timeout has passed")

    def is_spent(self) -> bool:
        """Whether an idle connection was closed by the other end, even if the loop has not seen that yet."""
        return self._transport.is_closing() or bool(self._reader.input) or is_ready(self._socket.fileno(), False, 0)

    def end_output(self) -> None:
        """Tell the daemon that the caller has gone. A transport of TLS has no method that keeps the input open."""
        if not self._transport.is_closing():
            with suppress(OSError), self._socket.dup() as duplicate:
                duplicate.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the connection from any thread. One whose loop is closed is left to the garbage collector."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._transport.abort)


async def within(timeout: Timeout, work: Awaitable[T], midway: Callable[[], None] | None = None) -> T:
    """Wait for the work, or raise a TimeoutError once the loop has had this time to see its end.

    The time passes in slices, and each begins when the loop gets to it. So a blocked loop uses up one slice, however
    long it is blocked. After the last slice, the loop has a few turns to read what has arrived.
    """
    loop = asyncio.get_running_loop()
    pauses = _slices(timeout, midway)
    timer: asyncio.TimerHandle

    def tick() -> None:
        nonlocal timer
        if (pause := next(pauses, None)) is not None:
            timer = loop.call_later(pause, tick)
        else:
            limit.reschedule(0)

    timer = loop.call_later(next(pauses), tick)
    try:
        async with asyncio.timeout(None) as limit:
            return await work
    except TimeoutError:
        raise TimeoutError("the timeout has passed") from None
    finally:
        timer.cancel()


def _slices(timeout: Timeout, midway: Callable[[], None] | None) -> Iterator[float]:
    for number, pause in enumerate(timeout if isinstance(timeout, Iterable) else [timeout / SLICES] * SLICES):
        if midway and number == SLICES // 2:
            midway()
        yield pause
    yield from [0.0] * SLICES


async def _addresses(endpoint: Endpoint, timeout: Timeout) -> list[Address]:
    with suppress(socket.gaierror):
        return endpoint.addresses(socket.AI_NUMERICHOST)
    # The lookup has a thread of its own, because the application may keep those of the loop busy.
    executor = ThreadPoolExecutor(1, "spillgate lookup")
    found = asyncio.get_running_loop().run_in_executor(executor, endpoint.addresses)
    executor.shutdown(wait=False)
    return await within(timeout if isinstance(timeout, Iterable) else max(timeout, LOOKUP_TIMEOUT), found)
