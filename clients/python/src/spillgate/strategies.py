"""The strategies of the package `limits`, as calls to the daemon.

Each method is a generator that yields calls and is sent their results. So the storage for threads and the one for
asyncio share it.
"""

# Otherwise each call would evaluate the annotations of its inner function.
from __future__ import annotations

import math
import time
from collections import OrderedDict
from collections.abc import Callable, Generator
from functools import lru_cache
from typing import Any, TypeVar, get_args

from limits.limits import GRANULARITIES
from limits.storage.base import TimestampedSlidingWindow

from . import route
from .aio import AsyncClient
from .client import Client
from .types import Accuracy, Check, Counted, Decision, Rule, SpillgateError, Unavailable
from .windows import CAPACITY_MAX, COST_MAX, SECONDS_MAX, closed, is_switched_off, pieces, window

T = TypeVar("T")
Steps = Generator[Callable[[Client | AsyncClient], Any], Any, T]

NAME = "limits"
RESETS = window("limits:resets", "expiring-counter", CAPACITY_MAX, SECONDS_MAX)
# how long a storage may take to notice that another one has reset all keys, in seconds
RESETS_AGE_MAX = 1
KEYS_KEPT = 10_000
"""How many of its latest keys a storage remembers for the result of `reset`."""
period_keys = TimestampedSlidingWindow.sliding_window_keys


