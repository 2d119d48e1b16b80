"""The client for asyncio."""

import asyncio
import json
import re
from typing import Any, Literal

from .base import Base, answer, body
from .types import Check, Counted, Decision, Decisions, Refund, Rule, SpillgateError

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
MOST_IDLE = 100


class AsyncClient(Base):
    """A client with persistent connections. Tasks can share it."""

    _loop: asyncio.AbstractEventLoop | None = None

    async def check(
        self, limit: str | Rule, key: str, *, cost: int = 1, wait_ms: int = 0, priority: str = "normal"
    ) -> Decision:
        """Check whether a request is allowed, and take its tokens if it is. A cost of 0 only shows the state."""
        check: Check = {"limit": limit, "key": key, "cost": cost, "wait_ms": wait_ms, "priority": priority}
        try:
            decision: Decision = await self._post("/v1/check", body(check), wait_ms)
        except SpillgateError as error:
            return self._decide(error, check)
        return decision

    async def checks(self, checks: list[Check], mode: Literal["each", "all"] = "each") -> Decisions:
        """Send several checks in one request. With mode `all`, either all are granted or none."""
        wait_ms = max((check.get("wait_ms", 0) for check in checks), default=0)
        content = {"checks": [*map(body, checks)], "mode": mode}
        try:
            decisions: Decisions = await self._post("/v1/checks", content, wait_ms)
        except SpillgateError as error:
            return self._decide_all(error, checks)
        return decisions

    async def count(self, limit: str | Rule, key: str, cost: int = 1) -> Counted:
        """Check a request, and count its cost even if it is denied. A cost of 0 only reads the count."""
        check: Check = {"limit": limit, "key": key, "cost": cost}
        try:
            counted: Counted = await self._post("/v1/count", body(check))
        except SpillgateError as error:
            return {**self._decide(error, check), "used": 0}
        return counted

    async def charge(self, limit: str | Rule, key: str, cost: int) -> Decision:
        """Take a cost that is known only after the request. Take all of it, even below zero."""
        decision: Decision = await self._post("/v1/charge", body({"limit": limit, "key": key, "cost": cost}))
        return decision

    async def refund(self, limit: str | Rule, key: str, cost: int = 1) -> Refund:
        """Give tokens back."""
        refund: Refund = await self._post("/v1/refund", body({"limit": limit, "key": key, "cost": cost}))
        return refund

    async def reset(self, limit: str | Rule, key: str) -> Refund:
        """Give a key its whole capacity back."""
        refund: Refund = await self._post("/v1/reset", body({"limit": limit, "key": key}))
        return refund

    def close(self) -> None:
        """Close the idle connections; the client can still be used."""
        while self._idle:
            self._idle.pop()[1].close()

    async def _post(self, path: str, content: dict[str, Any], wait_ms: int = 0) -> Any:
        text = json.dumps(content).encode()
        headers = {"Host": self._address.netloc or "localhost", **self._headers, "Content-Length": len(text)}
        head = f"POST {path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        try:
            async with asyncio.timeout(self._timeout + wait_ms / 1000):
                status, received = await self._send(head.encode() + b"\r\n" + text)
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError) as error:
            raise SpillgateError(f"no answer from spillgate at {self.url}: {error!r}") from error
        return answer(status, received)

    async def _send(self, request: bytes) -> tuple[int, bytes]:
        loop = asyncio.get_running_loop()
        if loop is not self._loop:  # connections belong to the loop that opened them
            self._loop, self._idle = loop, []
        while self._idle:
            try:
                return await self._exchange(self._idle.pop(), request)
            except (ConnectionError, EOFError):
                pass  # the daemon has restarted since the last request
        return await self._exchange(await self._connect(), request)

    async def _exchange(self, connection: Connection, request: bytes) -> tuple[int, bytes]:
        """Send a request and read the answer. HTTP libraries take longer for that than the daemon for its decision."""
        reader, writer = connection
        try:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"\r\ncontent-length: *(\d+)\r\n", head, re.IGNORECASE)
            if not length:
                raise ValueError("the answer has no Content-Length")
            received = await reader.readexactly(int(length[1]))
        except BaseException:  # a cancelled request leaves a part of the answer unread
            writer.close()
            raise
        if len(self._idle) < MOST_IDLE:
            self._idle.append(connection)
        else:
            writer.close()
        return int(head.split(maxsplit=2)[1]), received

    async def _connect(self) -> Connection:
        if self._address.scheme == "unix":
            return await asyncio.open_unix_connection(self._address.path)
        port = self._address.port or (443 if self._tls else 80)
        return await asyncio.open_connection(self._address.hostname, port, ssl=self._tls)
