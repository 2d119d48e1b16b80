"""Leases for asyncio."""

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Self

from .aio_pool import start
from .calls import Call
from .holding import Holding
from .retries import Steps
from .types import LeaseRequest, SpillgateError

if TYPE_CHECKING:
    from .aio import AsyncClient


class AsyncLease(Holding):
    """A lease for the length of an `async with` block. A task renews it.

    The end of the block frees a slot. It keeps an estimate as used, unless `on_expiry` is `refund`. A request that ends
    the lease has a task of its own, so that it is completed even if the caller is cancelled.
    """

    def __init__(self, client: "AsyncClient", request: LeaseRequest, on_lost: Callable[[], object] | None) -> None:
        self._client = client
        self._renewal: asyncio.Task[None] | None = None
        self._reports: list[asyncio.Task[None]] = []
        self.lost = asyncio.Event()
        """Set if the lease was ended elsewhere or could not be renewed in time. Others may have its tokens then."""
        super().__init__(client, request, self.lost, on_lost)

    async def __aenter__(self) -> Self:
        try:
            self._accept(await self._client._call(self._taking()))
        except SpillgateError as error:
            self._do_without(error)
        if self.id is not None:
            self._renewal = start(self._run(self._renewing()))
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._is_inherited:
            return
        if self._renewal:
            self._renewal.cancel()
        self._reports.append(start(self._run(self._ending())))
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
        if self._is_inherited:
            return
        self._reports.append(start(self._run(steps)))
        await asyncio.shield(self._reports[-1])

    async def _run(self, steps: Steps) -> None:
        with closing(steps), suppress(StopIteration):
            step = next(steps)
            while True:
                try:
                    result = await (self._client._content(step) if isinstance(step, Call) else asyncio.sleep(step))
                except SpillgateError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
