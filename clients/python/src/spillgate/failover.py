"""Decides which node gets a call next, for both clients."""

import time
from collections.abc import Callable

from .calls import Call
from .connection import ClosedError, UnsentError
from .nodes import Node, in_order
from .response import Response
from .types import SpillgateError


class Failover:
    """The way of one call through the nodes. It ends at the first node that may have taken the call."""

    def __init__(self, nodes: list[Node], call: Call, accepts_provisional: bool = False) -> None:
        self.node, *self._others = in_order(nodes, call.node, call.avoided)
        self.call = call
        """What `node` gets."""
        self._began = time.monotonic()
        self._has_choice = len(nodes) > 1
        self._accepts_provisional = accepts_provisional
        self._rejection: Response | None = None
        """The response of a node that was skipped, because it rejects the token."""
        self._without_share: Node | None = None
        """The first address that has responded with 503, and has taken nothing."""
        self._error: SpillgateError | None = None
        """Set while a node is asked for a provisional decision. Unless it decides, the call fails with this."""

    def run(self, send: Callable[[Node, Call], Response]) -> Response:
        """Send the call to one node after another, in a thread that may block."""
        while True:
            try:
                if response := self.result(send(self.node, self.call)):
                    return response
            except OSError as error:
                self.fail(error)

    def result(self, response: Response) -> Response | None:
        """Take the response of `node`. Return it, or None if `node` and `call` say what to send next."""
        node = self.node
        if self._error and response.status != 200:
            raise self._error

        if response.status >= 500:
            self._leave(f"status {response.status}", is_silent=not response.is_untaken)
            if response.is_untaken and not (self._without_share and self._without_share.index < node.index):
                self._without_share = node
            self._go_on(response.error())
            return None

        if response.closes and self._has_choice:
            node.note_close()
        if response.status == 401 and node.index:
            # The node does not count as down, because each call must learn of the rejection.
            node.note_rejected_token()
            self._rejection = response
            self._go_on(response.error())
            return None
        return response._replace(node=node.index) if node.index else response

    def fail(self, cause: OSError) -> None:
        """Take note that `node` has not responded. Raise the call's error, unless there is a `node` to ask."""
        if isinstance(cause, ClosedError):
            self._choose_again()
            return
        if self._error:
            raise self._error

        self._leave(repr(cause), is_silent=True)

        error = SpillgateError(f"no answer from spillgate at {self.node.endpoint.name}: {cause!r}")
        error._may_be_taken = not isinstance(cause, UnsentError)
        error.__cause__ = cause.__cause__ or cause
        self._go_on(error)

    def _choose_again(self) -> None:
        """The node has closed a connection. It keeps the call only if no better one is left."""
        if self._has_choice:
            self.node.note_close()
        if not self._error:
            self.node, *self._others = in_order([self.node, *self._others], self.call.node)

    def _leave(self, cause: str, *, is_silent: bool) -> None:
        if self._has_choice:
            self.node.set_down(cause)
            self.node.is_silent = is_silent

    def _go_on(self, error: SpillgateError) -> None:
        if self._others and not error._may_be_taken:
            self.node = self._others.pop(0)
            return

        # What is left of a check whose node has stopped has its denial already.
        may_repeat = self._accepts_provisional and self.call.is_check and self.call.avoided is None
        if error._may_be_taken or not (may_repeat and self._without_share):
            raise self._final(error)

        self._error = self._final(error)
        self.node, self.call = self._without_share, self.call.provisional(time.monotonic() - self._began)

    def _final(self, error: SpillgateError) -> SpillgateError:
        if not (self._rejection and error.unavailable):
            return error

        # This is no outage. Otherwise a wrong token would switch the limits off.
        rejected = self._rejection.error()
        rejected._may_be_taken = error._may_be_taken
        rejected.__cause__ = error
        return rejected