class Strategies:
    def __init__(self, prefix: str, unavailable: Unavailable, accuracy: Accuracy) -> None:
        if accuracy not in get_args(Accuracy):
            raise ValueError(f"accuracy is {accuracy!r}, it must be strict, bounded or gossip")
        self._accuracy = accuracy
        self._prefix = f"{prefix}:" if prefix else ""
        self._unavailable = unavailable
        self._resets = 0
        self._resets_read = -math.inf
        self._ends = OrderedDict[int, float]()
        """When the count of a key ends, by the hash of the key."""

    def _decide(self, steps: Steps[T], *, allow: T, deny: T) -> Steps[T]:
        """Take the steps. If no daemon responds, return the result that `unavailable` chooses."""
        try:
            # each test has its own number of resets
            if time.monotonic() - self._resets_read > RESETS_AGE_MAX or route.of_test:
                yield from self._count_resets(0)
            return (yield from steps)
        except SpillgateError as error:
            if self._unavailable == "error" or not error.unavailable:
                raise
            return deny if self._unavailable == "deny" else allow

    # all strategies

    def check(self) -> Steps[bool]:
        try:
            return (yield from self._count_resets(0))
        except SpillgateError:
            return False

    def clear(self, key: str) -> Steps[None]:
        return self._decide(self._clear(self._counter(*limit_of(key)), key), allow=None, deny=None)

    def reset(self) -> Steps[int]:
        """Begin all counts anew. The number of resets is a part of every key, and the old keys expire.

        The daemon can't tell how many keys that ends, so the result is the number of those that this storage knows.
        """

        def steps() -> Steps[int]:
            ends, now = self._ends, time.monotonic()
            if not (yield from self._count_resets(1)):
                return 0
            return sum(end > now for end in list(ends.values()))

        return self._decide(steps(), allow=0, deny=0)

    def _count_resets(self, more: int) -> Steps[bool]:
        """Return whether a daemon has responded. Under `local`, an outage raises no error."""
        counted: Counted = yield lambda client: client.count(RESETS, self._prefix or ":", more)
        self._resets_read = time.monotonic()
        if counted["reason"] == "unavailable":
            return False

        if counted["used"] != self._resets:
            self._ends = OrderedDict()
        self._resets = counted["used"]
        return True

    def _remember(self, key: str, decision: Decision) -> None:
        ends = self._ends
        ends[hash(key)] = time.monotonic() + decision["reset_after_ms"] / 1000
        if len(ends) > KEYS_KEPT:
            ends.popitem(last=False)

    def _counter(self, limit: int, seconds: float) -> Rule:
        return window(NAME, "expiring-counter", limit, seconds, self._accuracy)

    def _moving(self, limit: int, seconds: float) -> Rule:
        return window(NAME, "sliding-window", limit, seconds, self._accuracy)

    def _key(self, key: str) -> str:
        return f"{self._resets}#{self._prefix}{key}" if self._resets else self._prefix + key

    def _clear(self, rule: Rule, *keys: str) -> Steps[None]:
        for key in keys:
            yield from self._change("reset", rule, self._key(key))
            self._ends.pop(hash(key), None)

    def _change(self, method: str, *arguments: Any) -> Steps[None]:
        """Under `local`, the client makes a refund or a reset in the process, even if no daemon responds."""
        try:
            yield call(method, *arguments)
        except SpillgateError as error:
            if self._unavailable != "local" or not error.unavailable:
                raise

    def _count(self, rule: Rule, key: str, cost: int) -> Steps[Counted]:
        for piece in pieces(cost):
            counted: Counted = yield call("count", rule, self._key(key), piece)
        if cost > 0:
            self._remember(key, counted)
        return counted

    def _take(self, rule: Rule, key: str, cost: int) -> Steps[Decision]:
        """Take the cost only if all of it fits."""
        checks: list[Check] = [{"limit": rule, "key": self._key(key), "cost": piece} for piece in pieces(cost)]
        if cost <= COST_MAX:
            decision: Decision = yield lambda client: client.check(rule, checks[0]["key"], cost=checks[0]["cost"])
        else:
            decision = (yield lambda client: client.checks(checks, "all"))["results"][-1]
        self._remember(key, decision)
        return decision

    def _deny(self, key: str) -> Steps[bool]:
        """Tell the daemon of a denial by the storage itself. Return whether the request may pass all the same."""
        return is_switched_off((yield call("check", closed(NAME), self._key(key))))

    # "fixed-window"

    def incr(self, key: str, expiry: float, amount: int) -> Steps[int]:
        limit = limit_of(key)[0]

        def steps() -> Steps[int]:
            if amount < 0:
                for piece in pieces(-amount):
                    yield from self._change("refund", self._counter(limit, expiry), self._key(key), piece)
            counted = yield from self._count(self._counter(limit, expiry), key, amount)
            if counted.get("counted") is False:
                return limit + 1
            if amount <= 0 or not 1 <= limit < CAPACITY_MAX:
                return counted["used"]
            # the count lacks what other nodes have just added, but the decision holds for all nodes
            return min(counted["used"], limit) if counted["allowed"] else max(counted["used"], limit + 1)

        return self._decide(steps(), allow=amount, deny=limit + 1)

    def get(self, key: str) -> Steps[int]:
        def steps() -> Steps[int]:
            return (yield from self._count(self._counter(*limit_of(key)), key, 0))["used"]

        return self._decide(steps(), allow=0, deny=limit_of(key)[0] + 1)

    def get_expiry(self, key: str) -> Steps[float]:
        def steps() -> Steps[float]:
            counted = yield from self._count(self._counter(*limit_of(key)), key, 0)
            return time.time() + counted["reset_after_ms"] / 1000

        return self._decide(steps(), allow=time.time(), deny=time.time() + 1)

    # "moving-window"

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int) -> Steps[bool]:
        def steps() -> Steps[bool]:
            rule = self._moving(limit, expiry)
            if amount > limit:
                return (yield from self._deny(key))
            return amount <= 0 or (yield from self._take(rule, key, amount))["allowed"]

        return self._decide(steps(), allow=amount <= limit, deny=False)

    def get_moving_window(self, key: str, limit: int, expiry: int) -> Steps[tuple[float, int]]:
        def steps() -> Steps[tuple[float, int]]:
            counted = yield from self._count(self._moving(limit, expiry), key, 0)
            # the library reports the time of the oldest entry plus `expiry` as the reset
            wait = (counted["retry_after_ms"] or counted["reset_after_ms"]) / 1000
            return time.time() + (wait - expiry if counted["used"] else 0), counted["used"]

        return self._decide(steps(), allow=(time.time(), 0), deny=(time.time() + 1 - expiry, limit + 1))

    # "sliding-window-counter": a count for each period of the clock, of which the previous one counts less and less

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int) -> Steps[bool]:
        def steps() -> Steps[bool]:
            now, rule = time.time(), self._counter(limit, 2 * expiry)
            previous, previous_ttl, current, _ = yield from self._periods(rule, key, expiry, now)
            room = limit - math.floor(previous * previous_ttl / expiry)
            if amount > limit or current + amount > room:
                return (yield from self._deny(key))
            current_key = period_keys(key, expiry, now)[1]
            decision = yield from self._take(rule, current_key, amount)
            if decision["allowed"] and decision["capacity"] - decision["remaining"] > room:
                # another request came in between
                for piece in pieces(amount):
                    yield from self._change("refund", rule, self._key(current_key), piece)
                return (yield from self._deny(key))
            return decision["allowed"]

        return self._decide(steps(), allow=amount <= limit, deny=False)

    def get_sliding_window(self, key: str, expiry: int) -> Steps[tuple[int, float, int, float]]:
        limit = limit_of(key)[0]
        steps = self._periods(self._counter(limit, 2 * expiry), key, expiry, time.time())
        return self._decide(steps, allow=(0, 0.0, 0, 0.0), deny=(0, 0.0, limit + 1, expiry + 1.0))

    def clear_sliding_window(self, key: str, expiry: int) -> Steps[None]:
        steps = self._clear(self._counter(limit_of(key)[0], 2 * expiry), *period_keys(key, expiry, time.time()))
        return self._decide(steps, allow=None, deny=None)

    def _periods(self, rule: Rule, key: str, expiry: int, now: float) -> Steps[tuple[int, float, int, float]]:
        """Return the count of the previous period and how long it still counts, and the same of the current one."""
        keys = period_keys(key, expiry, now)
        checks: list[Check] = [{"limit": rule, "key": self._key(each), "cost": 0} for each in keys]
        checks.append({"limit": closed(NAME), "key": self._key(key), "cost": 0})
        results: list[Decision] = (yield lambda client: client.checks(checks))["results"]
        previous, current = (result["capacity"] - result["remaining"] for result in results[:2])
        if is_switched_off(results[2]):
            previous = current = 0
        elif results[2]["reason"] == "banned":
            current = results[1]["capacity"]

        left = expiry - now % expiry
        return previous, left if previous else 0.0, current, left + expiry


def call(method: str, *arguments: Any) -> Callable[[Client | AsyncClient], Any]:
    return lambda client: getattr(client, method)(*arguments)


def limit_of(key: str) -> tuple[int, int]:
    """Read amount and seconds from a key such as `LIMITER/127.0.0.1/index/10/1/minute`. Other keys have no limit."""
    return _limit(*key.rsplit("/", 3)[1:])


@lru_cache(256)
def _limit(*words: str) -> tuple[int, int]:
    try:
        amount, multiples, unit = words
        item = GRANULARITIES[unit](int(amount), int(multiples))
    except (KeyError, ValueError):
        return CAPACITY_MAX, SECONDS_MAX
    return item.amount, item.get_expiry()
