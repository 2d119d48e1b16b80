"""The throttle classes of Django REST framework, with counts in spillgate instead of the cache."""

from functools import cache
from typing import Any

from django.conf import settings
from rest_framework import throttling

from .client import Client
from .windows import closed, is_switched_off, window


@cache
def client() -> Client:
    """Return the client of this process, made with the options in `settings.SPILLGATE`."""
    return Client(**getattr(settings, "SPILLGATE", {}))


class SpillgateThrottle(throttling.SimpleRateThrottle):  # type: ignore[misc]
    """A base class for your own throttles. Replaces SimpleRateThrottle."""

    retry_after_ms: int | None = None

    def allow_request(self, request: Any, view: Any) -> bool:
        if self.rate is None or (key := self.get_cache_key(request, view)) is None:
            return True
        if self.num_requests < 1:
            self.retry_after_ms = self.duration * 1000
            return is_switched_off(client().check(closed("django"), str(key)))
        decision = client().check(window("django", "sliding-window", self.num_requests, self.duration), str(key))
        self.retry_after_ms = decision["retry_after_ms"]
        return decision["allowed"]

    def wait(self) -> float | None:
        return self.retry_after_ms and self.retry_after_ms / 1000


class AnonRateThrottle(throttling.AnonRateThrottle, SpillgateThrottle):  # type: ignore[misc]
    pass


class UserRateThrottle(throttling.UserRateThrottle, SpillgateThrottle):  # type: ignore[misc]
    pass


class ScopedRateThrottle(throttling.ScopedRateThrottle, SpillgateThrottle):  # type: ignore[misc]
    pass
