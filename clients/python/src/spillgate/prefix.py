"""Keeps the keys of one application apart from those of others. The caller never sees the prefix."""

import hashlib
from collections.abc import Mapping
from typing import Any

from .calls import LONGEST_KEY, fitting

LONGEST_PREFIX = 128
"""A longer prefix is replaced by its hash, so that keys and idempotency keys have room."""

LONGEST_IDEMPOTENCY_KEY = 255

LISTS = {"checks", "results", "keys", "usage", "bans"}
"""The fields of requests and responses that are lists of items with a key."""


def prefix_text(prefix: object) -> str:
    """Check the option `prefix`, and return the text to put before each key."""
    if not isinstance(prefix, str):
        raise TypeError(f"the prefix is {prefix!r}, it must be text")
    encoded = prefix.encode(errors="replace")
    return hashlib.sha256(encoded).hexdigest() if len(encoded) > LONGEST_PREFIX else encoded.decode()


def prefixed(prefix: str, key: str) -> str:
    """Return the key as the daemon has it."""
    return prefix + fitting(key, LONGEST_KEY - len(prefix.encode()))


def prefixed_idempotency_key(prefix: str, key: object) -> str:
    """Return the idempotency key as the daemon has it. A hash replaces one that is only too long with the prefix."""
    encoded = str(key).encode(errors="replace")
    if LONGEST_IDEMPOTENCY_KEY - len(prefix.encode()) < len(encoded) <= LONGEST_IDEMPOTENCY_KEY:
        return prefix + hashlib.sha256(encoded).hexdigest()
    return f"{prefix}{key}"


def with_prefix(prefix: str, content: Mapping[str, Any]) -> dict[str, Any]:
    """Return the content of a request, with the prefix before each key."""
    copy = dict(content)
    if "key" in copy:
        copy["key"] = prefixed(prefix, copy["key"])
    if copy.get("idempotency_key"):  # An empty one stays empty, so that the daemon rejects it.
        copy["idempotency_key"] = prefixed_idempotency_key(prefix, copy["idempotency_key"])
    for name in LISTS.intersection(copy):
        copy[name] = [with_prefix(prefix, item) for item in copy[name]]
    return copy


def remove_prefix(prefix: str, content: dict[str, Any]) -> None:
    """Remove the prefix from the keys in a response, and other keys from its lists. A masked key may be anyone's."""
    if "key" in content:
        content["key"] = content["key"].removeprefix(prefix)
    elif "temporary" in content:
        content["temporary"] = [key.removeprefix(prefix) for key in content["temporary"]]
    for name in LISTS.intersection(content):
        content[name] = [item for item in content[name] if item["key"].startswith((prefix, "…"))]
        for item in content[name]:
            remove_prefix(prefix, item)
