"""Leases for asyncio."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Self, TypeVar

from .calls import Call, Reply
from .holding import Holding, Steps, log
from .types import LeaseRequest, SpillgateError

if TYPE_CHECKING:
    from .aio import AsyncClient

T = TypeVar("T")
_running: set[asyncio.Task[Any]] = set()
"""The event loop keeps only weak references to its tasks."""


class AsyncLease(Holding):
    """A lease for the length of an `async with` block. A task renews it.

    The end of the block frees a slot. It keeps an estimate as used, unless `on_expiry` is `refund`. Each request has a
    task of its own, so that it is completed even if the caller is cancelled.
    """

    def __init__(self, client: "AsyncClient", request: LeaseRequest, on_lost: Callable[[], object] | None) -> None:
        super().__init__(client, request, on_lost)
        self._client = client
        self._renewal: asyncio.Task[None] | None = None
        self._reports: list[asyncio.Task[None]] = []
        self.lost = asyncio.Event()
        """Set if the lease was ended elsewhere or could not be renewed in time. Others may have its tokens then."""

    async def __aenter__(self) -> Self:
        sent = _start(self._client._call(self._taking()))
        try:
            async with asyncio.timeout(self._client._timeout + self._wait):
                reply = await asyncio.shield(sent)
        except BaseException as error:
            sent.add_done_callback(self._abandon)
            if not isinstance(error, SpillgateError | TimeoutError):
                raise
            reply = self._without_answer(error)
        self._accept(reply)
        if self.id is not None:
            self._renewal = _start(self._run(self._renewing(self.lost.set)))
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._renewal:
            self._renewal.cancel()
        self._reports.append(_start(self._run(self._ending())))
        await asyncio.wait(self._reports)

    async def settle(self, cost: int) -> None:
        """Under a rate: replace the estimate by the real cost. Only the first `settle` or `release` counts.

        If the lease has already expired or ended, what the cost exceeds the estimate by is charged.
        """
        await self._report(self._settling(cost))

    async def release(self) -> None:
        """Give all tokens back now: the slot, or the whole estimate."""
        await self._report(self._finishing(0))

    async def _report(self, steps: Steps) -> None:
        self._reports.append(_start(self._run(steps)))
        await asyncio.shield(self._reports[-1])

    def _abandon(self, sent: asyncio.Task[Reply]) -> None:
        if not sent.cancelled() and not sent.exception():
            self._give_back(sent.result())

    def _in_background(self, steps: Steps) -> None:
        async def run() -> None:
            try:
                await self._run(steps)
            except SpillgateError as error:
                log.warning("a lease was not ended: %s", error)

        _start(run())

    async def _run(self, steps: Steps) -> None:
        with suppress(StopIteration):
            step = next(steps)
            while True:
                try:
                    result = await (self._client._call(step) if isinstance(step, Call) else asyncio.sleep(step))
                except SpillgateError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)


def _start(coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    task = asyncio.create_task(coroutine, name="spillgate lease")
    _running.add(task)
    task.add_done_callback(_running.discard)
    return task
