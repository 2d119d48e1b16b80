"""Makes the calls without a response visible."""

import inspect
import logging
import math
import time
from collections.abc import Callable

from .types import SpillgateError

WARNING_PAUSE = 60
"""The least seconds between two warnings. A daemon that comes and goes must not flood the log either."""

log = logging.getLogger("spillgate")


class Outage:
    """Reports calls without a response with a warning, a counter and a callback."""

    def __init__(self, on_unavailable: Callable[[SpillgateError], object] | None) -> None:
        if on_unavailable is not None and (not callable(on_unavailable) or inspect.iscoroutinefunction(on_unavailable)):
            raise TypeError(f"on_unavailable is {on_unavailable!r}, it must be a function that is not async")
        self._callback = on_unavailable
        self.count = 0
        self._logged = {"outage": -math.inf, "callback": -math.inf}

    def record(self, error: SpillgateError) -> None:
        """Take note of a call that has failed, unless the daemon has rejected it."""
        if not error.unavailable:
            return
        self.count += 1
        if self._is_due("outage"):
            # The log gets only the text, because a handler that keeps the error would keep the client too.
            log.warning("%s; the option `unavailable` decides (calls so far: %d)", str(error), self.count)
        if self._callback:
            try:
                self._callback(error)
            except Exception:
                if self._is_due("callback"):
                    log.exception("on_unavailable has failed")

    def _is_due(self, kind: str) -> bool:
        now = time.monotonic()
        if is_due := now - self._logged[kind] >= WARNING_PAUSE:
            self._logged[kind] = now
        return is_due
