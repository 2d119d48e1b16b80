"""The client for threads."""

import json
import os
import socket
import ssl
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Literal

from .base import Base, answer, body
from .types import Check, Counted, Decision, Decisions, Refund, Rule, SpillgateError


class Client(Base):
    """A client with persistent connections. Threads can share it."""

    _process = 0

    def check(
        self, limit: str | Rule, key: str, *, cost: int = 1, wait_ms: int = 0, priority: str = "normal"
    ) -> Decision:
        """Check whether a request is allowed, and take its tokens if it is. A cost of 0 only shows the state."""
        check: Check = {"limit": limit, "key": key, "cost": cost, "wait_ms": wait_ms, "priority": priority}
        try:
            decision: Decision = self._post("/v1/check", body(check), wait_ms)
        except SpillgateError as error:
            return self._decide(error, check)
        return decision

    def checks(self, checks: list[Check], mode: Literal["each", "all"] = "each") -> Decisions:
        """Send several checks in one request. With mode `all`, either all are granted or none."""
        wait_ms = max((check.get("wait_ms", 0) for check in checks), default=0)
        try:
            decisions: Decisions = self._post("/v1/checks", {"checks": [*map(body, checks)], "mode": mode}, wait_ms)
        except SpillgateError as error:
            return self._decide_all(error, checks)
        return decisions

    def count(self, limit: str | Rule, key: str, cost: int = 1) -> Counted:
        """Check a request, and count its cost even if it is denied. A cost of 0 only reads the count."""
        check: Check = {"limit": limit, "key": key, "cost": cost}
        try:
            counted: Counted = self._post("/v1/count", body(check))
        except SpillgateError as error:
            return {**self._decide(error, check), "used": 0}
        return counted

    def charge(self, limit: str | Rule, key: str, cost: int) -> Decision:
        """Take a cost that is known only after the request. Take all of it, even below zero."""
        decision: Decision = self._post("/v1/charge", body({"limit": limit, "key": key, "cost": cost}))
        return decision

    def refund(self, limit: str | Rule, key: str, cost: int = 1) -> Refund:
        """Give tokens back."""
        refund: Refund = self._post("/v1/refund", body({"limit": limit, "key": key, "cost": cost}))
        return refund

    def reset(self, limit: str | Rule, key: str) -> Refund:
        """Give a key its whole capacity back."""
        refund: Refund = self._post("/v1/reset", body({"limit": limit, "key": key}))
        return refund

    def close(self) -> None:
        """Close the idle connections; the client can still be used."""
        while self._idle:
            self._idle.pop().close()

    def _post(self, path: str, content: dict[str, Any], wait_ms: int = 0) -> Any:
        text = json.dumps(content)
        timeout = self._timeout + wait_ms / 1000
        if self._process != os.getpid():  # connections belong to the process that opened them
            self._process, self._idle = os.getpid(), []
        while True:
            try:
                connection, idle = self._idle.pop(), True
            except IndexError:
                connection, idle = self._connection(), False
            try:
                connection.timeout = timeout
                if connection.sock:
                    connection.sock.settimeout(timeout)
                connection.request("POST", path, text, self._headers)
                response = connection.getresponse()
                received = response.read()
            except (OSError, HTTPException) as error:
                connection.close()
                if idle and isinstance(error, ConnectionError | ssl.SSLEOFError | ssl.SSLZeroReturnError):
                    continue  # the daemon has restarted since the last request
                raise SpillgateError(f"no answer from spillgate at {self.url}: {error!r}") from error
            self._idle.append(connection)
            return answer(response.status, received)

    def _connection(self) -> HTTPConnection:
        if self._address.scheme == "unix":
            return UnixConnection(self._address.path)
        if self._tls:
            return HTTPSConnection(self._address.netloc, context=self._tls)
        return HTTPConnection(self._address.netloc)


class UnixConnection(HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("localhost")
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
