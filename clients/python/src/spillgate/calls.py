"""The requests that both clients send."""

import hashlib
import math
import time
from collections.abc import Iterable, Mapping
from datetime import datetime
from numbers import Number
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from .sharing import Lane, Late
from .times import with_times
from .types import (
    CustomerChanges,
    Key,
    KeySettings,
    NewKeySettings,
    NewUsage,
    Rule,
    SettingChanges,
    Settings,
    SpillgateError,
    UsageQuery,
    UsageRow,
)

LONGEST_KEY = 1024
USAGE_PAGE = 10_000
FINAL_WITHIN = 5
"""For how many seconds a pending page of usage is requested again."""
ASK_EVERY = 0.2
MANAGEMENT_WAIT = 10
"""How much longer than a check the management of keys and bans may take, in seconds.

It can wait for a disk, and two seconds for a new period.
"""


class Call(NamedTuple):
    method: str
    path: str
    content: Mapping[str, Any] | None = None
    wait: float = 0
    """The seconds that the call may take beyond the client's timeout. Only calls without them share a connection."""
    within: float = math.inf
    """The most seconds that it may take in all."""
    late: Late | None = None
    lane: Lane | None = None
    idempotency_key: str | None = None
    key: str | None = None
    """What stands for `{key}` in the path."""
    node: int | None = None
    """The index of the address to ask first, unless that node is silent."""
    avoided: int | None = None
    """The index of an address not to ask, because that node stops."""
    query: str = ""

    @property
    def is_check(self) -> bool:
        return self.path in ("/v1/check", "/v1/checks", "/v1/count")

    @property
    def checked_keys(self) -> str:
        content = self.content or {}
        return ",".join(check["key"] for check in content.get("checks", [content]))

    @property
    def has_deadline(self) -> bool:
        return self.within < math.inf

    def timeout(self, of_client: float) -> float:
        return min(of_client + self.wait, self.within)

    def provisional(self, waited: float) -> "Call":
        """Return the check for a node that has no share, after `waited` seconds of its wait."""
        call = self._replace(query="?gateway")
        if not (self.wait and self.content):
            return call

        checks = [shortened(check, waited) for check in self.content.get("checks", [self.content])]
        content = {**self.content, "checks": checks} if "checks" in self.content else checks[0]
        return call._replace(content=content, wait=max(check["wait_ms"] for check in checks) / 1000)


def cost_of(check: Mapping[str, Any]) -> int:
    """Return the cost as a node reads it: `None` is the default."""
    cost: int | None = check.get("cost")
    return 1 if cost is None else cost


def wait_ms_of(check: Mapping[str, Any]) -> int:
    return check.get("wait_ms") or 0


def shortened(check: Mapping[str, Any], waited: float) -> dict[str, Any]:
    """Return a check with what is left of its wait after `waited` seconds."""
    return {**check, "wait_ms": max(wait_ms_of(check) - int(1000 * waited), 0)}


def key_text(key: object) -> str:
    if isinstance(key, str):
        return key
    if isinstance(key, bool) or not isinstance(key, Number):
        raise TypeError(f"the key is of the type {type(key).__name__}, it must be text or a number")
    return str(int(key) if isinstance(key, int) or (isinstance(key, float) and key.is_integer()) else key)


def fitting(key: object, longest: int = LONGEST_KEY) -> str:
    """Allow any text or number as a key: if it is empty or too long for the daemon, its hash replaces it."""
    encoded = key_text(key).encode(errors="replace")
    return encoded.decode() if 0 < len(encoded) <= longest else hashlib.sha256(encoded).hexdigest()


def body(check: Mapping[str, Any]) -> dict[str, Any]:
    content = {**check, "key": fitting(check["key"])}
    if content.get("plan") is None:  # daemons without plans reject the field
        content.pop("plan", None)
    if isinstance(rule := content.get("limit"), dict) and "starts" in rule:
        content["limit"] = with_times(rule)
    return content


def once(content: dict[str, Any], idempotency_key: object) -> dict[str, Any]:
    """Return the content of a check or a batch that counts once."""
    return {**content, "idempotency_key": str(idempotency_key)}


def batch(checks: Iterable[Mapping[str, Any]], mode: str, idempotency_key: str | None) -> dict[str, Any]:
    content = {"checks": [*map(body, checks)], "mode": mode}
    return content if idempotency_key is None else once(content, idempotency_key)


def usage(limit: str, key: Key) -> Call:
    return Call("GET", f"/v1/keys/{_name(limit)}/{{key}}", None, MANAGEMENT_WAIT, key=fitting(key))


