"""The life of a lease, for both clients. It is written as generators that yield calls to make and seconds to pause."""

import logging
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any

from .base import Base
from .calls import Call, Reply, body
from .types import Decision, LeaseRequest, Refused, SpillgateError

# in seconds
CONFIRM_WAIT = 0.5
"""How long a node may ask its peers for a free slot."""
PATIENCE = 10
"""How long a request that nobody waits for may take."""
RETRY_PAUSE = 0.25

Steps = Generator[Call | float, Any, None]
log = logging.getLogger("spillgate")


class Holding:
    """A slot under a limit on concurrency, or an estimate under a rate."""

    id: str | None = None
    """None if no daemon answered, and `unavailable` allowed the work."""
    decision: Decision
    is_slot = False
    """Whether the limit is one on concurrency."""

    def __init__(self, client: Base, request: LeaseRequest, on_lost: Callable[[], object] | None) -> None:
        self._base, self._request, self._on_lost = client, request, on_lost
        self._wait = request.get("wait_ms", 0) / 1000 + CONFIRM_WAIT
        self._ttl = self._expires = 0.0
        self._is_used = self._has_ended = self._is_settled = False

    def _in_background(self, steps: Steps) -> None:
        raise NotImplementedError

    def _taking(self) -> Call:
        """Return the request for the lease. It outlasts the caller's wait, so that a late grant can be given back."""
        if self._is_used:
            raise RuntimeError("a lease can be entered only once; call lease() again")
        self._is_used = True
        return Call("POST", "/v1/leases", body(self._request), self._wait + PATIENCE)

    def _without_answer(self, error: SpillgateError | TimeoutError) -> Reply:
        if isinstance(error, TimeoutError):
            error = SpillgateError(f"no answer from spillgate at {self._base.url}: the timeout has passed")
        return Reply(self._base._decide(error, self._request), {})

    def _accept(self, reply: Reply) -> None:
        self.id, self._ttl = reply.content.pop("lease", None), reply.content.pop("expires_in_ms", 0) / 1000
        self.decision, self._expires = reply.content, time.monotonic() + self._ttl
        self.is_slot = 'qu="concurrent-requests"' in reply.headers.get("ratelimit-policy", "")
        if not self.decision["allowed"]:
            raise Refused(self.decision, {name: text for name, text in reply.headers.items() if "ratelimit" in name})

    def _give_back(self, late: Reply) -> None:
        def release() -> Steps:
            yield Call("DELETE", f"/v1/leases/{late.content['lease']}", None, PATIENCE)

        if "lease" in late.content:
            self._in_background(release())

    def _renewing(self, set_lost: Callable[[], None]) -> Steps:
        pause = self._ttl / 3
        while True:
            yield max(min(pause, self._expires - time.monotonic()), 0.0)
            sent = time.monotonic()
            if self._has_ended or sent >= self._expires:
                break
            try:
                yield Call("POST", f"/v1/leases/{self.id}/renew", None, PATIENCE, self._expires - sent)
                self._expires, pause = sent + self._ttl, self._ttl / 3
            except SpillgateError as error:
                if error.status == 410:
                    break
                pause = min(RETRY_PAUSE, self._ttl / 10)
        if not self._has_ended:
            log.warning("a lease of the limit %s is lost", self.decision["limit"])
            set_lost()
            if self._on_lost:
                self._on_lost()

    @property
    def _kept(self) -> int:
        """What the daemon counts for this lease unless it is settled."""
        is_free = self.id is None or self.is_slot or self._request.get("on_expiry") == "refund"
        return 0 if is_free else self.decision["cost"]

    def _settling(self, cost: int) -> Steps:
        if not isinstance(cost, int) or cost < 0:
            raise ValueError(f"the cost is {cost!r}, it must be a whole number")
        if self.is_slot:
            raise ValueError(
                f"the limit {self.decision['limit']} is one on concurrency, its leases have no cost to settle"
            )
        return self._finishing(cost)

    def _finishing(self, cost: int) -> Steps:
        if self._is_settled:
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
        """End the lease with that cost. Without an answer, go on trying in the background until it expires."""
        is_held, self._has_ended = self.id is not None and not self._has_ended, True
        try:
            is_held = is_held and (yield from self._closing(cost, 0))
        except SpillgateError as error:
            if error.unavailable:
                self._in_background(self._retrying(cost))
            raise
        if not is_held:
            yield from self._charging(cost)

    def _retrying(self, cost: int) -> Steps:
        while True:
            yield RETRY_PAUSE
            try:
                was_held = yield from self._closing(cost, PATIENCE)
                break
            except SpillgateError:
                if time.monotonic() >= self._expires:
                    raise
        if not was_held:
            yield from self._charging(cost)

    def _closing(self, cost: int, wait: float) -> Generator[Call, Any, bool]:
        """Return whether the daemon still had the lease."""
        path = f"/v1/leases/{self.id}"
        try:
            yield Call("POST", f"{path}/settle", {"cost": cost}, wait) if cost else Call("DELETE", path, None, wait)
        except SpillgateError as error:
            if error.status == 410:
                return False
            if error.status == 422 and 0 < cost == self._kept:  # a slot whose grant did not say what it is
                return (yield from self._closing(0, wait))
            raise
        return True

    def _charging(self, cost: int) -> Steps:
        """Charge what an ended lease has not counted. That is not safe to repeat, so it has one attempt."""
        if cost > self._kept:
            target = {name: self._request.get(name) for name in ("limit", "key", "plan")}
            yield Call("POST", "/v1/charge", body({**target, "cost": cost - self._kept}))
