"""What a limit grants, as far as a client can tell from its definition or from a response."""

import re
from functools import lru_cache
from typing import NamedTuple

from .types import Decision, Rule
from .windows import CAPACITY_MAX

DAY = 86_400
UNITS = {"ms|milli": 0.001, "s": 1, "m$|min": 60, "h": 3600, "d": DAY, "w": 7 * DAY}
CALENDAR_UNITS = {"mo": 30 * DAY, "q": 91 * DAY, "y": 365 * DAY}
SHORTEST_MONTH = 28 * DAY - 3600
"""A limit with so long a window is a quota by default. A change of the clocks can take an hour."""
GRADUAL = {"token-bucket", "leaky-bucket", "sliding-window"}
FACTORS = {"k": 10**3, "K": 10**3, "M": 10**6, "G": 10**9}
RATE = re.compile(r"(\d[\d,]*(?:\.\d+)?) *([kMG]?)[a-z ]*?(?:/|per|[rq]p)([\d. a-z]+)", re.IGNORECASE)


class Policy(NamedTuple):
    capacity: int
    window: float
    """The seconds in which all tokens come back."""
    is_bucket: bool = True
    """Whether they come back one by one."""


def defined(limit: str | Rule) -> Policy | None:
    """Read a rule with a rate like `100/s`, `5 per 15 minutes` or `1.5k rpm`. Return None for any other limit."""
    return None if isinstance(limit, str) else _defined(limit["rate"], limit.get("burst"), limit.get("algorithm"))


@lru_cache(256)
def _defined(rate: str, burst: int | None, algorithm: str | None) -> Policy | None:
    if "unlimited" in rate.lower():
        return Policy(CAPACITY_MAX, 1)
    if not (parts := RATE.fullmatch(rate.strip().replace("_", ""))):
        return None

    digits, factor, period = parts.groups()
    tokens = round(float(digits.replace(",", "")) * FACTORS.get(factor, 1))
    capacity = int(burst or tokens)
    window = _seconds(period) * (capacity / tokens if tokens else 1)
    return Policy(capacity, window, (algorithm or "bucket").endswith("bucket")) if window > 0 else None


def _seconds(period: str) -> float:
    """Read a time like `15m`, `1h30m` or `hour`."""
    seconds = 0.0
    for number, word in re.findall(r"(\d+(?:\.\d+)?)? *([a-z]+)", period.lower()):
        unit = next((unit for name, unit in (UNITS | CALENDAR_UNITS).items() if re.match(name, word)), 0)
        seconds += float(number or 1) * unit
    return seconds


def window_of(decision: Decision, head: bytes) -> float:
    """Return the seconds in which the key of a decision gets all its tokens back, or 0 if the response lacks them."""
    seconds = re.match(rb"\d+", head.partition(f'"{decision["limit"]}";q={decision["capacity"]};w='.encode())[2])
    return decision.get("window_ms", 0) / 1000 or int(seconds[0] if seconds else 0)


def reported(limit: str | Rule, capacity: int, window: float) -> Policy:
    """Return the policy of a key that a node has described. A response does not name the algorithm.

    A sliding window counts as a bucket, because its tokens come back earlier than at its reset.
    """
    algorithm = None if isinstance(limit, str) else limit.get("algorithm")
    return Policy(capacity, window, algorithm in GRADUAL if algorithm else window < SHORTEST_MONTH)


def widened(known: Policy | None, capacity: int, window: float) -> Policy | None:
    """Widen the known policy of a limit, so that it also grants that capacity in that window."""
    if not (window and 0 < capacity < CAPACITY_MAX):
        return known
    if not known:
        return Policy(capacity, window)
    if capacity <= known.capacity and window * known.capacity >= known.window * capacity:
        return known

    largest = max(capacity, known.capacity)
    return Policy(largest, min(window * (largest / capacity), known.window * (largest / known.capacity)))


def is_on_concurrency(head: bytes) -> bool:
    """Return whether the response to a request for a lease shows a limit on concurrency."""
    return b'qu="concurrent-requests"' in head
