"""The requests that both clients send."""

import hashlib
import math
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from .types import KeySettings, Rule, Settings

LONGEST_KEY = 1024
MANAGEMENT_WAIT = 10
"""How much longer than a check the management of keys and bans may take, in seconds. It can wait for a disk."""


class Call(NamedTuple):
    method: str
    path: str
    content: Mapping[str, Any] | None = None
    wait: float = 0
    """The seconds that the call may take beyond the client's timeout."""
    within: float = math.inf
    """The most seconds that it may take in all."""

    def timeout(self, of_client: float) -> float:
        return min(of_client + self.wait, self.within)


class Reply(NamedTuple):
    content: Any
    headers: dict[str, str]


def body(check: Mapping[str, Any]) -> dict[str, Any]:
    """Allow any text as a key: if it is empty or too long for the daemon, its hash replaces it."""
    key = check["key"].encode(errors="replace")
    fits = 0 < len(key) <= LONGEST_KEY
    content = {**check, "key": key.decode() if fits else hashlib.sha256(key).hexdigest()}
    if content.get("plan") is None:  # daemons without plans refuse the member
        content.pop("plan", None)
    return content


def usage(limit: str, key: str) -> Call:
    return Call("GET", f"/v1/keys/{_name(limit)}/{_key(key)}", None, MANAGEMENT_WAIT)


def settings(method: str, limit: str, key: str, content: Settings | None = None) -> Call:
    return Call(method, f"/v1/limits/{_name(limit)}/keys/{_key(key)}", content, MANAGEMENT_WAIT)


def set_keys(limit: str, keys: Iterable[KeySettings], dry_run: bool) -> Call:
    content = {"keys": [*map(body, keys)], "dry_run": dry_run}
    return Call("POST", f"/v1/limits/{_name(limit)}/keys", content, MANAGEMENT_WAIT)


def list_keys(limit: str, after: str) -> Call:
    return Call("GET", f"/v1/limits/{_name(limit)}/keys?after={quote(after)}", None, MANAGEMENT_WAIT)


def ban(limit: str | Rule, key: str, duration: str) -> Call:
    if isinstance(limit, str):
        return Call("PUT", f"/v1/bans/{_name(limit)}/{_key(key)}", {"for": duration}, MANAGEMENT_WAIT)
    # applications ban while they handle a request, so it has the timeout of a check
    return Call("POST", "/v1/ban", body({"limit": limit, "key": key, "for": duration}))


def unban(limit: str | Rule, key: str) -> Call:
    return Call("DELETE", f"/v1/bans/{_name(limit)}/{_key(key)}", None, MANAGEMENT_WAIT)


def list_bans(limit: str, after: str) -> Call:
    return Call("GET", f"/v1/bans?limit={_name(limit)}&after={quote(after)}", None, MANAGEMENT_WAIT)


def _name(limit: str | Rule) -> str:
    return quote(limit if isinstance(limit, str) else limit["name"], safe="")


def _key(key: str) -> str:
    return quote(body({"key": key})["key"], safe="")
