"""The limits of frameworks as rules within the daemon's bounds."""

import math
from functools import lru_cache

from .types import Accuracy, Decision, Rule

CAPACITY_MAX = 10**12
COST_MAX = 10**9
SECONDS_MAX = 36_500 * 86_400


@lru_cache(256)
def window(name: str, algorithm: str, limit: float, seconds: float, accuracy: Accuracy = "bounded") -> Rule:
    """Return a rule for `limit` tokens in `seconds`. It has at least one token, so the caller denies a limit of 0."""
    capacity = int(min(max(limit, 1), CAPACITY_MAX))
    ms = max(math.ceil(min(seconds, SECONDS_MAX) * 1000), 1)
    return {"name": name, "rate": f"{capacity}/{ms}ms", "algorithm": algorithm, "accuracy": accuracy}


def closed(name: str) -> Rule:
    """Return a rule for a request that a store denies by itself.

    A check under it puts the denial into the daemon's journal, and tells whether the limit is switched off.
    """
    return {"name": name, "rate": "0/s"}


def is_switched_off(decision: Decision) -> bool:
    """Read the decision on a check under a `closed` rule. During an outage, the limit counts as on."""
    return decision["allowed"] and decision["reason"] in ("over_limit", "banned")


def pieces(cost: float) -> list[int]:
    """Split a cost into those that one request may have. There is at least one."""
    if 0 <= cost <= COST_MAX:
        return [math.ceil(cost)]
    whole = math.ceil(min(cost, CAPACITY_MAX + 1))
    return [min(whole - start, COST_MAX) for start in range(0, whole, COST_MAX)] or [0]
