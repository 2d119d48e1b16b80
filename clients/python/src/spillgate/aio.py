"""The client for asyncio."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import nullcontext
from functools import partial
from typing import Any, Literal, Unpack

from . import calls, cut_short
from .aio_lease import AsyncLease
from .aio_pool import Pool
from .base import Base
from .calls import Call, batch, body
from .failover import Failover
from .nodes import Node
from .response import Response
from .types import (
    Ban,
    Check,
    Checked,
    Counted,
    Customer,
    CustomerChanges,
    CustomerSet,
    Decision,
    Decisions,
    Key,
    KeySet,
    KeySettings,
    KeysSet,
    LeaseOptions,
    NewKeySettings,
    NewUsage,
    Refund,
    Rule,
    SettingChanges,
    Settings,
    SpillgateError,
    Usage,
    UsageQuery,
    UsageRaised,
    UsageRow,
)


class AsyncClient(Base):
    """A client with persistent connections. Tasks can share it, also those of several event loops."""

    async def check(
        self,
        limit: str | Rule,
        key: Key,
        *,
        cost: int = 1,
        wait_ms: int = 0,
        priority: str = "normal",
        plan: str | None = None,
        idempotency_key: str | None = None,
    ) -> Checked:
        """Check whether a request is allowed, and take its tokens if it is. A cost of 0 only shows the state.

        An allowed check counts once in calls with the same `idempotency_key`, at whichever nodes they arrive.
        """
        check: Check = {
            "limit": limit,
            "key": key,
            "cost": cost,
            "wait_ms": wait_ms,
            "priority": priority,
            "plan": plan,
        }
        content = body(check) if idempotency_key is None else calls.once(body(check), idempotency_key)
        try:
            decision: Checked = await self._post("/v1/check", content, calls.wait_ms_of(check))
        except SpillgateError as error:
            return self._decide(error, check, idempotency_key)
        return decision

    async def checks(
        self, checks: list[Check], mode: Literal["each", "all"] = "each", *, idempotency_key: str | None = None
    ) -> Decisions:
        """Send several checks in one request. With mode `all`, either all are granted or none."""
        wait_ms = max(map(calls.wait_ms_of, checks), default=0)
        try:
            decisions: Decisions = await self._post("/v1/checks", batch(checks, mode, idempotency_key), wait_ms)
        except SpillgateError as error:
            return self._decide_all(error, checks, mode, idempotency_key)
        return decisions

    async def count(self, limit: str | Rule, key: Key, cost: int = 1, *, plan: str | None = None) -> Counted:
        """Check a request, and count its cost even if it is denied. A cost of 0 only reads the count."""
        check: Check = {"limit": limit, "key": key, "cost": cost, "plan": plan}
        try:
            counted: Counted = await self._post("/v1/count", body(check))
        except SpillgateError as error:
            return self._decide_count(error, check)
        return counted

    async def charge(
        self, limit: str | Rule, key: Key, cost: int, *, plan: str | None = None, idempotency_key: str | None = None
    ) -> Decision:
        """Take a cost that is known only after the request. Take all of it, even below zero.

        Calls with the same `idempotency_key` count once, at whichever nodes they arrive.
        """
        content = body({"limit": limit, "key": key, "cost": cost, "plan": plan})
        decision: Decision = await self._post("/v1/charge", content, idempotency_key=idempotency_key)
        return decision

    async def refund(
        self, limit: str | Rule, key: Key, cost: int = 1, *, plan: str | None = None, idempotency_key: str | None = None
    ) -> Refund:
        """Give tokens back. Calls with the same `idempotency_key` count once."""
        content = body({"limit": limit, "key": key, "cost": cost, "plan": plan})
        refund: Refund = await self._post("/v1/refund", content, idempotency_key=idempotency_key)
        return refund

    async def reset(self, limit: str | Rule, key: Key) -> Refund:
        """Give a key its whole capacity back, and lift its ban."""
        refund: Refund = await self._post("/v1/reset", body({"limit": limit, "key": key}))
        return refund

    async def usage(self, limit: str, key: Key) -> Usage:
        """Return what a key has used of a configured limit, with its plan, its next reset and its ban."""
        usage: Usage = await self._content(calls.usage(limit, key))
        return usage

    def list_usage(
        self, limit: str, *, allow_incomplete: bool = False, **query: Unpack[UsageQuery]
    ) -> AsyncIterator[UsageRow]:
        """Iterate over the usage of all keys under a metered limit.

        Fail if some is missing, or if that of ended periods is not final within 5 s, unless that is allowed.
        """
        return self._list("usage", partial(calls.list_usage, limit, query), allow_incomplete)

    async def usage_periods(self, limit: str, key: Key) -> list[UsageRow]:
        """Return the periods of one key under a metered limit, the newest first."""
        periods: dict[str, list[UsageRow]] = await self._content(calls.usage_periods(limit, key))
        return periods["usage"]

    async def raise_usage(self, limit: str, key: Key, used: int, *, plan: str | None = None) -> UsageRow:
        """Raise the usage of a key's running period to at least `used`. This is safe to repeat."""
        row: UsageRow = await self._content(calls.raise_usage(limit, key, used, plan))
        return row

    async def raise_usages(self, limit: str, usage: Iterable[NewUsage | UsageRow]) -> UsageRaised:
        """Raise the usage of the running period for up to 10,000 keys. Rows of ended periods are left out."""
        result: UsageRaised = await self._content(calls.raise_usages(limit, usage))
        return result

    async def set_extra(self, limit: str, key: Key, tokens: int, *, plan: str | None = None) -> UsageRow:
        """Give a key more tokens until its running period ends, in place of an earlier top-up."""
        row: UsageRow = await self._content(calls.set_extra(limit, key, tokens, plan))
        return row

    async def get_customer(self, key: Key) -> Customer:
        """Return a customer's plan, and what it has left under each limit that has plans."""
        customer: Customer = await self._content(calls.customer("GET", key))
        return customer

    async def update_customer(self, key: Key, **changes: Unpack[CustomerChanges]) -> CustomerSet:
        """Change a customer under all limits that have plans, or none. Each call with `starts="now"` ends a period."""
        customer: CustomerSet = await self._content(calls.customer("PATCH", key, changes))
        return customer

    async def set_key(self, limit: str, key: Key, **settings: Unpack[Settings]) -> KeySet:
        """Replace the settings of a key on all nodes."""
        result: KeySet = await self._content(calls.settings("PUT", limit, key, settings))
        return result

    async def update_key(self, limit: str, key: Key, **changes: Unpack[SettingChanges]) -> KeySet:
        """Change some settings of a key on all nodes, and keep the others. None removes a setting."""
        result: KeySet = await self._content(calls.settings("PATCH", limit, key, changes))
        return result

    async def set_keys(
        self, limit: str, keys: Iterable[KeySettings | NewKeySettings], *, dry_run: bool = False
    ) -> KeysSet:
        """Replace the settings of up to 10,000 keys, all or none. A dry run only checks them."""
        result: KeysSet = await self._content(calls.set_keys(limit, keys, dry_run))
        return result

    async def get_key(self, limit: str, key: Key) -> KeySettings | None:
        """Return the settings of a key, or None if it has none."""
        try:
            settings: KeySettings = await self._content(calls.settings("GET", limit, key))
        except SpillgateError as error:
            if error.problem == "no-settings":
                return None
            raise
        return settings

    async def delete_key(self, limit: str, key: Key) -> None:
        """Remove the settings of a key. What it has used stays used."""
        await self._content(calls.settings("DELETE", limit, key))

    def list_keys(self, limit: str) -> AsyncIterator[KeySettings]:
        """Iterate over all keys of a limit that have settings, in order."""
        return self._list("keys", partial(calls.list_keys, limit))

    async def ban(self, limit: str | Rule, key: Key, duration: str) -> Ban:
        """Ban a key on all nodes for a time like `15m`, in place of any earlier ban."""
        ban: Ban = await self._content(calls.ban(limit, key, duration))
        if self._local:
            self._local.ban({"limit": limit, "key": key}, ban["ends_in_ms"])
        return ban

    async def unban(self, limit: str | Rule, key: Key) -> None:
        """Lift the ban of a key, and keep its count."""
        if self._local:
            self._local.forget({"limit": limit, "key": key})
        await self._content(calls.unban(limit, key))

    def list_bans(self, limit: str = "") -> AsyncIterator[Ban]:
        """Iterate over the bans of the limit with that name, or of all limits."""
        return self._list("bans", partial(calls.list_bans, limit))

    def lease(
        self,
        limit: str | Rule,
        key: Key,
        *,
        on_lost: Callable[[], object] | None = None,
        **options: Unpack[LeaseOptions],
    ) -> AsyncLease:
        """Hold a lease for the length of an `async with` block. Entering it raises `Refused` if there is none."""
        return AsyncLease(self, {**options, "limit": limit, "key": key}, on_lost)

    def _close_connections(self) -> None:
        for pools in self._pools.copy().values():
            for pool in pools:
                pool.idle.close()

    async def _list(
        self, field: str, page_after: Callable[[str], Call], allow_incomplete: bool = False
    ) -> AsyncIterator[Any]:
        after = ""
        while after is not None:
            first_asked = time.monotonic()
            page = await self._content(page_after(after))
            while not (allow_incomplete or calls.is_whole(page, first_asked)):
                await asyncio.sleep(calls.ASK_EVERY)
                page = await self._content(page_after(after))

            for item in page[field]:
                yield item
            after = page["next"]

    async def _post(
        self, path: str, content: dict[str, Any], wait_ms: int = 0, idempotency_key: str | None = None
    ) -> Any:
        call = Call("POST", path, content, wait_ms / 1000, idempotency_key=idempotency_key)
        try:
            return self._read(call, await self._call(call))
        except SpillgateError as error:
            self._record(call, error)
            raise

    async def _content(self, call: Call) -> Any:
        return self._read(call, await self._call(call))

    async def _call(self, call: Call) -> Response:
        """Send a call. If its node stops while it waits, it goes on at another."""
        called = time.monotonic()
        response = await self._call_once(call)
        while rest := self._rest(call, response, called):
            # If no other node decides, the denial stands. An outage would start all queued work at once.
            try:
                later = await self._call_once(rest)
            except SpillgateError:
                break
            if later.status != 200:
                break
            response = cut_short.merged(response, later)
        return response

    async def _call_once(self, call: Call) -> Response:
        """Send a call to one node after another, until one may have taken it."""
        self._begin_if_outdated()
        failover = Failover(self._nodes, call, self._accepts_provisional)
        while True:
            try:
                if response := failover.result(await self._send(failover.node, failover.call)):
                    return response
            except OSError as error:
                failover.fail(error)

    async def _send(self, node: Node, call: Call) -> Response:
        loop = asyncio.get_running_loop()
        pool = (self._pools.get(loop) or self._add_pools(loop))[node.index]
        if not call.wait:
            return await (self._check(node, pool, call) if call.is_check else pool.share(self._request(node, call)))
        async with pool.lanes[call.lane] if call.lane else nullcontext():
            return await pool.alone(
                self._request(node, call), self._timeout_of(node, call), call.late, call.has_deadline
            )

    async def _check(self, node: Node, pool: Pool, call: Call) -> Response:
        """Send a check. One that must wait for peers is repeated alone, so that it delays no other key."""
        called = time.monotonic()
        response = await pool.share(self._request(node, call, "never"))
        if response.status != 409:
            return response

        async with pool.lane_of(call.checked_keys), pool.waiting:
            return await pool.alone(self._repetition(node, call, called), self._timeout, None)

    def _add_pools(self, loop: asyncio.AbstractEventLoop) -> list[Pool]:
        """Connections belong to the loop that opened them. Those of closed loops are dropped."""
        for other in self._pools.copy():
            if other.is_closed():
                self._pools.pop(other, None)
        return self._pools.setdefault(loop, [Pool(node.endpoint, self._timeout, node.breaker) for node in self._nodes])

    def _forget_connections(self) -> None:
        self._pools: dict[asyncio.AbstractEventLoop, list[Pool]] = {}
