"""Leases for threads."""

import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Self

from .calls import Call
from .holding import Holding
from .retries import Steps
from .types import LeaseRequest, SpillgateError

if TYPE_CHECKING:
    from .client import Client


class Lease(Holding):
    """A lease for the length of a `with` block. A thread renews it.

    The end of the block frees a slot. It keeps an estimate as used, unless `on_expiry` is `refund`.
    """

    def __init__(self, client: "Client", request: LeaseRequest, on_lost: Callable[[], object] | None) -> None:
        self._client = client
        self._left = threading.Event()
        self.lost = threading.Event()
        """Set if the lease was ended elsewhere or could not be renewed in time. Others may have its tokens then."""
        super().__init__(client, request, self.lost, on_lost)

    def __enter__(self) -> Self:
        try:
            self._accept(self._client._call(self._taking()))
        except SpillgateError as error:
            self._do_without(error)
        if self.id is not None:
            arguments = (self._renewing(), self._left.wait)
            threading.Thread(target=self._run, args=arguments, name="spillgate lease", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_inherited:
            return
        try:
            self._run(self._ending())
        finally:
            self._left.set()

    def settle(self, cost: int) -> None:
        """Under a rate: replace the estimate by the real cost. Only the first `settle` or `release` counts.

        If the lease has already expired or ended, what the cost exceeds the estimate by is charged.
        """
        self._run(self._settling(cost))

    def release(self) -> None:
        """Give all tokens back now: the slot, or the whole estimate."""
        self._run(self._finishing(0))

    def _run(self, steps: Steps, pause: Callable[[float], object] = time.sleep) -> None:
        with closing(steps), suppress(StopIteration):
            step = next(steps)
            while True:
                try:
                    result = self._client._content(step) if isinstance(step, Call) else pause(step)
                except SpillgateError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
