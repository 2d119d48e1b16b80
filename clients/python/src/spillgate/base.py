"""The common parts of both clients: their options, and their decisions while no daemon responds."""

import json
import os
import re
import ssl
import time
from collections.abc import Callable
from typing import Any, get_args
from urllib.parse import quote

from . import route
from .calls import Call, key_text
from .circuit_breaker import CircuitBreaker
from .endpoint import Endpoint
from .outage import Outage
from .prefix import prefix_text, prefixed, prefixed_idempotency_key, remove_prefix, with_prefix
from .response import Response
from .types import Check, Decision, Decisions, LeaseRequest, SpillgateError, Unavailable

DECIDING = {"/v1/check", "/v1/checks", "/v1/count", "/v1/charge", "/v1/leases"}
_encode = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_decode = json.JSONDecoder().raw_decode


class Base:
    def __init__(
        self,
        url: str = "http://127.0.0.1:8470",
        *,
        prefix: str = "",
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 0.1,
        unavailable: Unavailable = "allow",
        on_unavailable: Callable[[SpillgateError], object] | None = None,
    ) -> None:
        """Create a client. It connects when it sends the first request.

        url: `http://host:port`, `https://host` or `unix:/path/to/socket`.
        prefix: a text like `shop:` before each key, so that applications with the same limits count apart.
        token: the content of the daemon's `token_file`. Of several lines, the first is sent.
        tls: for `https://`, the authorities to trust and a client certificate; by default the system's authorities.
        timeout: how long the daemon may be silent, in seconds; `wait_ms` is added to this.
        unavailable: the result of a check if no daemon responds in time: allowed, denied, or a SpillgateError.
        on_unavailable: a callback for the error of each check, charge, refund, reset or lease without a response.
        """
        self.url = url
        self._own_route = route.Route(Endpoint(url, token, tls), timeout, prefix_text(prefix))
        if unavailable not in get_args(Unavailable):
            raise ValueError(f"unavailable is {unavailable!r}, it must be allow, deny or error")
        self._unavailable = unavailable
        self._outage = Outage(on_unavailable)
        self._begin()

    @property
    def unavailable_count(self) -> int:
        """How many checks, charges, refunds, resets and requests for leases got no response."""
        return self._outage.count

    def _begin(self) -> None:
        """Make the state that belongs to one process and one test. A forked child has no use for its parent's."""
        test = route.of_test
        self._endpoint, self._timeout, _ = test or self._own_route
        self._prefix = (test.prefix if test else "") + self._own_route.prefix

        self._breaker = CircuitBreaker(self._endpoint, self._timeout)
        self._forget_connections()
        self._process = os.getpid()
        self._test = test

    def _begin_if_outdated(self) -> None:
        if self._process != os.getpid() or self._test is not route.of_test:
            self.close()
            self._begin()

    def close(self) -> None:
        raise NotImplementedError

    def _forget_connections(self) -> None:
        raise NotImplementedError

    def _request(self, call: Call, hold: str = "") -> bytes:
        path = call.path
        if call.key is not None:
            path = path.format(key=quote(prefixed(self._prefix, call.key), safe=""))

        content = ""
        if call.content is not None:
            content = _encode(with_prefix(self._prefix, call.content) if self._prefix else call.content)

        idempotency_key = call.idempotency_key
        if idempotency_key is not None:
            idempotency_key = prefixed_idempotency_key(self._prefix, idempotency_key)
        return self._endpoint.request(call.method, path, content, idempotency_key, hold)

    def _repetition(self, check: Call, called: float) -> bytes:
        """Return the request for a check that the daemon may hold. The wait counts from when it was `called`."""
        return self._request(check, f"waited={1000 * (time.monotonic() - called):.0f}")

    def _no_response(self, error: OSError) -> SpillgateError:
        return SpillgateError(f"no answer from spillgate at {self.url}: {error!r}")

    def _read(self, call: Call, response: Response) -> Any:
        """Return the JSON of a response, or raise its error."""
        status = response.status
        if status == 204 and call.method == "DELETE":
            return None
        text = response.content.decode(errors="replace")
        if status != 200:
            problem = re.search(r'"urn:spillgate:problem:([\w-]+)"', text)
            raise SpillgateError(f"spillgate answered {status}: {text}", status, problem[1] if problem else None)
        try:
            content = _decode(text.lstrip())[0]
        except ValueError:
            content = None
        if not isinstance(content, dict) or (call.path in DECIDING and "allowed" not in content):
            raise SpillgateError(f"the answer is not one of spillgate: {response.content[:100]!r}")
        if self._prefix:
            remove_prefix(self._prefix, content)
        return content

    def _allows(self, error: SpillgateError) -> bool:
        """Return whether a request that has failed with this error is allowed, or raise the error."""
        if self._unavailable == "error" or not error.unavailable:
            raise error
        return self._unavailable == "allow"

    def _decide(self, error: SpillgateError, check: Check | LeaseRequest) -> Decision:
        return _decision(check, self._allows(error))

    def _decide_all(self, error: SpillgateError, checks: list[Check]) -> Decisions:
        allowed = self._allows(error)
        return {"allowed": allowed, "results": [_decision(check, allowed) for check in checks]}


def _decision(check: Check | LeaseRequest, allowed: bool) -> Decision:
    limit = check["limit"]
    return {
        "allowed": allowed,
        "limit": limit if isinstance(limit, str) else limit["name"],
        "key": key_text(check["key"]),
        "cost": check.get("cost", 1),
        "capacity": 0,
        "remaining": 0,
        "retry_after_ms": 0 if allowed else 1000,
        "reset_after_ms": 0,
        "delay_ms": 0,
        "reason": "unavailable",
    }
