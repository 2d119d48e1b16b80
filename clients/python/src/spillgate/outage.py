"""Makes the decisions without the daemon visible."""

import inspect
import logging
import math
import time
from collections.abc import Callable
from typing import get_args

from .types import SpillgateError, Unavailable

WARNING_PAUSE = 60
"""The least seconds between two warnings. A daemon that comes and goes must not flood the log either."""

log = logging.getLogger("spillgate")


class Outage:
    """Decides as the option `unavailable` says, and reports that with a warning, a counter and a callback."""

    def __init__(self, policy: Unavailable, on_unavailable: Callable[[SpillgateError], object] | None) -> None:
        if policy not in get_args(Unavailable):
            raise ValueError(f"unavailable is {policy!r}, it must be allow, deny or error")
        if on_unavailable is not None and (not callable(on_unavailable) or inspect.iscoroutinefunction(on_unavailable)):
            raise TypeError(f"on_unavailable is {on_unavailable!r}, it must be a function that is not async")
        self.policy, self._callback = policy, on_unavailable
        self.count = 0
        self._logged = {"outage": -math.inf, "callback": -math.inf}

    def allows(self, error: SpillgateError) -> bool:
        """Return whether a request that has failed with this error is allowed, or raise the error."""
        if self.policy == "error" or not error.unavailable:
            raise error
        self.count += 1
        if self._is_due("outage"):
            verb = "allowed" if self.policy == "allow" else "denied"
            log.warning("requests are %s without spillgate (%d so far): %s", verb, self.count, str(error))
        if self._callback:
            try:
                self._callback(error)
            except Exception:
                if self._is_due("callback"):
                    log.exception("on_unavailable has failed")
        return self.policy == "allow"

    def _is_due(self, kind: str) -> bool:
        now = time.monotonic()
        if is_due := now - self._logged[kind] >= WARNING_PAUSE:
            self._logged[kind] = now
        return is_due
