"""The count of one key in the process."""

import math
import time
from dataclasses import dataclass
from typing import Any, Self

from .policy import Policy


@dataclass(slots=True)
class Count:
    used: float
    since: float
    """When a bucket was last refilled, or when a window has begun."""

    def refilled(self, policy: Policy) -> "Count":
        """Return the count without the tokens that have come back."""
        now = time.monotonic()
        if policy.is_bucket:
            return Count(max(self.used - (now - self.since) * policy.capacity / policy.window, 0), now)
        return Count(self.used, self.since) if self.used > 0 and now < self.since + policy.window else Count(0, now)

    def described(self, policy: Policy, cost: int, allowed: bool) -> dict[str, Any]:
        """Return the fields of a decision that has left this count."""
        capacity, window, is_bucket = policy

        def time_for(tokens: float) -> int:
            if tokens <= 0 or capacity == 0:
                return 0
            seconds = tokens * window / capacity if is_bucket else self.since + window - time.monotonic()
            return math.ceil(1000 * seconds)

        return {
            "allowed": allowed,
            "capacity": capacity,
            "remaining": max(math.floor(capacity - self.used), 0),
            "retry_after_ms": None if cost > capacity else time_for(0 if allowed else self.used + cost - capacity),
            "reset_after_ms": time_for(self.used),
        }


@dataclass(slots=True)
class Report(Count):
    """A count that goes on from what a node last said of the key."""

    policy: Policy
    plan: str | None
    """The plan that the request has named."""
    reset_at: float
    """When all tokens that the node has counted are back."""
    own: int = 0
    """The tokens that the process has taken since."""

    @classmethod
    def of(cls, used: int, reset_after_ms: int, policy: Policy, plan: str | None) -> Self:
        now = time.monotonic()
        reset_at = now + reset_after_ms / 1000
        return cls(used, now if policy.is_bucket else reset_at - policy.window, policy, plan, reset_at)

    def refilled(self, policy: Policy) -> Count:
        count = Count.refilled(self, policy)
        if time.monotonic() >= self.reset_at:
            count.used = min(count.used, self.own)
        return count

    def take(self, count: Count, cost: int) -> None:
        """Go on from a `count` that includes the `cost`."""
        self.used, self.since = count.used, count.since
        self.own += cost