def list_usage(limit: str, query: UsageQuery, after: str) -> Call:
    given = {name: value for name, value in {**with_times(query), "after": after or None}.items() if value is not None}
    if given.pop("allow_expired", False):  # older daemons reject the parameter
        given["allow_expired"] = "true"
    return Call("GET", f"/v1/usage/{_name(limit)}?{urlencode({'n': USAGE_PAGE, **given})}", None, MANAGEMENT_WAIT)


def is_whole(page: Mapping[str, Any], first_asked: float) -> bool:
    """Return whether a page is fit for a bill. If not, ask again: an error is raised once that no longer helps."""
    keys, tokens = page.get("unnamed_keys", 0), page.get("forgotten_tokens", 0)
    if page.get("pending") and time.monotonic() < first_asked + FINAL_WITHIN:
        return False

    if keys or tokens:
        gap = f"lacks {keys} or more keys without text, and {tokens} forgotten tokens"
    elif page.get("pending"):
        gap = "is not final: a node has not sent its counts, or a lease is still held"
    else:
        return True
    raise SpillgateError(f"the list of usage {gap}; pass allow_incomplete=True for the rows that the node has", 200)


def usage_periods(limit: str, key: Key) -> Call:
    return Call("GET", f"/v1/usage/{_name(limit)}/{{key}}", None, MANAGEMENT_WAIT, key=fitting(key))


def raise_usage(limit: str, key: Key, used: int, plan: str | None) -> Call:
    return Call(
        "PUT", f"/v1/usage/{_name(limit)}/{{key}}", {"used": used, "plan": plan}, MANAGEMENT_WAIT, key=fitting(key)
    )


def _is_running(row: Mapping[str, Any]) -> bool:
    end = row.get("ends_at")
    return end is None or datetime.fromisoformat(end.replace("Z", "+00:00")).timestamp() > time.time()


def raise_usages(limit: str, usage: Iterable[NewUsage | UsageRow]) -> Call:
    rows = [
        body({"key": row["key"], "used": row["used"], "plan": row.get("plan")}) for row in usage if _is_running(row)
    ]
    return Call("POST", f"/v1/usage/{_name(limit)}", {"usage": rows}, MANAGEMENT_WAIT)


def set_extra(limit: str, key: Key, tokens: int, plan: str | None) -> Call:
    return Call(
        "PUT",
        f"/v1/usage/{_name(limit)}/{{key}}/extra",
        {"tokens": tokens, "plan": plan},
        MANAGEMENT_WAIT,
        key=fitting(key),
    )


def settings(method: str, limit: str, key: Key, content: Settings | SettingChanges | None = None) -> Call:
    return Call(
        method,
        f"/v1/limits/{_name(limit)}/keys/{{key}}",
        content and _changes(content),
        MANAGEMENT_WAIT,
        key=fitting(key),
    )


def customer(method: str, key: Key, changes: CustomerChanges | None = None) -> Call:
    return Call(method, "/v1/customers/{key}", changes and _changes(changes), MANAGEMENT_WAIT, key=fitting(key))


def _changes(given: Mapping[str, Any]) -> Mapping[str, Any]:
    """`from` is a keyword, so the argument is `from_`."""
    content = dict(given)
    if (time := content.pop("from_", None)) is not None:
        content["from"] = time
    return with_times(content)


def set_keys(limit: str, keys: Iterable[KeySettings | NewKeySettings], dry_run: bool) -> Call:
    content = {"keys": [body(with_times(key)) for key in keys], "dry_run": dry_run}
    return Call("POST", f"/v1/limits/{_name(limit)}/keys", content, MANAGEMENT_WAIT)


def list_keys(limit: str, after: str) -> Call:
    return Call("GET", f"/v1/limits/{_name(limit)}/keys?after={quote(after)}", None, MANAGEMENT_WAIT)


def ban(limit: str | Rule, key: Key, duration: str) -> Call:
    if isinstance(limit, str):
        return Call("PUT", f"/v1/bans/{_name(limit)}/{{key}}", {"for": duration}, MANAGEMENT_WAIT, key=fitting(key))
    # applications ban while they handle a request, so it has the timeout of a check
    return Call("POST", "/v1/ban", body({"limit": limit, "key": key, "for": duration}))


def unban(limit: str | Rule, key: Key) -> Call:
    return Call("DELETE", f"/v1/bans/{_name(limit)}/{{key}}", None, MANAGEMENT_WAIT, key=fitting(key))


def list_bans(limit: str, after: str) -> Call:
    return Call("GET", f"/v1/bans?limit={_name(limit)}&after={quote(after)}", None, MANAGEMENT_WAIT)


def _name(limit: str | Rule) -> str:
    return quote(limit if isinstance(limit, str) else limit["name"], safe="")
