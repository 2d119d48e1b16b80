"""Knows which addresses of a client are down, and logs when that changes."""

import math
import threading
import time

from .circuit_breaker import PROBE_TIMEOUT, CircuitBreaker
from .endpoint import Endpoint
from .hang_watch import HangWatch
from .outage import Pauses, log
from .probe import ask

PROBE_PAUSE = 1
"""The seconds between two probes of a node."""


class Node:
    def __init__(self, index: int, endpoint: Endpoint, timeout: float) -> None:
        self.index = index
        self.endpoint = endpoint
        self.breaker = CircuitBreaker(endpoint, timeout)
        self.hang_watch = HangWatch(endpoint, timeout, self.breaker)
        self.is_down = False
        """Set from a failure until the node is ready again."""
        self.is_silent = False
        """Whether it responds to nothing. A node that is only drained still serves its leases."""
        self.is_closing = False
        """Set from the close of a connection until a probe has shown whether the node is ready."""
        self._probe_timeout = max(timeout, PROBE_TIMEOUT)
        self._probe_at = 0.0
        self._lock = threading.Lock()
        self._pauses = Pauses()

    def set_down(self, cause: str) -> None:
        if self._changes_to(is_down=True):
            text = "spillgate at %s has failed, so the other addresses are asked until it is ready: %s"
            log.warning(text, self.endpoint.name, cause)

    def note_close(self) -> None:
        """A node closes its connections if it drains or stops, but also if they are idle."""
        if not (self.is_down or self.is_closing):
            self.is_closing, self._probe_at = True, 0
        self.probe_if_due()

    def note_rejected_token(self) -> None:
        if self._pauses.is_due("token"):
            text = "spillgate at %s rejects the access token with status 401, so it is skipped"
            log.error(f"{text}; calls that no other address decides fail", self.endpoint.name)

    def probe_if_due(self) -> None:
        """Begin to find out whether the node is ready. Requests call this, so an unused client keeps no thread."""
        if time.monotonic() < self._probe_at:
            return

        self._probe_at = math.inf
        try:
            threading.Thread(target=self._probe, name="spillgate readiness", daemon=True).start()
        except RuntimeError:  # The process can start no more threads.
            self._probe_at = time.monotonic() + PROBE_PAUSE

    def _probe(self) -> None:
        try:
            # A proxy that hides the route can't tell, so that counts as ready.
            if ask(self.endpoint, self._probe_timeout, "/readyz") >= 500:
                self.set_down("it is not ready")
            else:
                self._set_ready()
        except OSError as error:
            self.set_down(repr(error))
            self.is_silent = True

        self._probe_at = time.monotonic() + PROBE_PAUSE
        self.is_closing = False

    def _set_ready(self) -> None:
        self.breaker.end()  # Otherwise the next request could leave the node again.
        self.is_silent = False
        if self._changes_to(is_down=False):
            log.warning("spillgate at %s is ready again", self.endpoint.name)

    def _changes_to(self, *, is_down: bool) -> bool:
        with self._lock:
            was_down, self.is_down = self.is_down, is_down
        return was_down != is_down


def in_order(nodes: list[Node], preferred: int | None, avoided: int | None = None) -> list[Node]:
    """Return the nodes in the order in which a request tries them. Those that are closing or down come last."""
    if avoided is not None:
        nodes = [node for node in nodes if node.index != avoided]
    for node in nodes:
        if node.is_down or node.is_closing:
            node.probe_if_due()

    if not preferred and not (nodes[0].is_down or nodes[0].is_closing):
        return nodes
    return sorted(nodes, key=lambda node: (node.index != preferred or node.is_silent, node.is_down, node.is_closing))
