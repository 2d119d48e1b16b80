"""The common parts of both clients: their options, and their decisions while no daemon responds."""

import json
import os
import ssl
import time
from collections.abc import Callable, Sequence
from typing import Any, Never, cast, get_args
from urllib.parse import quote

from . import cut_short, headers, route
from .addresses import endpoints
from .calls import Call, cost_of, key_text
from .connection import Timeout
from .failover import Failover
from .local import Local
from .masking import excerpt
from .nodes import Node
from .options import OF_CLIENT, reject_unknown
from .outage import Outage
from .pool import Pool
from .prefix import prefix_text, prefixed, prefixed_idempotency_key, remove_prefix, with_prefix
from .response import Response
from .retries import CLOSING_WAIT, Retries
from .types import Check, Checked, Counted, Decision, Decisions, LeaseRequest, SpillgateError, Unavailable

DECIDING = {"/v1/check", "/v1/checks", "/v1/count", "/v1/charge", "/v1/leases"}
ENDING_OUTAGES = DECIDING - {"/v1/charge"}
"""A node without a share may still take charges."""
WITH_HEADERS = {"/v1/check", "/v1/checks"}
_encode = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_decode = json.JSONDecoder().raw_decode


class Base:
    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        prefix: str = "",
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 0.1,
        unavailable: Unavailable = "local",
        on_unavailable: Callable[[SpillgateError], object] | None = None,
        **unknown: Never,
    ) -> None:
        """Create a client. It connects when it sends the first request.

        url: `http://host:port`, `https://host` or `unix:/path/to/socket`, or a list in order of preference.
            By default `SPILLGATE_URLS`, `SPILLGATE_URL` or `http://127.0.0.1:8470`.
        prefix: a text like `shop:` before each key, so that applications with the same limits count apart.
        token: the content of the daemon's `token_file`. Of several lines, the first is sent.
            The default addresses get `SPILLGATE_TOKEN` otherwise.
        tls: for `https://`, the authorities to trust and a client certificate; by default the system's authorities.
        timeout: how long the daemon may be silent, in seconds; `wait_ms` is added to this.
        unavailable: the result of a check if no daemon responds in time: counted in this process, allowed, denied, or
            a SpillgateError. Only `allow` grants a lease then.
        on_unavailable: a callback for the error of each check, charge, refund, reset or lease without a response.
        """
        reject_unknown(unknown, OF_CLIENT, "spillgate's client")
        if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not timeout > 0:
            raise ValueError(f"the timeout is {timeout!r}, it must be a number of seconds above 0")

        self._own_route = route.Route(endpoints(url, token, tls), timeout, prefix_text(prefix))
        names = [endpoint.name for endpoint in self._own_route.endpoints]
        self.url = ",".join(names) if isinstance(url, str) else names[0]
        if unavailable not in get_args(Unavailable):
            raise ValueError(f"unavailable is {unavailable!r}, it must be allow, deny, error or local")
        self._unavailable = unavailable
        self._accepts_provisional = unavailable in ("local", "allow")
        self._outage = Outage(unavailable, on_unavailable)
        self._local = Local() if unavailable == "local" else None
        self._begin()

    @property
    def unavailable_count(self) -> int:
        """How many checks, charges, refunds, resets and requests for leases got no response."""
        return self._outage.count

    def _begin(self) -> None:
        """Make the state that belongs to one process and one test. A forked child has no use for its parent's."""
        test = route.of_test
        addresses, self._timeout, _ = test or self._own_route
        self._prefix = (test.prefix if test else "") + self._own_route.prefix

        if self._local:
            self._local.begin()
        self._nodes = [Node(index, endpoint, self._timeout) for index, endpoint in enumerate(addresses)]
        self._forget_connections()
        self._retries = Retries()
        self._retry_pools = [Pool(node.endpoint, self._timeout, node.breaker) for node in self._nodes]
        self._process = os.getpid()
        self._test = test

    def _begin_if_outdated(self) -> None:
        if self._process != os.getpid() or self._test is not route.of_test:
            self._disconnect()
            self._begin()

    def close(self) -> None:
        """Close the idle connections; the client can still be used.

        If no node has confirmed the end of a lease, this blocks for up to two seconds while all addresses are tried.
        Each settlement that is then still open is logged, and retried until its lease expires or the process exits.
        """
        self._retries.close(time.monotonic() + CLOSING_WAIT)
        self._disconnect()

    def _disconnect(self) -> None:
        if self._process == os.getpid():
            for node, pool in zip(self._nodes, self._retry_pools, strict=True):
                node.breaker.end()
                pool.idle.close()
            self._close_connections()

    def _close_connections(self) -> None:
        raise NotImplementedError

    def _forget_connections(self) -> None:
        raise NotImplementedError

    def _request(self, node: Node, call: Call, hold: str = "") -> bytes:
        path = call.path + call.query
        if call.key is not None:
            path = path.format(key=quote(prefixed(self._prefix, call.key), safe=""))

        content = ""
        if call.content is not None:
            content = _encode(with_prefix(self._prefix, call.content) if self._prefix else call.content)

        idempotency_key = call.idempotency_key
        if idempotency_key is not None:
            idempotency_key = prefixed_idempotency_key(self._prefix, idempotency_key)
        return node.endpoint.request(call.method, path, content, idempotency_key, hold)

    def _send_retry(self, call: Call) -> Any:
        """Make a call from a thread of `Retries`, and return the JSON of its response."""

        def send(node: Node, call: Call) -> Response:
            return self._retry_pools[node.index].alone(self._request(node, call), call.timeout(self._timeout), None)

        return self._read(call, Failover(self._nodes, call).run(send))

    def _repetition(self, node: Node, check: Call, called: float) -> bytes:
        """Return the request for a check that the daemon may hold. The wait counts from when it was `called`."""
        return self._request(node, check, f"waited={1000 * (time.monotonic() - called):.0f}")

    def _timeout_of(self, node: Node, call: Call) -> Timeout:
        """Calls for management are not watched, because a large one can keep the daemon from responding to probes."""
        seconds = call.timeout(self._timeout)
        return node.hang_watch.at_most(seconds) if call.path in DECIDING else seconds

    def _rest(self, call: Call, response: Response, called: float) -> Call | None:
        """Return what another node should get of a call, if its node has stopped while it waited."""
        if not call.wait or len(self._nodes) == 1:
            return None

        rest = cut_short.rest(call, response, time.monotonic() - called)
        if rest:
            self._nodes[response.node].set_down("it stops")
        return rest

    def _record(self, call: Call, error: SpillgateError) -> None:
        self._outage.record(error)
        if self._local and error.unavailable:
            self._local.carry_out(call)

    def _read(self, call: Call, response: Response) -> Any:
        """Return the JSON of a response, or raise its error."""
        status = response.status
        if status == 204 and call.method == "DELETE":
            return None
        if status != 200:
            raise response.error()

        try:
            content = _decode(response.content.decode(errors="replace").lstrip())[0]
        except ValueError:
            content = None
        if not isinstance(content, dict) or (call.path in DECIDING and "allowed" not in content):
            raise SpillgateError(f"the answer is not one of spillgate: {excerpt(response.content)}", status)
        if self._prefix:
            remove_prefix(self._prefix, content)

        if call.path in ENDING_OUTAGES:
            self._outage.note_decision()
        if self._local:
            self._local.observe(call, content, response.head)
        if call.path in WITH_HEADERS:
            content["headers"] = headers.of_response(response.head)
        return content

    def _allows(self, error: SpillgateError) -> bool:
        """Return whether a request that has failed with this error is allowed, or raise the error."""
        if self._unavailable == "error" or not error.unavailable:
            raise error
        return self._unavailable != "deny"

    def _decide_lease(self, error: SpillgateError, request: LeaseRequest) -> Decision:
        return undecided(request, self._allows(error) and self._unavailable == "allow")

    def _decide(self, error: SpillgateError, check: Check, idempotency_key: str | None = None) -> Checked:
        decisions = self._decide_all(error, [check], "each", idempotency_key)
        return cast(Checked, {**decisions["results"][0], "headers": decisions["headers"]})

    def _decide_count(self, error: SpillgateError, check: Check) -> Counted:
        decision = undecided(check, self._allows(error))
        verdict = self._local.decide(check, counts_denial=True) if self._local else {}
        return cast(Counted, {**decision, "used": 0, **verdict})

    def _decide_all(
        self, error: SpillgateError, checks: list[Check], mode: str, idempotency_key: str | None
    ) -> Decisions:
        allowed = self._allows(error)
        results = [undecided(check, allowed) for check in checks]
        if self._local:
            verdicts = self._local.decide_batch(checks, mode, idempotency_key)
            for result, verdict in zip(results, verdicts, strict=True):
                result.update(cast(Decision, verdict))

        waits = [result["retry_after_ms"] for result in results if not result["allowed"]]
        return {"allowed": allowed and not waits, "results": results, "headers": headers.of_denials(waits)}


def undecided(check: Check | LeaseRequest, allowed: bool) -> Decision:
    """Return the result of a request that no node has decided."""
    limit = check["limit"]
    return {
        "allowed": allowed,
        "limit": limit if isinstance(limit, str) else limit["name"],
        "key": key_text(check["key"]),
        "cost": cost_of(check),
        "capacity": 0,
        "remaining": 0,
        "retry_after_ms": 0 if allowed else 1000,
        "reset_after_ms": 0,
        "delay_ms": 0,
        "reason": "unavailable",
    }
