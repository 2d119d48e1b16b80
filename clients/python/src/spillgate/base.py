"""The common parts of both clients: their options, and their decisions while no daemon answers."""

import json
import re
import ssl
from typing import Any, get_args
from urllib.parse import urlsplit

from .calls import Call, Reply
from .types import Check, Decision, Decisions, LeaseRequest, SpillgateError, Unavailable


class Base:
    def __init__(
        self,
        url: str = "http://127.0.0.1:8470",
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 0.1,
        unavailable: Unavailable = "allow",
    ) -> None:
        """Create a client. It connects when it sends the first request.

        url: `http://host:port`, `https://host` or `unix:/path/to/socket`.
        token: the content of the daemon's `token_file`. Of several lines, the first is sent.
        tls: for `https://`, the authorities to trust and a client certificate; by default the system's authorities.
        timeout: how long to wait for an answer, in seconds; `wait_ms` is added to this.
        unavailable: the result of a check if no daemon answers in time: allowed, denied, or a SpillgateError.
        """
        self.url = url
        self._address = urlsplit(url)
        place = self._address.path if self._address.scheme == "unix" else self._address.netloc
        if self._address.scheme not in ("http", "https", "unix") or not place:
            raise ValueError(
                f"the url is {url!r}, it must be like http://host:port, https://host or unix:/path/to/socket"
            )
        if unavailable not in get_args(Unavailable):
            raise ValueError(f"unavailable is {unavailable!r}, it must be allow, deny or error")
        if tls and self._address.scheme != "https":
            raise ValueError(f"the url is {url!r}, but tls needs one like https://host:port")
        # made once, because loading the system's authorities takes longer than a check may
        self._tls = (tls or ssl.create_default_context()) if self._address.scheme == "https" else None
        self._headers = {"Content-Type": "application/json"}
        if token is not None:
            self._headers["Authorization"] = "Bearer " + token.removeprefix("\ufeff").strip().partition("\n")[0].strip()
        self._timeout = timeout
        self._unavailable = unavailable
        self._idle: list[Any] = []

    def _decide(self, error: SpillgateError, check: Check | LeaseRequest) -> Decision:
        if self._unavailable == "error" or not error.unavailable:
            raise error
        allowed = self._unavailable == "allow"
        limit = check["limit"]
        return {
            "allowed": allowed,
            "limit": limit if isinstance(limit, str) else limit["name"],
            "key": check["key"],
            "cost": check.get("cost", 1),
            "capacity": 0,
            "remaining": 0,
            "retry_after_ms": 0 if allowed else 1000,
            "reset_after_ms": 0,
            "delay_ms": 0,
            "reason": "unavailable",
        }

    def _decide_all(self, error: SpillgateError, checks: list[Check]) -> Decisions:
        results = [self._decide(error, check) for check in checks]
        return {"allowed": all(result["allowed"] for result in results), "results": results}


def answer(call: Call, status: int, content: bytes, headers: dict[str, str]) -> Reply:
    if status != 200 and (status, call.method) != (204, "DELETE"):
        text = content.decode(errors="replace")
        problem = re.search(r'"urn:spillgate:problem:([\w-]+)"', text)
        raise SpillgateError(f"spillgate answered {status}: {text}", status, problem[1] if problem else None)
    try:
        return Reply(json.loads(content) if status == 200 else None, headers)
    except ValueError as error:
        raise SpillgateError(f"the answer is not one of spillgate: {content[:100]!r}") from error
