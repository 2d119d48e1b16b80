"""The life of a lease, for both clients. It is written as generators that yield calls to make and seconds to pause."""

import os
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any, Protocol
from urllib.parse import quote

from . import headers
from .base import Base
from .calls import Call, body, wait_ms_of
from .outage import log
from .policy import is_on_concurrency
from .response import Response
from .retries import Retry, Steps
from .settlement import Settlement
from .sharing import Lane
from .types import Decision, LeaseRequest, Refused, SpillgateError

# in seconds
CONFIRM_WAIT = 0.5
"""How long a node may ask its peers for a free slot."""
BACKGROUND_TIMEOUT = 10
"""How long a request that nobody waits for may take."""
RETRY_PAUSE = 0.25


class Event(Protocol):
    def set(self) -> None: ...
    def is_set(self) -> bool: ...


class Holding:
    """A slot under a limit on concurrency, or an estimate under a rate."""

    id: str | None = None
    """None if no daemon responded, and the work was allowed without one."""
    decision: Decision
    is_slot = False
    """Whether the limit is one on concurrency."""

    def __init__(self, client: Base, request: LeaseRequest, lost: Event, on_lost: Callable[[], object] | None) -> None:
        self._base, self._request, self._lost, self._on_lost = client, request, lost, on_lost
        self._ttl = self._asked = self._expires = 0.0
        self._process: int | None = None
        self._has_ended = self._is_settled = False
        self._node: int | None = None
        """The node that has granted the lease. Without a cluster, no other knows it."""
        self._may_be_booked = False
        """Whether one of several nodes may have booked an attempt to end the lease, without a response."""

    @property
    def _is_inherited(self) -> bool:
        """Whether this process was forked within the block. The lease then stays that of the parent."""
        return self._process not in (None, os.getpid())

    def _taking(self) -> Call:
        if self._process is not None:
            raise RuntimeError("a lease can be entered only once; call lease() again")
        self._process, self._asked = os.getpid(), time.monotonic()
        wait = wait_ms_of(self._request) / 1000
        lane: Lane | None = None if wait else "taking"
        content = body(self._request)
        idempotency_key = content.pop("idempotency_key", None)
        late = self._give_back if idempotency_key is None else None  # otherwise a retry gets that lease
        self._take = Call(
            "POST", "/v1/leases", content, wait + CONFIRM_WAIT, late=late, lane=lane, idempotency_key=idempotency_key
        )
        return self._take

    def _accept(self, response: Response) -> None:
        content = self._base._read(self._take, response)
        self.id, self._ttl = content.pop("lease", None), content.pop("expires_in_ms", 0) / 1000
        self.decision, self._expires = content, time.monotonic() + self._ttl
        self._node = response.node
        self.is_slot = is_on_concurrency(response.head)
        if not self.decision["allowed"]:
            raise Refused(self.decision, headers.of_response(response.head))

    def _do_without(self, error: SpillgateError) -> None:
        self._base._outage.record(error)
        self.decision = self._base._decide_lease(error, self._request)
        if not self.decision["allowed"]:
            raise Refused(self.decision)

    def _give_back(self, late: Response) -> None:
        """Release a lease that was granted after its caller had gone."""
        with suppress(SpillgateError):
            content = self._base._read(self._take, late)
            if lease := content.get("lease"):
                expires = time.monotonic() + content.get("expires_in_ms", 0) / 1000
                kept = self._kept_of(content.get("cost", 0), is_on_concurrency(late.head))
                self._retry(lease, Settlement(self._request, 0, kept), expires)

    def _renewing(self) -> Steps:
        # The lease may be as old as its request, because the application may have read the grant late.
        due = self._asked + self._ttl / 3
        path = f"{_path(self.id)}/renew"
        # A node that hangs must leave time for the next.
        wait = min(BACKGROUND_TIMEOUT, self._ttl / 4) if len(self._base._nodes) > 1 else BACKGROUND_TIMEOUT
        while True:
            yield max(min(due, self._expires) - time.monotonic(), 0.0)
            sent = time.monotonic()
            if self._has_ended or self._is_inherited or sent >= self._expires:
                break
            try:
                yield Call("POST", path, None, wait, self._expires - sent, lane="keeping", node=self._node)
                self._expires, due = sent + self._ttl, sent + self._ttl / 3
            except SpillgateError as error:
                if error.status == 410:
                    break
                due = time.monotonic() + min(RETRY_PAUSE, self._ttl / 10)
        if not (self._has_ended or self._is_inherited):
            self._lose()

    def _lose(self) -> None:
        if self._lost.is_set():
            return
        self._lost.set()
        log.warning("a lease of the limit %s is lost", self.decision["limit"])
        if self._on_lost:
            try:
                self._on_lost()
            except Exception:
                log.exception("on_lost has failed")

    @property
    def _kept(self) -> int:
        """What the daemon counts for this lease unless it is settled."""
        return 0 if self.id is None else self._kept_of(self.decision["cost"], self.is_slot)

    def _kept_of(self, estimate: int, is_slot: bool) -> int:
        return 0 if is_slot or self._request.get("on_expiry") == "refund" else estimate

    def _settling(self, cost: int) -> Steps:
        if not isinstance(cost, int) or cost < 0:
            raise ValueError(f"the cost is {cost!r}, it must be a whole number")
        if self.is_slot:
            raise ValueError(
                f"the limit {self.decision['limit']} is one on concurrency, its leases have no cost to settle"
            )
        return self._finishing(cost)

    def _finishing(self, cost: int) -> Steps:
        if self._is_settled or self._is_inherited:
            return
        self._is_settled = True
        try:
            yield from self._reporting(cost)
        except SpillgateError as error:
            if not error.unavailable or self._base._unavailable == "error":
                raise

    def _ending(self) -> Steps:
        if not self._has_ended:
            with suppress(SpillgateError):
                yield from self._reporting(self._kept)

    def _reporting(self, cost: int) -> Steps:
        """End the lease with that cost. Without a response, go on trying in the background until it expires."""
        settlement = Settlement(self._request, cost, self._kept)
        lease, self._has_ended = None if self._has_ended else self.id, True
        if lease:
            try:
                if (yield from self._closing(lease, cost, 0)):
                    return
            except GeneratorExit:  # The caller is interrupted, or its event loop ends.
                self._retry(lease, settlement, self._expires)
                raise
            except SpillgateError as error:
                if not error.unavailable:
                    settlement.give_up(error)
                    raise
                self._retry(lease, settlement, self._expires)
                if time.monotonic() >= self._expires:
                    self._lose()
                raise
            self._lose()

        try:
            yield from self._charging(settlement)
        except (SpillgateError, GeneratorExit) as error:
            settlement.give_up(str(error) or "the call was interrupted")
            raise

    def _retry(self, lease: str, settlement: Settlement, expires: float) -> None:
        steps = self._retrying(lease, settlement, expires)
        self._base._retries.add(Retry(steps, self._base._send_retry, settlement))

    def _retrying(self, lease: str, settlement: Settlement, expires: float) -> Steps:
        # A node that hangs must leave time for the next.
        wait = CONFIRM_WAIT if len(self._base._nodes) > 1 else BACKGROUND_TIMEOUT
        while True:
            try:
                was_held = yield from self._closing(lease, settlement.cost, wait)
                break
            except SpillgateError:
                if time.monotonic() >= expires:
                    raise
            yield RETRY_PAUSE

        if was_held or settlement.cost == settlement.kept:
            return
        if self._may_be_booked:
            settlement.give_up("the node of the lease has not responded, and no other knows it")
        else:
            yield from self._charging(settlement)

    def _closing(self, lease: str, cost: int, wait: float) -> Generator[Call, Any, bool]:
        """Return whether the daemon still had the lease."""
        method, path, content = ("POST", "/settle", {"cost": cost}) if cost else ("DELETE", "", None)
        try:
            yield Call(method, _path(lease) + path, content, wait, lane="keeping", node=self._node)
        except SpillgateError as error:
            if error.status == 410:
                return False
            if error.status == 422 and 0 < cost == self._kept:  # a slot whose grant did not say what it is
                return (yield from self._closing(lease, 0, wait))
            self._may_be_booked |= error._may_be_taken and len(self._base._nodes) > 1
            raise
        return True

    def _charging(self, settlement: Settlement) -> Steps:
        """Charge what an ended lease has not counted. That is not safe to repeat, so it has one attempt."""
        rest = settlement.cost - settlement.kept
        if rest < 0:
            settlement.give_up("the lease has ended")
        elif rest > 0:
            target = {name: self._request.get(name) for name in ("limit", "key", "plan")}
            yield Call("POST", "/v1/charge", body({**target, "cost": rest}))


def _path(lease: object) -> str:
    return f"/v1/leases/{quote(str(lease), safe='')}"
